//! `serve`: runs a store with its sweeper, HTTP API and admin socket.

use crate::admin::SOCKET;
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::http::AdminServer;
use crate::http::{Access, Budget, Token};
use crate::print::{log_to_stderr, print, print_json, print_text};
use crate::request::Role;
use crate::service::AdminService;
use crate::startup::read_protected_tokens;
use clap::Args;
use serde_json::json;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use strandline_sweeper::node::Node;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Arguments of `serve`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Serve {
    /// HTTP listen address. Traffic is unencrypted: use a TLS proxy for remote access.
    #[arg(long, env = "STRANDLINE_LISTEN", default_value = "127.0.0.1:9470", value_name = "ADDRESS")]
    pub listen: SocketAddr,
    /// Token file with `NAME ROLE HASH` lines. Without it, a temporary token is generated and printed. It is read-only
    /// unless the output is a terminal.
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

/// Signal streams. A signal that arrives after their creation is queued until it is received.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl Signals {
    async fn next_is_hangup(&mut self) -> bool {
        tokio::select! {
            _ = self.interrupt.recv() => false,
            _ = self.terminate.recv() => false,
            _ = self.hangup.recv() => true,
        }
    }

    fn watch(runtime: &Runtime) -> std::io::Result<Self> {
        let _context = runtime.enter();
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
    pub(crate) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        if let Some(name) = &self.new_token {
            return new_token(name, if self.reader { Role::Reader } else { Role::Administrator }, globals.json);
        }
        log_to_stderr(self.log);
        let root = globals.root()?;
        let (access, token) = self.access()?;
        let settings = globals.settings()?;
        crate::target::refuse_unlisted_root(globals, settings.drives())?;
        crate::startup::report_lock(&settings.config);
        // Bind before opening the store, so that a bad address fails immediately.
        let http = TcpListener::bind(self.listen).map_err(|error| {
            failed("listen", format!("--listen {}: {error}; choose another address or port", self.listen))
        })?;
        let node = Node::open_drives(crate::store_handle::with_kafka_layout(&settings), settings.drives())?;
        let (address, no_thread) =
            (http.local_addr().unwrap_or(self.listen), |error: std::io::Error| failed("thread", error.to_string()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().map_err(no_thread)?;
        // Install the handlers before printing the address, since its reader may send a signal immediately.
        let mut signals = Signals::watch(&runtime).map_err(|error| failed("signals", error.to_string()))?;
        let node = node.start(settings.schedule(), Default::default())?;
        let service = AdminService::for_node(&node).with_settings(settings);
        let server = AdminServer::start(service.clone(), Some((http, access))).map_err(no_thread)?;
        print_address(root, address, token.as_ref(), globals.json)?;
        while runtime.block_on(signals.next_is_hangup()) {
            let tokens = self
                .tokens
                .iter()
                .try_for_each(|file| read_protected_tokens(file).map(|access| server.set_tokens(access)));
            let reloaded = service.reload(|| globals.settings()).and_then(|reloaded| print(globals, &reloaded));
            [tokens, reloaded].into_iter().filter_map(Result::err).for_each(|error| _ = error.tell(globals.json));
        }
        drop((server, service));
        node.close().map(|()| Exit::Well).map_err(|error| failed("close", error.to_string()))
    }

    /// Loads the accepted tokens. Without a token file, generates a token and returns it too.
    fn access(&self) -> Result<(Access, Option<Token>), OpsError> {
        let usage = |message: String| OpsError::new(Exit::Usage, "bad_tokens", message);
        let Some(file) = &self.tokens else {
            let token = Token::random().map_err(|error| failed("random", error.to_string()))?;
            let access =
                Access::parse(&token.line("console", crate::startup::role_of_printed_token()), Budget::default());
            return Ok((access.map_err(|error| usage(error.to_string()))?, Some(token)));
        };
        Ok((read_protected_tokens(file)?, None))
    }
}

fn print_address(root: &Path, address: SocketAddr, token: Option<&Token>, as_json: bool) -> Result<(), OpsError> {
    let socket = root.join(SOCKET);
    let token = token.map(Token::reveal);
    if as_json {
        return print_json(&json!({ "http": format!("http://{address}/"), "socket": socket, "token": token }));
    }
    // The browser never sends the URL fragment, so the token stays out of logs.
    let fragment = token.map(|token| format!("#token={token}")).unwrap_or_default();
    print_text(&format!("http://{address}/{fragment}\n{}\n", socket.display()))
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
        // The token goes to stderr, so that redirecting stdout captures only the token file line.
        eprintln!("token (shown only once): {}", token.reveal());
        print_text(&format!("{line}\n"))?;
    }
    Ok(Exit::Well)
}

fn failed(code: &str, message: String) -> OpsError {
    OpsError::new(Exit::Failed, code, message)
}
