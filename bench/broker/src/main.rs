//! `strandline-broker`: opens a store, runs its sweeper, and serves Kafka and admin requests until SIGINT or SIGTERM.
//! SIGHUP reloads the configuration, tokens and users.
#![forbid(unsafe_code)]

use clap::Parser;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::error::Error;
use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use strandline_broker::broker::{self, Advertised, Broker, BrokerOptions};
use strandline_broker::limits::{GroupLimits, Limits};
use strandline_broker::net::{self, Listener, tls};
use strandline_broker::runtime::LocalRuntime;
use strandline_broker::users::Users;
use strandline_broker::{admin, secrets};
use strandline_ops::error::OpsError;
use strandline_ops::http::AdminServer;
use strandline_ops::http::{Access, Budget, Token};
use strandline_ops::print::{log_to_stderr, print_text};
use strandline_ops::service::AdminService;
use strandline_ops::settings::Settings;
use strandline_ops::startup;
use strandline_ops::text::{any_count, bytes, read_bytes, read_duration};
use strandline_sweeper::node::{Node, Rolling};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// The smallest cgroup memory limit that the broker fits into under load.
const MEMORY_LIMIT_MIN: u64 = 256 << 20;

/// A single-node Kafka-compatible reference broker on a Strandline store.
#[derive(Clone, Debug, Parser)]
#[command(version)]
struct Options {
    /// Address to listen on for Kafka clients. Repeat it for several listeners.
    #[arg(long, default_value = "127.0.0.1:9092", value_name = "ADDRESS")]
    listen: Vec<SocketAddr>,
    /// Address advertised to clients, if different from `--listen`. With several listeners, give one for each, in order.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Vec<Advertised>,
    /// Address to listen on for admin requests.
    #[arg(long, default_value = "127.0.0.1:9093", value_name = "ADDRESS")]
    admin_listen: SocketAddr,
    /// Serve the dashboard, metrics and admin API over unencrypted HTTP here, with the tokens of --tokens.
    #[arg(long, value_name = "ADDRESS")]
    http_listen: Option<SocketAddr>,
    /// Admin token file with `NAME ROLE HASH` lines, from `strandline serve --new-token NAME`. By default a token is
    /// generated for this run and printed. It is read-only unless the output is a terminal.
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
    /// Store directory, created if missing. Repeat it for several drives. Default: the `drives` setting, or else
    /// strandline-data.
    #[arg(long, value_name = "DIRECTORY")]
    data: Vec<PathBuf>,
    /// Store and sweeper configuration file, as for `strandline`. STRANDLINE_* environment variables also apply.
    #[arg(long, env = "STRANDLINE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Log level for standard error: error, warn, info, debug or trace.
    #[arg(long, default_value = "warn", value_name = "LEVEL")]
    log: tracing::Level,
    /// Default number of partitions per topic.
    #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = any_count::<i32>)]
    partitions: i32,
    /// Maximum client connections. The soft limit on open files is raised to fit, up to the hard limit.
    #[arg(long, default_value_t = Limits::default().connections_max, value_name = "COUNT", value_parser = any_count::<usize>)]
    connections: usize,
    /// Memory that connections share for large requests and responses. A request other than Produce may use at most
    /// 1/16 of it, and consumer group members at most 1/4. Default: 256MiB, or an eighth of the control group's limit
    /// if that is less.
    #[arg(long, value_name = "SIZE", value_parser = memory_bytes)]
    memory: Option<usize>,
    /// Maximum size of a Fetch response, unless its first batch is larger.
    #[arg(long, default_value = "8MiB", value_name = "SIZE", value_parser = size)]
    fetch_bytes: usize,
    /// Maximum time for receiving one request or sending one response.
    #[arg(long, default_value = "30s", value_name = "TIME", value_parser = timeout)]
    transfer_timeout: Duration,
    /// Time after which an idle connection is closed.
    #[arg(long, default_value = "10min", value_name = "TIME", value_parser = timeout)]
    idle_timeout: Duration,
    /// Maximum session timeout of a group member.
    #[arg(long, default_value = "30min", value_name = "TIME", value_parser = timeout)]
    session_timeout: Duration,
    /// Maximum size of the metadata of a committed offset.
    #[arg(long, default_value = "4KiB", value_name = "SIZE", value_parser = size)]
    offset_metadata: usize,
    /// Maximum consumer groups. A further one replaces the longest idle group that holds no queue.
    #[arg(long, default_value_t = GroupLimits::default().groups_max, value_name = "COUNT", value_parser = any_count::<usize>)]
    groups: usize,
    /// Maximum members per consumer group.
    #[arg(long, default_value_t = GroupLimits::default().members_max, value_name = "COUNT", value_parser = any_count::<usize>)]
    group_members: usize,
    /// Cap on reads of data older than ten seconds while producers are active, in MiB/s or as a size such as 1GiB/s; 0
    /// leaves the pacing to the store.
    #[arg(long, default_value = "0", value_name = "MIB", value_parser = bytes_per_second)]
    old_data_rate: u64,
    /// Threads that serve connections. By default, one for each core that has no shard.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1024))]
    network_threads: Option<u16>,
    /// Disable automatic topic creation.
    #[arg(long)]
    no_auto_create: bool,
    /// For tests: a file, polled continuously, with the wall clock's offset in milliseconds.
    #[cfg(feature = "chaos")]
    #[arg(long, value_name = "FILE")]
    wrong_clock: Option<PathBuf>,
}

/// A plain number is in MiB.
fn bytes_per_second(text: &str) -> Result<u64, String> {
    let size = text.trim().trim_end_matches("/s");
    match size.parse::<u64>() {
        Ok(mib) => Ok(mib.saturating_mul(1 << 20)),
        Err(_) => {
            read_bytes(size).map_err(|_| "expected a whole number of MiB/s, or a size such as 500KiB/s".to_owned())
        }
    }
}

fn memory_bytes(text: &str) -> Result<usize, String> {
    let bytes = read_bytes(text).ok().filter(|bytes| *bytes >= 16 << 20).and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| "expected a size of at least 16MiB".to_owned())
}

fn size(text: &str) -> Result<usize, String> {
    let bytes = read_bytes(text).ok().filter(|bytes| (1..=1 << 30).contains(bytes));
    bytes.map(|bytes| bytes as usize).ok_or_else(|| "expected a size from 1B to 1GiB".to_owned())
}

fn timeout(text: &str) -> Result<Duration, String> {
    let ms = read_duration(text).ok().filter(|ms| (1_000..=365 * 86_400_000).contains(ms));
    ms.map(Duration::from_millis).ok_or_else(|| "expected a time with its unit, from 1s to 365d".to_owned())
}

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The bound sockets.
struct Listeners {
    clients: Vec<(Listener, Advertised)>,
    admin_listener: Listener,
    http: Option<TcpListener>,
    certificate_expiry_ms: Option<u64>,
}

impl Options {
    /// Binds the listeners. This runs before the store is opened, so that a wrong address is reported at once.
    fn listeners(&self) -> Outcome<Listeners> {
        let (listeners, advertised) = (self.listen.len(), self.advertise.len());
        if advertised > 0 && advertised != listeners {
            return Err(
                format!("{listeners} --listen and {advertised} --advertise: give one of each per listener").into()
            );
        }
        if let Some(address) = self.listen.iter().find(|address| address.ip().is_unspecified() && advertised == 0) {
            let text = "is a wildcard address, which clients cannot connect to; add --advertise HOST:PORT";
            return Err(format!("--listen {address} {text}").into());
        }

        self.check_exposed()?;
        let tls = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => Some(tls::load(certificate, key)?),
            _ => None,
        };
        let (tls, expiry_ms) = tls.unzip();
        let admin_listener = Listener { listener: bind("--admin-listen", self.admin_listen)?, tls: tls.clone() };
        let http = self.http_listen.map(|address| bind("--http-listen", address)).transpose()?;
        let mut clients = Vec::new();
        for (index, address) in self.listen.iter().enumerate() {
            let listener = bind("--listen", *address)?;
            let advertised = self.advertise.get(index).cloned().unwrap_or(listener.local_addr()?.into());
            clients.push((Listener { listener, tls: tls.clone() }, advertised));
        }
        Ok(Listeners { http, clients, admin_listener, certificate_expiry_ms: expiry_ms.flatten() })
    }

    /// Requires authentication and TLS on non-loopback addresses, unless `--insecure` is given.
    fn check_exposed(&self) -> Outcome<()> {
        if let Some(address) = self.http_listen.filter(|address| !address.ip().is_loopback() && !self.insecure) {
            return Err(format!(
                "--http-listen {address} accepts remote connections without TLS: use a proxy, or --insecure"
            )
            .into());
        }
        let (users, certificate) = (("--users", self.users.is_some()), ("--certificate", self.certificate.is_some()));
        let both = [users, certificate];
        let clients = self.listen.iter().map(|address| ("--listen", *address, &both[..]));
        for (option, address, needed) in clients.chain([("--admin-listen", self.admin_listen, &both[1..])]) {
            let missing: Vec<_> = needed.iter().filter(|(_, is_set)| !is_set).map(|(name, _)| *name).collect();
            if !address.ip().is_loopback() && !missing.is_empty() && !self.insecure {
                let missing = missing.join(" and ");
                let text = format!("{option} {address} accepts remote connections: add {missing}, or --insecure");
                return Err(text.into());
            }
        }
        Ok(())
    }

    /// Loads the users file, if one is given.
    fn users(&self) -> Outcome<Option<Arc<Users>>> {
        let Some(file) = &self.users else { return Ok(None) };
        let users = Users::parse(&secrets::read(file)?).map_err(|error| format!("{}: {error}", file.display()))?;
        Ok(Some(Arc::new(users)))
    }

    /// The tokens of the file, or else the generated one.
    fn access(&self, generated: &Token) -> Outcome<Access> {
        Ok(match &self.tokens {
            Some(file) => startup::read_tokens(file)?,
            None => Access::parse(&generated.line("console", startup::role_of_printed_token()), Budget::default())?,
        })
    }

    fn settings(&self) -> Result<Settings, OpsError> {
        let mut settings = Settings::load("strandline-data".as_ref(), self.config.as_deref(), std::env::vars_os())?;
        settings.config.root = self.data.first().or(settings.drives().first()).unwrap_or(&settings.config.root).clone();
        let mut settings = settings.with_drives(self.data.iter().skip(1).cloned());
        let records_max = settings.origin_of("batch_records_max").map(|_| settings.config.batch_records_max);
        settings.config = broker::configured(settings.config);
        settings.config.batch_records_max = records_max.unwrap_or(settings.config.batch_records_max);
        let retention = Rolling::Kafka.apply(settings.retention());
        Ok(settings.or_retention(retention))
    }

    /// The broker's limits. Under a cgroup memory limit, they leave most of the memory to the store.
    fn limits(&self, settings: &Settings) -> Outcome<Limits> {
        let defaults = Limits::default();
        let available = strandline_disk::host::memory_limit().unwrap_or(u64::MAX);
        let share = (available / 8) as usize;
        let memory = self.memory.unwrap_or(defaults.memory_bytes_max.min(share));
        let needed = MEMORY_LIMIT_MIN.max((memory as u64).saturating_mul(4));
        if available < needed {
            let advice = if needed > MEMORY_LIMIT_MIN { ", or lower --memory" } else { "" };
            let [available, needed] = [available, needed].map(bytes);
            return Err(
                format!("the memory limit is {available}, and the broker needs {needed}: raise it{advice}").into()
            );
        }
        let batch_bytes = settings.config.batch_bytes_max as usize + (64 << 10);
        Ok(Limits {
            connections_max: self.connections,
            memory_bytes_max: memory,
            fetch_bytes_max: self.fetch_bytes,
            old_bytes_per_second: self.old_data_rate,
            frame_bytes_max: defaults.frame_bytes_max.min(share).max(batch_bytes),
            stall_max: self.transfer_timeout,
            idle_max: self.idle_timeout,
            ..defaults
        })
    }

    fn group_limits(&self) -> GroupLimits {
        let mut limits = GroupLimits::default();
        limits.groups_max = self.groups;
        limits.members_max = self.group_members;
        limits.metadata_bytes_max = self.offset_metadata;
        limits.session_max = self.session_timeout;
        limits
    }

    fn broker_options(&self, advertised: Advertised, settings: &Settings) -> Outcome<BrokerOptions> {
        Ok(BrokerOptions {
            advertised,
            creates_topics: !self.no_auto_create,
            partitions: self.partitions,
            segment_bytes: settings.config.segment_bytes,
            backstop_max_age_ms: settings.schedule().retention.limits.backstop_max_age_ms,
            directory: settings.config.root.display().to_string(),
            users: self.users()?,
        })
    }
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(
                std::io::stderr(),
                "strandline-broker: {}",
                strandline_ops::text::escaped_lines(&error.to_string())
            );
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Outcome<()> {
    log_to_stderr(options.log);
    let (settings, token) = (options.settings()?, Token::random()?);
    let runtime = LocalRuntime::new()?;
    // A reload during recovery must not kill the process.
    let hangup = runtime.block_on(async { signal(SignalKind::hangup()) })?;
    // With several drives, one may be hung, so skip these early checks.
    if settings.drives().is_empty() {
        check_key(&settings, &settings.config.root)?;
        startup::report_lock(&settings.config);
    }
    let (listeners, access) = (options.listeners()?, options.access(&token)?);
    raise_descriptors(options.connections, settings.config.shards * (1 + settings.drives().len()))?;
    let broker_options = options.broker_options(listeners.clients[0].1.clone(), &settings)?;
    let limits = options.limits(&settings)?;
    let store_options = settings.options();
    #[cfg(feature = "chaos")]
    let store_options =
        store_options.configure(|config| config.clock = skewed_clock(options.wrong_clock.clone().unwrap_or_default()));
    let node = Node::open_drives(store_options, settings.drives())?;
    if let Some(at_ms) = listeners.certificate_expiry_ms {
        node.set_certificate_expiry(at_ms);
    }
    for drive in node.all_drives().iter().filter(|drive| drive.store().lacks_master_key()) {
        check_key(&settings, &drive.store().config().root)?;
    }
    let mut broker =
        Broker::on_node(node, limits, broker_options, |node| node.start(settings.schedule(), Default::default()))?;
    broker = broker.with_group_limits(options.group_limits());
    if let Some(threads) = options.network_threads {
        broker = broker.with_network_threads(threads.into());
    }
    let node = broker.node().clone();
    let service = AdminService::for_node(&node).with_settings(settings);
    let options = options.clone();
    let serving = async move { serve(&options, Arc::new(broker), service, (access, token), listeners, hangup).await };
    // Spawn it, so that it is not polled each time a connection's task wakes.
    runtime.block_on(async { tokio::task::spawn_local(serving).await })??;
    drop(runtime);
    Ok(node.close()?)
}

/// Refuses an encrypted store without its master key.
fn check_key(settings: &Settings, root: &std::path::Path) -> Outcome<()> {
    if settings.key_file().is_none()
        && let Ok(listed) = strandline::view::View::open(root).and_then(|view| view.keys())
        && let Some(key) = listed.keys.first()
    {
        return Err(
            format!("the store is encrypted and needs master key {}: set encryption.key_file", key.master).into()
        );
    }
    Ok(())
}

/// Retries for a while, because a broker that was just killed may still have the port.
fn bind(option: &str, address: SocketAddr) -> Result<TcpListener, String> {
    let started = std::time::Instant::now();
    loop {
        match TcpListener::bind(address) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse && started.elapsed().as_secs() < 5 => {
                std::thread::sleep(Duration::from_millis(20))
            }
            bound => {
                return bound.map_err(|error| format!("{option} {address}: {error}; choose another address or port"));
            }
        }
    }
}

/// Raises the limit on open files for the connections, and for 4,096 segment files per shard.
fn raise_descriptors(connections: usize, shards: usize) -> Outcome<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = (connections as u64).saturating_mul(2).saturating_add(8_192 * shards as u64);
    let raised = maximum.map_or(wanted, |hard_limit| hard_limit.min(wanted));
    if current.is_some_and(|current| current < raised) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum })?;
    }
    let needed = connections as u64 + 64;
    if raised.max(current.unwrap_or(u64::MAX)) < needed {
        let text = format!(
            "the open file limit is {raised}, but --connections {connections} needs more than {needed}: raise the hard limit (ulimit -Hn, LimitNOFILE=) or lower --connections"
        );
        tracing::warn!("{text}");
    }
    Ok(())
}

/// A wall clock whose offset is polled from `file` for as long as the process runs.
#[cfg(feature = "chaos")]
fn skewed_clock(file: PathBuf) -> strandline::HostClock {
    let ahead_ms = move || std::fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    let clock = strandline::HostClock::ahead_by(ahead_ms());
    let adjusted = clock.clone();
    std::thread::spawn(move || {
        loop {
            adjusted.set_ahead(ahead_ms());
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    clock
}

/// Serves clients and administrators until a signal stops it.
async fn serve(
    options: &Options,
    broker: Arc<Broker>,
    service: AdminService,
    (access, token): (Access, Token),
    listeners: Listeners,
    mut hangup: tokio::signal::unix::Signal,
) -> Outcome<()> {
    // Install the handlers before printing the addresses, since the parent may send a signal as soon as it reads them.
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let (secret, fragment) = if options.tokens.is_none() { (token.reveal(), "#token=") } else { ("", "") };
    let clients = listeners.clients.iter().map(|(endpoint, _)| Ok(endpoint.listener.local_addr()?.to_string()));
    let mut addresses = format!(
        "{}\n{} {secret}\n",
        clients.collect::<Outcome<Vec<_>>>()?.join(" "),
        listeners.admin_listener.listener.local_addr()?
    );
    if let Some(http) = &listeners.http {
        addresses += &format!("http://{}/{fragment}{secret}\n", http.local_addr()?);
    }

    let application = Arc::new(admin::BrokerAdmin::new(broker.clone(), tokio::runtime::Handle::current()));
    let server =
        AdminServer::start(service.clone().with_application(application), listeners.http.zip(Some(access.clone())))?;
    let (tokens, current) = watch::channel(Arc::new(access));
    let admin_task = tokio::task::spawn_local(admin::serve(service.clone(), current, listeners.admin_listener));
    // Not fatal, since stdout may be on the full disk where the broker has to free space.
    if let Err(error) = print_text(&addresses) {
        tracing::warn!("{error}");
    }
    let reload = async {
        while hangup.recv().await.is_some() {
            let (options, service, broker) = (options.clone(), service.clone(), broker.clone());
            if let Ok(Some(access)) = tokio::task::spawn_blocking(move || reload(&options, &service, &broker)).await {
                server.set_tokens(access.clone());
                tokens.send_replace(Arc::new(access));
            }
        }
    };
    let stop = async {
        tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {}, () = reload => {} }
    };
    net::serve(broker.clone(), listeners.clients, stop).await;
    admin_task.abort();
    Ok(())
}

/// Applies the users and settings, and returns the tokens. A file that is rejected leaves its old values in force.
fn reload(options: &Options, service: &AdminService, broker: &Broker) -> Option<Access> {
    let report = |error: &dyn Error| tracing::error!("not reloaded: {error}");
    match options.users() {
        Ok(users) => users.into_iter().for_each(|users| broker.set_users(users)),
        Err(error) => report(&*error),
    }
    if let Err(error) = service.reload(|| options.settings()).and_then(|changes| print_text(&changes.to_string())) {
        report(&error);
    }
    startup::read_tokens(options.tokens.as_ref()?).inspect_err(|error| report(error)).ok()
}
