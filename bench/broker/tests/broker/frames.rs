//! Byte-level tests of the binary admin protocol.

use crate::certificate;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use strandline::policy::FieldValue;
use strandline::{Config, Fields, RangeNumber, Store, Topic};
use strandline_broker::admin;
use strandline_broker::admin::wire::{Reader, Writer};
use strandline_broker::net::Listener;
use strandline_broker::runtime::LocalRuntime;
use strandline_ops::http::{Access, Budget, Token};
use strandline_ops::request::Role;
use strandline_ops::service::AdminService;
use strandline_sweeper::schedule::Schedule;
use tempfile::TempDir;

/// A running admin service, with an administrator token and a read-only token.
struct AdminPort {
    address: SocketAddr,
    store: Arc<Store>,
    administrator: Token,
    reader: Token,
    _dir: TempDir,
}

fn open(budget: Budget) -> AdminPort {
    open_with(budget, None)
}

fn open_with(budget: Budget, tls: Option<Arc<rustls::ServerConfig>>) -> AdminPort {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(Config { segment_bytes: 4 << 20, ..Config::new(dir.path()) });
    let store = Arc::new(store.expect("a store"));
    store.log(&Topic::new("clicks").expect("a valid name"), RangeNumber::default()).expect("a log");
    let (administrator, reader) = (Token::random().expect("random"), Token::random().expect("random"));
    let lines = [administrator.line("ann", Role::Administrator), reader.line("bo", Role::Reader)].join("\n");
    let access = Access::parse(&lines, budget).expect("tokens");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let service = AdminService::new(store.clone(), None, Schedule::default());
    let (_, access) = tokio::sync::watch::channel(Arc::new(access));
    // The thread is detached, and ends with the process.
    std::thread::spawn(move || {
        LocalRuntime::new().expect("a runtime").block_on(admin::serve(service, access, Listener { listener, tls }))
    });
    AdminPort { address, store, administrator, reader, _dir: dir }
}

/// Sends a request, and returns the response without its correlation ID.
fn call(stream: &mut (impl Read + Write), key: u16, body: &Writer) -> Vec<u8> {
    let length = body.0.len() as u32 + 6;
    let frame = [&length.to_be_bytes()[..], &key.to_be_bytes(), &[0, 0, 0, 9], &body.0].concat();
    stream.write_all(&frame).expect("sent");
    let mut length = [0; 4];
    stream.read_exact(&mut length).expect("a length");
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response).expect("a response");
    assert_eq!(response[..4], [0, 0, 0, 9]);
    response.split_off(4)
}

/// The response's error code, if it has one.
fn error(response: &[u8]) -> Option<String> {
    Reader(response).optional().expect("a response")
}

fn texts(texts: &[Option<&str>]) -> Writer {
    let mut writer = Writer::default();
    texts.iter().for_each(|text| writer.text(*text));
    writer
}

fn session(port: &AdminPort) -> TcpStream {
    let mut stream = TcpStream::connect(port.address).expect("a connection");
    assert_eq!(call(&mut stream, 0, &texts(&[Some(port.administrator.reveal())])), [0]);
    stream
}

#[test]
fn policies_are_defined_bound_read_back_and_deleted() {
    let port = open(Budget::default());
    let stream = &mut session(&port);
    let fields = Fields::new()
        .with("retention.max_age_ms", FieldValue::Number(3_600_000))
        .with("retention.max_bytes", FieldValue::Off);
    let mut define = texts(&[Some("short")]);
    define.fields(&fields);
    assert_eq!(call(stream, 17, &define), [0]);
    assert_eq!(call(stream, 20, &texts(&[Some("clicks"), Some("short")])), [0]);

    let response = call(stream, 19, &Writer::default());
    let mut list = Reader(&response);
    assert_eq!(
        (list.optional(), list.u32(), list.text(), list.fields()),
        (Ok(None), Ok(1), Ok("short".into()), Ok(fields.clone()))
    );

    let response = call(stream, 21, &texts(&[Some("clicks")]));
    let mut get = Reader(&response);
    assert_eq!((get.optional(), get.text(), get.text()), (Ok(None), Ok("clicks".into()), Ok("short".into())));
    assert_eq!((get.u8(), get.u8(), get.fields()), (Ok(1), Ok(1), Ok(fields)));
    assert_eq!((get.u16(), get.text()), (Ok(8), Ok("retention.max_age_ms".into())));
    assert_eq!(
        get.0[..10],
        [&[1][..], &3_600_000_u64.to_be_bytes(), &[1]].concat(),
        "a number that comes from the policy"
    );

    let delete = |force: u8| {
        let mut writer = texts(&[Some("short")]);
        writer.bytes(&[force]);
        writer
    };
    assert_eq!(error(&call(stream, 18, &delete(0))).as_deref(), Some("policy_in_use"));
    assert_eq!(call(stream, 18, &delete(1)), [0]);
    let response = call(stream, 21, &texts(&[Some("clicks")]));
    let mut get = Reader(&response);
    let _ = (get.optional(), get.text(), get.text());
    assert_eq!((get.u8(), get.u8()), (Ok(2), Ok(0)), "bound to an undefined policy");
    assert_eq!(call(stream, 20, &texts(&[Some("clicks"), None])), [0]);
    assert!(port.store.policies().list().expect("a list").bindings.is_empty());
}

#[test]
fn requests_need_an_administrator_token_and_are_rate_limited() {
    let port = open(Budget { per_second: 0.001, burst: 2.0 });
    let refused = |key: u16, token: &str| {
        let mut stream = TcpStream::connect(port.address).expect("a connection");
        let response = error(&call(&mut stream, key, &texts(&[Some(token)])));
        assert_eq!(stream.read(&mut [0; 1]).expect("an end"), 0, "the session is over");
        response
    };
    assert_eq!(refused(0, "guess").as_deref(), Some("not_allowed"));
    assert_eq!(refused(0, port.reader.reveal()).as_deref(), Some("not_allowed"));
    assert_eq!(refused(21, "clicks").as_deref(), Some("not_allowed"));
    let stream = &mut session(&port);
    let list = |stream: &mut TcpStream| error(&call(stream, 19, &Writer::default()));
    assert_eq!([list(stream), list(stream), list(stream)], [None, None, Some("too_many_requests".into())]);
}

#[test]
fn a_session_goes_over_tls_where_there_is_a_certificate() {
    let dir = tempfile::tempdir().expect("a directory");
    let certificate = certificate::create(dir.path());
    let port = open_with(Budget::default(), Some(certificate.server()));
    let mut stream = certificate.connect(port.address);
    assert_eq!(call(&mut stream, 0, &texts(&[Some(port.administrator.reveal())])), [0]);
    assert_eq!(call(&mut stream, 19, &Writer::default()), [0, 0, 0, 0, 0], "no policies");
    // A plaintext login is rejected before its token is read.
    let mut plain = TcpStream::connect(port.address).expect("a connection");
    plain.write_all(&[0, 0, 0, 6, 0, 0, 0, 0, 0, 1]).expect("sent");
    let mut response = Vec::new();
    let _ = plain.read_to_end(&mut response);
    assert_eq!(response.first(), Some(&21), "a TLS alert");
}

/// If each byte renewed the timeout, a few slow clients could occupy all sessions.
#[test]
fn a_frame_that_comes_byte_by_byte_ends_its_session() {
    let port = open(Budget::default());
    assert!(crate::common::is_cut_off_when_dripping(&mut session(&port)));
}

#[test]
fn a_malformed_request_gets_an_error_and_the_session_continues() {
    let port = open(Budget::default());
    let stream = &mut session(&port);
    for (key, body) in [
        (17, vec![1, 0, 0]),
        (18, vec![]),
        (19, vec![0]),
        (22, vec![]),
        (21, vec![0]),
        (17, vec![1, 0xff, 0xff, 0xff, 0xff]),
    ] {
        assert_eq!(error(&call(stream, key, &Writer(body))).as_deref(), Some("bad_frame"), "{key}");
    }
    assert_eq!(error(&call(stream, 19, &Writer::default())), None);
}
