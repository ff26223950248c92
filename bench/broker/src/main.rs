//! `strandline-broker`: opens a store, runs its sweeper, and serves Kafka and admin requests until SIGINT or SIGTERM.
#![forbid(unsafe_code)]

use clap::Parser;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::error::Error;
use std::fs::read_to_string;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use strandline::Store;
use strandline_broker::broker::{self, Advertised, Broker, Manners};
use strandline_broker::limits::Limits;
use strandline_broker::net::{self, Door, tls};
use strandline_broker::users::Users;
use strandline_broker::{admin, secrets};
use strandline_ops::admin::SOCKET;
use strandline_ops::ask::Role;
use strandline_ops::desk::Desk;
use strandline_ops::http::{Access, Budget, Office, Token, bind_socket, listen};
use strandline_ops::print::{log_to_stderr, print_text};
use strandline_ops::settings::Settings;
use strandline_sweeper::schedule::Sweeper;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// A single-node Kafka-compatible reference broker on a Strandline store.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// Address to listen on for Kafka clients.
    #[arg(long, default_value = "127.0.0.1:9092", value_name = "ADDRESS")]
    listen: SocketAddr,
    /// Address advertised to clients, if different from `--listen`.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<Advertised>,
    /// Address to listen on for admin requests.
    #[arg(long, default_value = "127.0.0.1:9093", value_name = "ADDRESS")]
    admin_listen: SocketAddr,
    /// Admin token file with `NAME ROLE HASH` lines, from `strandline serve --new-token NAME`. By default a token is
    /// generated for this run and printed.
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// Require SASL/PLAIN, with users from this file of `NAME PASSWORD` lines (mode 0600).
    #[arg(long, value_name = "FILE")]
    users: Option<PathBuf>,
    /// Enable TLS on both ports with this PEM certificate chain.
    #[arg(long, value_name = "FILE", requires = "key")]
    certificate: Option<PathBuf>,
    /// PEM private key for the certificate (mode 0600).
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
    /// Allow listening on a non-loopback address without authentication or TLS.
    #[arg(long)]
    insecure: bool,
    /// Store directory, created if missing.
    #[arg(long, default_value = "strandline-data", value_name = "DIRECTORY")]
    data: PathBuf,
    /// Store and sweeper configuration file, as for `strandline`. STRANDLINE_* environment variables also apply.
    #[arg(long, env = "STRANDLINE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Log level for standard error: error, warn, info, debug or trace.
    #[arg(long, default_value = "warn", value_name = "LEVEL")]
    log: tracing::Level,
    /// Default number of partitions per topic.
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    partitions: i32,
    /// Maximum client connections. The soft limit on open files is raised to fit, up to the hard limit.
    #[arg(long, default_value_t = Limits::default().connections_max, value_name = "COUNT")]
    connections: usize,
    /// Cap on reads of data older than ten seconds while producers are active, in MiB/s; 0 leaves it to the store.
    #[arg(long, default_value_t = 0, value_name = "MIB")]
    old_data_rate: u64,
    /// Disable automatic topic creation.
    #[arg(long)]
    no_auto_create: bool,
    /// For tests: a file, polled continuously, with the wall clock's offset in milliseconds.
    #[cfg(feature = "chaos")]
    #[arg(long, value_name = "FILE")]
    wrong_clock: Option<PathBuf>,
}

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Where the broker listens.
struct Doors {
    clients: Door,
    administrators: Door,
}

impl Options {
    /// Before the store is opened: whoever has an address wrong hears of it at once.
    fn doors(&self) -> Outcome<Doors> {
        if self.listen.ip().is_unspecified() && self.advertise.is_none() {
            let text = "is a wildcard address, which clients cannot connect to; add --advertise HOST:PORT";
            return Err(format!("--listen {} {text}", self.listen).into());
        }
        let bind = |option: &str, address: SocketAddr| {
            let bound = TcpListener::bind(address);
            bound.map_err(|error| format!("{option} {address}: {error}; choose another address or port"))
        };
        self.check_exposed()?;
        let tls = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => Some(tls::load(certificate, key)?),
            _ => None,
        };
        let administrators = Door { listener: bind("--admin-listen", self.admin_listen)?, tls: tls.clone() };
        Ok(Doors { clients: Door { listener: bind("--listen", self.listen)?, tls }, administrators })
    }

    /// Other hosts are let in by name and under encryption, or because somebody said so.
    fn check_exposed(&self) -> Outcome<()> {
        let (users, certificate) = (("--users", self.users.is_some()), ("--certificate", self.certificate.is_some()));
        for (option, address, needed) in [
            ("--listen", self.listen, &[users, certificate][..]),
            ("--admin-listen", self.admin_listen, &[certificate]),
        ] {
            let missing: Vec<_> = needed.iter().filter(|(_, is_there)| !is_there).map(|(name, _)| *name).collect();
            if !address.ip().is_loopback() && !missing.is_empty() && !self.insecure {
                let missing = missing.join(" and ");
                let text = format!("{option} {address} accepts remote connections: add {missing}, or --insecure");
                return Err(text.into());
            }
        }
        Ok(())
    }

    /// Who may connect, where that is asked.
    fn users(&self) -> Outcome<Option<Arc<Users>>> {
        let Some(file) = &self.users else { return Ok(None) };
        let users = Users::parse(&secrets::read(file)?).map_err(|error| format!("{}: {error}", file.display()))?;
        Ok(Some(Arc::new(users)))
    }

    /// Who administers; and where nobody was named, the token of whoever started this.
    fn access(&self) -> Outcome<(Access, Option<Token>)> {
        let Some(file) = &self.tokens else {
            let token = Token::random()?;
            let access = Access::parse(&token.line("console", Role::Administrator), Budget::default())?;
            return Ok((access, Some(token)));
        };
        let told = |error: &dyn std::fmt::Display| format!("--tokens {}: {error}", file.display());
        let lines = read_to_string(file).map_err(|error| told(&error))?;
        Ok((Access::parse(&lines, Budget::default()).map_err(|error| told(&error))?, None))
    }

    fn manners(&self, address: SocketAddr, settings: &Settings) -> Outcome<Manners> {
        Ok(Manners {
            advertised: self.advertise.clone().unwrap_or(address.into()),
            makes_topics: !self.no_auto_create,
            partitions: self.partitions,
            segment_bytes: settings.config.segment_bytes,
            backstop_max_age_ms: settings.schedule().retention.limits.backstop_max_age_ms,
            directory: self.data.display().to_string(),
            users: self.users()?,
        })
    }
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("strandline-broker: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Outcome<()> {
    log_to_stderr(options.log);
    let (doors, (access, token)) = (options.doors()?, options.access()?);
    raise_descriptors(options.connections)?;
    let address = doors.clients.listener.local_addr()?;
    let mut settings = Settings::load(&options.data, options.config.as_deref(), std::env::vars_os())?;
    let (config, schedule) = (broker::configured(settings.config.clone()), settings.schedule());
    #[cfg(feature = "chaos")]
    let config = strandline::Config { clock: wrong(options.wrong_clock.clone().unwrap_or_default()), ..config };
    settings.config = config;
    let manners = options.manners(address, &settings)?;
    let limits = Limits {
        connections_max: options.connections,
        old_bytes_per_second: options.old_data_rate.saturating_mul(1 << 20),
        ..Limits::default()
    };
    let store = Arc::new(Store::open_with(settings.options())?);
    let broker = Broker::new(store.clone(), limits, manners)?;
    let sweeper = Arc::new(Sweeper::start(store.clone(), schedule)?);
    let desk = Desk::new(store.clone(), Some(sweeper), schedule);
    let token = token.as_ref().map(Token::reveal).unwrap_or_default();
    let addresses = format!("{address}\n{} {token}\n", doors.administrators.listener.local_addr()?);
    let ring = tokio_uring::Runtime::new(&tokio_uring::builder()).map_err(|error| {
        let advice = "networking needs it even with the POSIX backend; run `strandline doctor` to see what blocks it";
        format!("cannot set up io_uring: {error}; {advice}")
    })?;
    let served = ring.block_on(async {
        // Before anybody hears where it listens: who knows that may already tell it to stop.
        let signals = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        print_text(&addresses)?;
        serve(Arc::new(broker), desk, access, doors, signals, &options.data).await
    });
    let _ = std::fs::remove_file(options.data.join(SOCKET));
    served?;
    // What was asked for is finished, and what is durable is marked. Somebody who still asks keeps the store: it closes with the process.
    match Arc::into_inner(store).map(Store::close) {
        Some(closed) => Ok(closed?),
        None => Ok(()),
    }
}

/// Sees to it that so many connections have descriptors, beside the store and its host. The store takes no more than 4,096 for segments and leaves a quarter of the limit.
fn raise_descriptors(connections: usize) -> Outcome<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = (connections as u64).saturating_mul(2).saturating_add(8_192);
    let raised = maximum.map_or(wanted, |most| most.min(wanted));
    if current.is_some_and(|current| current < raised) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum })?;
    }
    let least = connections as u64 + 64;
    if raised.max(current.unwrap_or(u64::MAX)) < least {
        let text = format!(
            "the open file limit is {raised}, but --connections {connections} needs more than {least}: raise the hard limit (ulimit -Hn, LimitNOFILE=) or lower --connections"
        );
        tracing::warn!("{text}");
    }
    Ok(())
}

/// A clock that goes wrong as a file says, for as long as the process runs.
#[cfg(feature = "chaos")]
fn wrong(file: PathBuf) -> strandline::HostClock {
    let ahead_ms = move || read_to_string(&file).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    let clock = strandline::HostClock::ahead_by(ahead_ms());
    let wound = clock.clone();
    std::thread::spawn(move || {
        loop {
            wound.set_ahead(ahead_ms());
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    clock
}

/// How often is looked whether the store is still there.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Waits until a thread of the store has ended, which only a defect brings about. Whoever started the broker starts it again; one that stayed would refuse all that comes.
async fn gone(store: &Store) {
    while store.counters().shards_gone == 0 {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Answers until a signal comes: clients, administrators, and the command `strandline` by the socket in the store's directory.
async fn serve(
    broker: Arc<Broker>,
    desk: Desk,
    access: Access,
    doors: Doors,
    (mut interrupt, mut terminate): (Signal, Signal),
    data: &Path,
) -> Outcome<()> {
    let socket = bind_socket(data).and_then(tokio::net::UnixListener::from_std);
    let office = Office::open(desk.clone(), Access::default())?;
    let (stop, stopped) = watch::channel(false);
    let commands = match socket {
        Ok(socket) => Some(tokio::spawn(listen::serve(socket, office.socket_router(), stopped))),
        Err(error) => {
            tracing::warn!(%error, "cannot create the admin socket; the `strandline` CLI cannot reach this broker");
            None
        }
    };
    let store = desk.store.clone();
    let watched = &store;
    let administrators = tokio_uring::spawn(admin::serve(desk, access, doors.administrators));
    let told = async move {
        tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {}, () = gone(watched) => {} }
        stop.send_replace(true);
    };
    net::serve(broker, doors.clients, told).await;
    administrators.abort();
    if let Some(commands) = commands {
        commands.await?;
    }
    if store.counters().shards_gone > 0 {
        return Err("a store thread died: check the log for a panic and restart the broker".into());
    }
    Ok(())
}
