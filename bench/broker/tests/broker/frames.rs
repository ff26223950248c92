//! Byte-level tests of the binary admin protocol.

use crate::certificate;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use strandline::policy::FieldValue;
use strandline::{Config, Fields, RangeNumber, Store, Topic};
use strandline_broker::admin;
use strandline_broker::admin::wire::{Reader, Writer};
use strandline_broker::net::Door;
use strandline_broker::runtime::LocalRuntime;
use strandline_ops::ask::Role;
use strandline_ops::desk::Desk;
use strandline_ops::http::{Access, Budget, Token};
use strandline_sweeper::schedule::Schedule;
use tempfile::TempDir;

/// A running admin service, with an administrator token and a read-only token.
struct Office {
    address: SocketAddr,
    store: Arc<Store>,
    administrator: Token,
    reader: Token,
    _place: TempDir,
}

fn open(budget: Budget) -> Office {
    open_with(budget, None)
}

fn open_with(budget: Budget, tls: Option<Arc<rustls::ServerConfig>>) -> Office {
    let place = tempfile::tempdir().expect("a directory");
    let store = Store::open(Config { segment_bytes: 4 << 20, ..Config::new(place.path()) });
    let store = Arc::new(store.expect("a store"));
    store.log(&Topic::new("clicks").expect("short"), RangeNumber::default()).expect("a log");
    let (administrator, reader) = (Token::random().expect("random"), Token::random().expect("random"));
    let lines = [administrator.line("ann", Role::Administrator), reader.line("bo", Role::Reader)].join("\n");
    let access = Access::parse(&lines, budget).expect("tokens");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let desk = Desk::new(store.clone(), None, Schedule::default());
    // The thread is detached, and ends with the process.
    std::thread::spawn(move || {
        LocalRuntime::new().expect("a runtime").block_on(admin::serve(desk, access, Door { listener, tls }))
    });
    Office { address, store, administrator, reader, _place: place }
}

/// Sends a request, and returns the response without its correlation ID.
fn ask(stream: &mut (impl Read + Write), key: u16, body: &Writer) -> Vec<u8> {
    let length = body.0.len() as u32 + 6;
    let frame = [&length.to_be_bytes()[..], &key.to_be_bytes(), &[0, 0, 0, 9], &body.0].concat();
    stream.write_all(&frame).expect("sent");
    let mut length = [0; 4];
    stream.read_exact(&mut length).expect("a length");
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut answer).expect("an answer");
    assert_eq!(answer[..4], [0, 0, 0, 9]);
    answer.split_off(4)
}

/// The response's error code, if it has one.
fn error(answer: &[u8]) -> Option<String> {
    Reader(answer).optional().expect("an answer")
}

fn texts(texts: &[Option<&str>]) -> Writer {
    let mut writer = Writer::default();
    texts.iter().for_each(|text| writer.text(*text));
    writer
}

fn session(office: &Office) -> TcpStream {
    let mut stream = TcpStream::connect(office.address).expect("a connection");
    assert_eq!(ask(&mut stream, 0, &texts(&[Some(office.administrator.reveal())])), [0]);
    stream
}

#[test]
fn policies_are_defined_bound_read_back_and_deleted() {
    let office = open(Budget::default());
    let stream = &mut session(&office);
    let fields = Fields::new()
        .with("retention.max_age_ms", FieldValue::Number(3_600_000))
        .with("retention.max_bytes", FieldValue::Off);
    let mut define = texts(&[Some("short")]);
    define.fields(&fields);
    assert_eq!(ask(stream, 17, &define), [0]);
    assert_eq!(ask(stream, 20, &texts(&[Some("clicks"), Some("short")])), [0]);

    let answer = ask(stream, 19, &Writer::default());
    let mut list = Reader(&answer);
    assert_eq!(
        (list.optional(), list.u32(), list.text(), list.fields()),
        (Ok(None), Ok(1), Ok("short".into()), Ok(fields.clone()))
    );

    let answer = ask(stream, 21, &texts(&[Some("clicks")]));
    let mut get = Reader(&answer);
    assert_eq!((get.optional(), get.text(), get.text()), (Ok(None), Ok("clicks".into()), Ok("short".into())));
    assert_eq!((get.u8(), get.u8(), get.fields()), (Ok(1), Ok(1), Ok(fields)));
    assert_eq!((get.u16(), get.text()), (Ok(8), Ok("retention.max_age_ms".into())));
    assert_eq!(get.0[..10], [&[1][..], &3_600_000_u64.to_be_bytes(), &[1]].concat(), "a number, by the policy");

    let delete = |force: u8| {
        let mut writer = texts(&[Some("short")]);
        writer.bytes(&[force]);
        writer
    };
    assert_eq!(error(&ask(stream, 18, &delete(0))).as_deref(), Some("policy_in_use"));
    assert_eq!(ask(stream, 18, &delete(1)), [0]);
    let answer = ask(stream, 21, &texts(&[Some("clicks")]));
    let mut get = Reader(&answer);
    let _ = (get.optional(), get.text(), get.text());
    assert_eq!((get.u8(), get.u8()), (Ok(2), Ok(0)), "bound to what nothing defines");
    assert_eq!(ask(stream, 20, &texts(&[Some("clicks"), None])), [0]);
    assert!(office.store.policies().list().expect("a list").bindings.is_empty());
}

#[test]
fn nobody_is_served_who_is_no_administrator_or_asks_too_much() {
    let office = open(Budget { per_second: 0.001, burst: 2.0 });
    let refused = |key: u16, token: &str| {
        let mut stream = TcpStream::connect(office.address).expect("a connection");
        let answer = error(&ask(&mut stream, key, &texts(&[Some(token)])));
        assert_eq!(stream.read(&mut [0; 1]).expect("an end"), 0, "the session is over");
        answer
    };
    assert_eq!(refused(0, "guess").as_deref(), Some("not_allowed"));
    assert_eq!(refused(0, office.reader.reveal()).as_deref(), Some("not_allowed"));
    assert_eq!(refused(21, "clicks").as_deref(), Some("not_allowed"));
    let stream = &mut session(&office);
    let list = |stream: &mut TcpStream| error(&ask(stream, 19, &Writer::default()));
    assert_eq!([list(stream), list(stream), list(stream)], [None, None, Some("too_many_requests".into())]);
}

#[test]
fn a_session_goes_over_tls_where_there_is_a_certificate() {
    let place = tempfile::tempdir().expect("a directory");
    let certificate = certificate::make(place.path());
    let office = open_with(Budget::default(), Some(certificate.server()));
    let mut stream = certificate.connect(office.address);
    assert_eq!(ask(&mut stream, 0, &texts(&[Some(office.administrator.reveal())])), [0]);
    assert_eq!(ask(&mut stream, 19, &Writer::default()), [0, 0, 0, 0, 0], "no policies");
    // A plaintext login is rejected before its token is read.
    let mut plain = TcpStream::connect(office.address).expect("a connection");
    plain.write_all(&[0, 0, 0, 6, 0, 0, 0, 0, 0, 1]).expect("sent");
    let mut answer = Vec::new();
    let _ = plain.read_to_end(&mut answer);
    assert_eq!(answer.first(), Some(&21), "an alert of TLS");
}

/// If each byte renewed the timeout, a few slow clients could occupy all sessions.
#[test]
fn a_frame_that_comes_byte_by_byte_ends_its_session() {
    let office = open(Budget::default());
    assert!(crate::common::is_cut_off_when_dripping(&mut session(&office)));
}

#[test]
fn what_does_not_read_is_said_and_the_session_goes_on() {
    let office = open(Budget::default());
    let stream = &mut session(&office);
    for (key, body) in [
        (17, vec![1, 0, 0]),
        (18, vec![]),
        (19, vec![0]),
        (22, vec![]),
        (21, vec![0]),
        (17, vec![1, 0xff, 0xff, 0xff, 0xff]),
    ] {
        assert_eq!(error(&ask(stream, key, &Writer(body))).as_deref(), Some("bad_frame"), "{key}");
    }
    assert_eq!(error(&ask(stream, 19, &Writer::default())), None);
}
