//! `serve`: runs a store with its sweeper, HTTP API and admin socket.

use crate::admin::SOCKET;
use crate::ask::Role;
use crate::cli::Cli;
use crate::desk::Desk;
use crate::error::{Exit, OpsError};
use crate::http::{Access, Budget, Office, Token, bind_socket, listen};
use crate::print::{log_to_stderr, print, print_json, print_text};
use crate::reach::actor;
use crate::settings::{Reloaded, Settings, Turned};
use clap::Args;
use serde_json::json;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use strandline::{Audited, Deed, Store};
use strandline_sweeper::schedule::Sweeper;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// How long answers that are at work when everything stops are waited for.
const END_WAIT: Duration = Duration::from_secs(30);

/// The bits of a mode by which others than the owner may write.
const OTHERS_WRITE: u32 = 0o022;

/// Arguments of `serve`.
#[derive(Clone, Debug, Args)]
pub struct Serve {
    /// HTTP listen address. Traffic is unencrypted: use a TLS proxy for remote access.
    #[arg(long, env = "STRANDLINE_LISTEN", default_value = "127.0.0.1:9470", value_name = "ADDRESS")]
    pub listen: SocketAddr,
    /// Token file with `NAME ROLE HASH` lines. Without it, a temporary token is generated and printed.
    #[arg(long, env = "STRANDLINE_TOKENS", value_name = "FILE")]
    pub tokens: Option<PathBuf>,
    /// Generate a token and exit. Prints the token to stderr and its token file line to stdout.
    #[arg(long, value_name = "NAME")]
    pub new_token: Option<String>,
    /// Make the new token read-only.
    #[arg(long, requires = "new_token")]
    pub reader: bool,
    /// Log level: error, warn, info, debug or trace.
    #[arg(long, default_value = "warn", value_name = "LEVEL")]
    pub log: tracing::Level,
}

/// Where it listens.
struct Doors {
    http: TcpListener,
    socket: UnixListener,
    signals: Signals,
}

/// What it is told by signals. Each is kept from when this is made until somebody looks.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl Signals {
    fn watch(runtime: &Runtime) -> std::io::Result<Self> {
        let _in_it = runtime.enter();
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }
}

impl Serve {
    /// Serves until SIGINT or SIGTERM. SIGHUP reloads the configuration and the token file.
    ///
    /// # Errors
    /// The configuration or token file is invalid, a listener cannot be bound, or the store fails to open or close.
    pub fn run(&self, cli: &Cli) -> Result<Exit, OpsError> {
        if let Some(name) = &self.new_token {
            return new_token(name, if self.reader { Role::Reader } else { Role::Administrator }, cli.json);
        }
        log_to_stderr(self.log);
        let root = cli.root()?;
        let (access, token) = self.access()?;
        let settings = cli.settings()?;
        // Before the store is opened: whoever has the address wrong hears of it at once.
        let http = TcpListener::bind(self.listen).map_err(|error| {
            failed("listen", format!("--listen {}: {error}; choose another address or port", self.listen))
        })?;
        let store = Arc::new(Store::open_with(settings.options())?);
        let socket =
            bind_socket(root).map_err(|error| failed("socket", format!("{}: {error}", root.join(SOCKET).display())))?;
        let runtime = Runtime::new().map_err(|error| failed("thread", error.to_string()))?;
        // Before anybody hears where it listens: who knows that may already tell it to read its configuration again, or to stop.
        let signals = Signals::watch(&runtime).map_err(|error| failed("signals", error.to_string()))?;
        self.tell(root, &http, token.as_ref(), cli.json)?;
        let doors = Doors { http, socket, signals };
        let served = serve(&store, &Configured { cli, serve: self, settings }, access, runtime, doors);
        let _ = std::fs::remove_file(root.join(SOCKET));
        served?;
        match Arc::into_inner(store).map(Store::close) {
            Some(Err(error)) => Err(failed("close", error.to_string())),
            // Somebody who still asks keeps it: it closes with the process, and everything that was acknowledged is safe.
            Some(Ok(())) | None => Ok(Exit::Well),
        }
    }

    /// Who may ask; and where nobody was named, the token of whoever started this.
    fn access(&self) -> Result<(Access, Option<Token>), OpsError> {
        let usage = |message: String| OpsError::new(Exit::Usage, "bad_tokens", message);
        let Some(file) = &self.tokens else {
            let token = Token::random().map_err(|error| failed("random", error.to_string()))?;
            let access = Access::parse(&token.line("console", Role::Administrator), Budget::default());
            return Ok((access.map_err(|error| usage(error.to_string()))?, Some(token)));
        };
        let told = |what: &dyn std::fmt::Display| usage(format!("--tokens {}: {what}", file.display()));
        let mode = std::fs::metadata(file).map_err(|error| told(&error))?.mode();
        if mode & OTHERS_WRITE != 0 {
            return Err(told(&"the file is writable by other users, who could add tokens: run chmod go-w on it"));
        }
        let text = std::fs::read_to_string(file).map_err(|error| told(&error))?;
        Ok((Access::parse(&text, Budget::default()).map_err(|error| told(&error))?, None))
    }

    fn tell(&self, root: &Path, http: &TcpListener, token: Option<&Token>, as_json: bool) -> Result<(), OpsError> {
        let address = http.local_addr().unwrap_or(self.listen);
        let socket = root.join(SOCKET);
        let token = token.map(Token::reveal);
        if as_json {
            return print_json(&json!({ "http": format!("http://{address}/"), "socket": socket, "token": token }));
        }
        // Behind the # it stays in the browser, and is in no log.
        let fragment = token.map(|token| format!("#token={token}")).unwrap_or_default();
        print_text(&format!("http://{address}/{fragment}\n{}\n", socket.display()))
    }
}

fn new_token(name: &str, role: Role, as_json: bool) -> Result<Exit, OpsError> {
    let token = Token::random().map_err(|error| failed("random", error.to_string()))?;
    let line = token.line(name, role);
    Access::parse(&line, Budget::default()).map_err(|_| {
        OpsError::new(
            Exit::Usage,
            "bad_name",
            format!("--new-token {name:?}: the name must not contain spaces or start with #"),
        )
    })?;
    if as_json {
        print_json(&json!({ "token": token.reveal(), "line": line }))?;
    } else {
        // Apart, so that the line alone goes into a file.
        eprintln!("token (shown only once): {}", token.reveal());
        print_text(&format!("{line}\n"))?;
    }
    Ok(Exit::Well)
}

/// What it was configured with, and where that is read again.
struct Configured<'a> {
    cli: &'a Cli,
    serve: &'a Serve,
    settings: Settings,
}

impl Configured<'_> {
    /// Reads the configuration again, and has the sweeper go by it. One that is refused changes nothing. Who sends a signal is not told: the actor is the signal.
    fn reload(&self, store: &Store, sweeper: &Sweeper, since: &mut Settings) {
        let read = || -> Result<Reloaded, OpsError> {
            let next = self.cli.settings()?;
            let turned = since.turned(&next);
            sweeper.reschedule(next.schedule());
            since.take(&turned, &next);
            Ok(turned)
        };
        let settings = |turned: &Turned| (turned.name.to_owned(), turned.to.clone());
        let deed = |reloaded: Option<&Reloaded>| Deed::ConfigurationReloaded {
            settings: reloaded.iter().flat_map(|reloaded| &reloaded.applied).map(settings).collect(),
        };
        match store.audited(&actor("sighup"), read, deed) {
            Ok(Audited { done, unaudited }) => {
                _ = print(self.cli, &done);
                if let Some(error) = unaudited {
                    tracing::warn!(%error, "cannot record the configuration reload in the audit log");
                }
            }
            Err(error) => _ = error.tell(self.cli.json),
        }
    }

    /// Reads the file of tokens again, where one was named. One that does not read leaves those that there are.
    fn reload_tokens(&self, office: &Office) {
        if self.serve.tokens.is_some() {
            match self.serve.access() {
                Ok((access, _)) => office.take_tokens(access),
                Err(error) => _ = error.tell(self.cli.json),
            }
        }
    }
}

/// Sweeps and answers until a signal comes.
fn serve(
    store: &Arc<Store>,
    configured: &Configured<'_>,
    access: Access,
    runtime: Runtime,
    doors: Doors,
) -> Result<(), OpsError> {
    let schedule = configured.settings.schedule();
    let sweeper = Sweeper::start(store.clone(), schedule).map_err(|error| failed("thread", error.to_string()))?;
    let sweeper = Arc::new(sweeper);
    let desk = Desk::new(store.clone(), Some(sweeper.clone()), schedule);
    let office = Office::open(desk, access).map_err(|error| failed("thread", error.to_string()))?;
    let mut since = configured.settings.clone();
    std::thread::scope(|scope| {
        // On a thread of its own: what it waits for, the disk among it, must not keep anybody from being answered.
        let (ask, asked) = mpsc::channel();
        scope.spawn(|| {
            for () in asked {
                configured.reload_tokens(&office);
                configured.reload(store, &sweeper, &mut since);
            }
        });
        let reload = move || _ = ask.send(());
        let ended =
            runtime.block_on(until_told(&office, doors, reload)).map_err(|error| failed("listen", error.to_string()));
        runtime.shutdown_timeout(END_WAIT);
        ended
    })
}

async fn until_told(office: &Office, doors: Doors, mut reload: impl FnMut()) -> std::io::Result<()> {
    let Doors { http, socket, mut signals } = doors;
    http.set_nonblocking(true)?;
    let (http, socket) = (tokio::net::TcpListener::from_std(http)?, tokio::net::UnixListener::from_std(socket)?);
    let (stop, stopped) = watch::channel(false);
    let told = async {
        loop {
            tokio::select! {
                _ = signals.interrupt.recv() => break,
                _ = signals.terminate.recv() => break,
                _ = signals.hangup.recv() => reload(),
            }
        }
        stop.send_replace(true);
    };
    tokio::join!(
        told,
        listen::serve(http, office.router(), stopped.clone()),
        listen::serve(socket, office.socket_router(), stopped)
    );
    Ok(())
}

fn failed(code: &str, message: String) -> OpsError {
    OpsError::new(Exit::Failed, code, message)
}
