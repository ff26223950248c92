//! A store served on the loopback interface, and a minimal HTTP client that sends requests verbatim.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use strandline::{Config, Log, RangeNumber, Record, Store, Topic};
use strandline_ops::http::{Access, Budget, HttpApi, Token, bind_socket, listen};
use strandline_ops::request::Role;
use strandline_ops::service::AdminService;
use strandline_sweeper::schedule::{Schedule, Sweeper};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::watch;

/// A store with a topic `orders`, its sweeper, and the routes.
pub(crate) struct TestServer {
    pub address: SocketAddr,
    pub reader: String,
    pub administrator: String,
    pub store: Arc<Store>,
    appended: AtomicU64,
    stop: watch::Sender<bool>,
    runtime: Option<Runtime>,
    pub api: HttpApi,
    pub sweeper: Arc<Sweeper>,
    pub root: TempDir,
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub status: u16,
    pub head: String,
    pub body: String,
}

/// Runs load tests one at a time: each needs hundreds of the process's file descriptors.
pub(crate) fn load_test() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A store of small segments.
pub(crate) fn small(root: &Path) -> Config {
    Config {
        segment_bytes: 128 << 10,
        batch_bytes_max: 32 << 10,
        commit_bytes_max: 64 << 10,
        arena_bytes: 1 << 20,
        manifest_bytes: 2 << 20,
        ..Config::new(root)
    }
}

impl TestServer {
    pub(crate) fn new() -> TestServer {
        TestServer::with(|_| {}, Schedule::default())
    }

    /// Calls `fill` on the store before serving it.
    pub(crate) fn with(fill: impl FnOnce(&Store), schedule: Schedule) -> TestServer {
        TestServer::at(tempfile::tempdir().expect("a temporary directory"), fill, schedule)
    }

    /// The same in a directory that may already hold a store.
    pub(crate) fn at(root: TempDir, fill: impl FnOnce(&Store), schedule: Schedule) -> TestServer {
        let store = Arc::new(Store::open(small(root.path())).expect("an open store"));
        fill(&store);
        let sweeper = Arc::new(Sweeper::start(store.clone(), schedule).expect("a sweeper"));
        let service = AdminService::new(store.clone(), Some(sweeper.clone()), schedule);
        let [reader, administrator] = [Token::random(), Token::random()].map(|token| token.expect("random bytes"));
        let lines = [reader.line("ann", Role::Reader), administrator.line("bo", Role::Administrator)].join("\n");
        let access = Access::parse(&lines, Budget::default()).expect("two tokens");
        let api =
            HttpApi::open(service.with_sampling_interval(Duration::from_millis(200)), access).expect("an HTTP API");
        let runtime = Runtime::new().expect("a runtime");
        let (stop, stopped) = watch::channel(false);
        let (listener, socket) = runtime.block_on(async {
            let socket = bind_socket(root.path()).expect("a socket");
            let socket = tokio::net::UnixListener::from_std(socket).expect("a socket");
            (tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port"), socket)
        });
        let address = listener.local_addr().expect("an address");
        runtime.spawn(listen::serve(listener, api.router(), stopped.clone()));
        runtime.spawn(listen::serve(socket, api.socket_router(), stopped));
        let [reader, administrator] = [reader, administrator].map(|token| token.reveal().to_owned());
        let (appended, runtime) = (AtomicU64::new(0), Some(runtime));
        let server = TestServer { api, sweeper, address, reader, administrator, store, appended, stop, runtime, root };
        server.append(3);
        server
    }

    /// Serves another router as well, until the end of the test.
    pub(crate) fn also(&self, router: axum::Router) -> SocketAddr {
        let runtime = self.runtime.as_ref().expect("a runtime");
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
        let address = listener.local_addr().expect("an address");
        runtime.spawn(listen::serve(listener, router, self.stop.subscribe()));
        address
    }

    /// Appends `count` records to `orders`.
    pub(crate) fn append(&self, count: u64) {
        for _ in 0..count {
            append(&self.store, "orders", b"one");
        }
        self.appended.fetch_add(count, Ordering::Relaxed);
    }

    /// Asserts that all appended records are readable and that appends still work.
    pub(crate) fn assert_intact(&self) {
        self.append(1);
        let log = log_of(&self.store, "orders");
        assert_eq!(log.latest().0, self.appended.load(Ordering::Relaxed));
        let (mut next, mut batches) = (log.earliest(), 0);
        while next < log.latest() {
            let read = log.read(next, 1 << 20).wait().expect("a read");
            (next, batches) = (read.next, batches + read.batches.len());
        }
        assert_eq!(batches as u64, self.appended.load(Ordering::Relaxed));
    }

    /// Sends a raw request and returns the start of the response.
    pub(crate) fn raw(&self, request: &str) -> String {
        let mut stream = TcpStream::connect(self.address).expect("a connection");
        stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a time");
        // The server may reject the request and close before it has been sent in full.
        let _ = stream.write_all(request.as_bytes());
        let mut response = vec![0; 4_096];
        let got = stream.read(&mut response).expect("a response");
        String::from_utf8_lossy(&response[..got]).into_owned()
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(Duration::from_secs(10));
        }
    }
}

/// A loopback address that no other test gets while the socket exists. A server can still listen on it.
pub(crate) fn reserve_port() -> (tokio::net::TcpSocket, SocketAddr) {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).and_then(|()| socket.bind(([127, 0, 0, 1], 0).into())).expect("bound");
    let address = socket.local_addr().expect("an address");
    (socket, address)
}

pub(crate) fn topic(name: &str) -> Topic {
    Topic::new(name).expect("short")
}

/// Partition 0 of a topic.
pub(crate) fn log_of(store: &Store, name: &str) -> Log {
    store.log(&topic(name), RangeNumber::default()).expect("a log")
}

/// Appends a record and waits until it is durable.
pub(crate) fn append(store: &Store, name: &str, value: &[u8]) {
    let log = log_of(store, name);
    let mut batch = log.batch();
    batch.push(&Record { key: Some(b"k"), value: Some(value), ..Record::default() }).expect("space in the batch");
    log.append_blocking(batch.build().expect("a record")).expect("an append");
}

pub(crate) fn get(address: SocketAddr, path: &str, token: &str) -> HttpResponse {
    http_request(address, "GET", path, token, b"")
}

/// One request on a connection of its own.
pub(crate) fn http_request(address: SocketAddr, method: &str, path: &str, token: &str, body: &[u8]) -> HttpResponse {
    let stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a time");
    request_over(stream, method, path, &format!("authorization: Bearer {token}\r\n"), body)
}

/// Sends one request over any stream.
pub(crate) fn request_over(
    mut stream: impl Read + Write,
    method: &str,
    path: &str,
    headers: &str,
    body: &[u8],
) -> HttpResponse {
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: here\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n"
    );
    let _ = stream.write_all(&[head.as_bytes(), body].concat());
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    parsed(&String::from_utf8_lossy(&response))
}

/// Pipelines `count` requests on one connection and returns their status codes.
pub(crate) fn many(address: SocketAddr, path: &str, token: &str, count: usize) -> Vec<u16> {
    let mut stream = std::io::BufReader::new(TcpStream::connect(address).expect("a connection"));
    let request = format!("GET {path} HTTP/1.1\r\nhost: here\r\nauthorization: Bearer {token}\r\n\r\n");
    stream.get_mut().write_all(request.repeat(count).as_bytes()).expect("sent");
    (0..count)
        .map(|_| {
            let (mut head, mut line) = (String::new(), String::new());
            while std::io::BufRead::read_line(&mut stream, &mut line).expect("a line") > 2 {
                head.push_str(&std::mem::take(&mut line));
            }
            let length =
                head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).expect("a length");
            let mut body = vec![0; length];
            stream.read_exact(&mut body).expect("a body");
            parsed(&head).status
        })
        .collect()
}

fn parsed(response: &str) -> HttpResponse {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((response, ""));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    HttpResponse {
        status: status.unwrap_or_else(|| panic!("no response: {response:?}")),
        head: head.to_owned(),
        body: body.to_owned(),
    }
}
