//! SASL authentication and TLS, including clients that do not follow either.

use crate::certificate;
use crate::common::{NEVER, TIMEOUT, create, fetch, produce, start_secured};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, MetadataRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use kafka_protocol::protocol::StrBytes;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use strandline_broker::limits::Limits;
use strandline_kafka::own;
use strandline_testkit::kafka::Client;

const USERS: &str = "ann high tide at noon\nbo low tide at six\n";

/// Authenticates, and returns the error code.
fn authenticate<S: Read + Write>(client: &mut Client<S>, plain: &'static [u8]) -> std::io::Result<i16> {
    let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str("PLAIN"));
    let agreed = client.request(1, &request)?;
    assert_eq!((agreed.error_code, agreed.mechanisms.len()), (0, 1));
    Ok(client.request(2, &SaslAuthenticateRequest::default().with_auth_bytes(plain.into()))?.error_code)
}

/// Whether the broker closes a connection whose client sends nothing more.
fn is_closed(stream: &mut TcpStream) -> bool {
    stream.set_read_timeout(Some(TIMEOUT)).expect("set");
    !stream.read_to_end(&mut Vec::new()).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

fn batch(value: &[u8]) -> Vec<u8> {
    own::batch(0, [(None, None, Some(value), &[][..])])
}

#[test]
fn only_api_versions_is_served_before_authentication() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_secured(dir.path(), Limits::default(), Some(USERS), None);
    let client = &mut broker.client();
    for version in [0, 4] {
        let response = client.request(version, &ApiVersionsRequest::default()).expect("a response");
        let keys: Vec<i16> = response.api_keys.iter().map(|api| api.api_key).collect();
        assert!(keys.contains(&(ApiKey::SaslHandshake as i16)) && keys.contains(&(ApiKey::SaslAuthenticate as i16)));
    }
    assert!(client.request(9, &MetadataRequest::default()).is_err(), "the connection has ended");
    // A password before the handshake and an unsupported mechanism are rejected too.
    let request = SaslAuthenticateRequest::default().with_auth_bytes(b"\0ann\0high tide at noon"[..].into());
    assert!(broker.client().request(2, &request).is_err());
    let client = &mut broker.client();
    let other = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str("GSSAPI"));
    let response = client.request(1, &other).expect("a response");
    assert_eq!(response.error_code, ResponseError::UnsupportedSaslMechanism.code());
    assert_eq!(response.mechanisms.iter().map(|name| name.to_string()).collect::<Vec<_>>(), ["PLAIN"]);
    assert!(client.request(2, &request).is_err());
}

#[test]
fn a_user_is_served_and_a_wrong_password_waits_and_ends_the_connection() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_secured(dir.path(), Limits::default(), Some(USERS), None);
    let client = &mut broker.client();
    assert_eq!(authenticate(client, b"\0ann\0high tide at noon").expect("a response"), 0);
    assert_eq!(create(client, "t", 1, &[]), 0);
    assert_eq!(produce(client, "t", batch(b"v")).error_code, 0);
    let rejected = |wrong: &'static [u8]| {
        let (client, begin) = (&mut broker.client(), Instant::now());
        assert_eq!(authenticate(client, wrong).expect("a response"), ResponseError::SaslAuthenticationFailed.code());
        assert!(begin.elapsed() >= Duration::from_secs(1), "{:?}", begin.elapsed());
        assert!(client.request(0, &ApiVersionsRequest::default()).is_err(), "the connection has ended");
    };
    std::thread::scope(|scope| {
        for wrong in [&b"\0ann\0low tide at six"[..], b"\0cy\0high tide at noon", b"ann", b""] {
            scope.spawn(move || rejected(wrong));
        }
    });
    assert_eq!(fetch(client, "t", 0).high_watermark, 1, "others are served meanwhile");
}

/// A silent client must not hold a connection for the whole idle timeout.
#[test]
fn time_and_request_size_are_limited_before_authentication() {
    let dir = tempfile::tempdir().expect("a directory");
    let limits = Limits { greeting_max: Duration::from_millis(500), ..Limits::default() };
    let broker = start_secured(dir.path(), limits, Some(USERS), None);
    assert!(is_closed(&mut broker.client().stream));
    let dir = tempfile::tempdir().expect("a directory");
    let broker =
        start_secured(dir.path(), Limits { greeting_max: NEVER, stall_max: NEVER, ..limits }, Some(USERS), None);
    let mut long = broker.client();
    long.stream.write_all(&[&5_000_u32.to_be_bytes()[..], &[0; 100]].concat()).expect("sent");
    assert!(is_closed(&mut long.stream), "the length prefix alone exceeds the limit");
}

#[test]
fn large_batches_round_trip_over_tls() {
    let dir = tempfile::tempdir().expect("a directory");
    let certificate = certificate::create(dir.path());
    let broker = start_secured(&dir.path().join("store"), Limits::default(), Some(USERS), Some(certificate.server()));
    let client = &mut Client::over(certificate.connect(broker.address));
    assert_eq!(authenticate(client, b"\0bo\0low tide at six").expect("a response"), 0);
    assert_eq!(create(client, "t", 1, &[]), 0);
    // Larger than a TLS record, and than one read or write.
    let value: Vec<u8> = (0..700_000_u32).map(|at| (at % 251) as u8).collect();
    let sent = batch(&value);
    for offset in 0..5 {
        assert_eq!(produce(client, "t", sent.clone()).base_offset, offset);
    }
    for offset in 0..5 {
        let records = fetch(client, "t", offset).records.expect("records");
        assert!(records[16..] == sent[16..], "{offset}");
    }
}

#[test]
fn a_client_without_tls_is_disconnected_and_others_are_served() {
    let dir = tempfile::tempdir().expect("a directory");
    let certificate = certificate::create(dir.path());
    let limits = Limits { greeting_max: NEVER, stall_max: NEVER, ..Limits::default() };
    let broker = start_secured(&dir.path().join("store"), limits, None, Some(certificate.server()));
    let send_raw = |bytes: &[u8]| {
        let mut stream = TcpStream::connect(broker.address).expect("a connection");
        stream.write_all(bytes).expect("sent");
        stream
    };
    let client = &mut Client::over(certificate.connect(broker.address));
    assert_eq!(create(client, "t", 1, &[]), 0);
    // Garbage, a plaintext request and an oversized TLS record each close the connection at once.
    for bytes in [&[0xa5; 300][..], &[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff], &[22, 3, 1, 0xff, 0xff, 1]] {
        assert!(is_closed(&mut send_raw(bytes)), "{bytes:?}");
    }
    let half_a_handshake = [22, 3, 1, 1, 0, 1, 0, 0, 252];
    let _waiting = send_raw(&half_a_handshake);
    assert_eq!(produce(client, "t", batch(b"v")).error_code, 0, "others are served meanwhile");
    let limits = Limits { greeting_max: Duration::from_secs(1), ..limits };
    let impatient = start_secured(&dir.path().join("other"), limits, None, Some(certificate.server()));
    let (begin, mut half) = (Instant::now(), impatient.client().stream);
    half.write_all(&half_a_handshake).expect("sent");
    assert!(is_closed(&mut half) && begin.elapsed() >= limits.greeting_max, "it is closed when its time is up");
    // A corrupt record after a valid handshake.
    let mut broken = Client::over(certificate.connect(broker.address));
    broken.request(0, &ApiVersionsRequest::default()).expect("a response");
    broken.stream.sock.write_all(&[23, 3, 3, 0, 32].into_iter().chain([7; 32]).collect::<Vec<u8>>()).expect("sent");
    assert!(is_closed(&mut broken.stream.sock));
}

#[test]
fn tls_file_errors_name_the_problem() {
    let (one, other) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let (one, other) = (certificate::create(one.path()), certificate::create(other.path()));
    let load = strandline_broker::net::tls::load;
    let message = |error: strandline_broker::net::tls::TlsError| error.to_string();
    let unfit = load(&one.certificate, &other.key).map(|_| ()).map_err(message).expect_err("a mismatched key");
    assert!(unfit.contains("certificate.pem with") && unfit.contains("key.pem"), "{unfit}");
    let none = load(&one.key, &one.key).map(|_| ()).map_err(message).expect_err("no certificate");
    assert!(none.contains("expected a PEM certificate chain"), "{none}");
    let exposed =
        load(&one.certificate, &one.certificate).map(|_| ()).map_err(message).expect_err("others may read it");
    assert!(exposed.contains("chmod 600"), "{exposed}");
}

#[test]
fn pem_files_may_have_a_byte_order_mark_but_not_be_huge() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = certificate::create(dir.path());
    for file in [&files.certificate, &files.key] {
        let text = std::fs::read_to_string(file).expect("read");
        std::fs::write(file, format!("\u{feff}{}", text.replace('\n', "\r\n"))).expect("written");
    }
    strandline_broker::net::tls::load(&files.certificate, &files.key).expect("loaded");
    std::fs::File::create(&files.certificate).and_then(|sparse| sparse.set_len(3 << 30)).expect("resized");
    let error = strandline_broker::net::tls::load(&files.certificate, &files.key).expect_err("too large").to_string();
    assert!(error.contains("exceeds the limit"), "{error}");
}

#[test]
fn a_tls_connection_no_longer_counts_against_the_limit_after_its_close_notify() {
    let dir = tempfile::tempdir().expect("a directory");
    let certificate = certificate::create(dir.path());
    let limits = Limits { connections_max: 1, ..Limits::default() };
    let broker = start_secured(&dir.path().join("store"), limits, None, Some(certificate.server()));
    let mut client = Client::over(certificate.connect(broker.address));
    for round in 0..500 {
        client.stream.sock.set_nodelay(true).expect("set");
        assert!(client.request(0, &ApiVersionsRequest::default()).is_ok(), "refused in round {round}");
        // Prepared first, so that the reconnect follows the close at once.
        let session = certificate.session();
        client.stream.sock.shutdown(std::net::Shutdown::Write).expect("shut down");
        assert_eq!(client.stream.read(&mut [0]).expect("a close_notify"), 0);
        let socket = TcpStream::connect(broker.address).expect("a connection");
        client = Client::over(rustls::StreamOwned::new(session, socket));
    }
}

#[test]
fn after_handshake_version_0_the_token_has_no_kafka_header() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_secured(dir.path(), Limits::default(), Some(USERS), None);
    let authenticate = |token: &[u8]| {
        let mut client = broker.client();
        let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str("PLAIN"));
        assert_eq!(client.request(0, &request).expect("a response").error_code, 0);
        client.stream.write_all(&[&(token.len() as u32).to_be_bytes()[..], token].concat()).expect("sent");
        let mut length = [1; 4];
        client.stream.read_exact(&mut length).map(|()| (length, client))
    };
    let (length, mut client) = authenticate(b"\0ann\0high tide at noon").expect("accepted");
    assert_eq!((length, create(&mut client, "t", 1, &[])), ([0; 4], 0));
    assert!(authenticate(b"\0ann\0wrong").is_err());
}

#[test]
fn a_certificate_is_a_problem_from_two_weeks_before_it_expires() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = certificate::create(dir.path());
    let node = strandline_sweeper::node::Node::open(crate::common::config(&dir.path().join("store"))).expect("opened");
    for (days, expected) in
        [(15, None), (13, Some(("certificate_expiring", false))), (-1, Some(("certificate_expired", true)))]
    {
        let at_ms = node.store().now().wall_ms.saturating_add_signed(days * 86_400_000);
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_millis(at_ms);
        let key = rcgen::KeyPair::generate().expect("a key");
        std::fs::write(&files.certificate, params.self_signed(&key).expect("signed").pem()).expect("written");
        std::fs::write(&files.key, key.serialize_pem()).expect("written");
        let (_, expiry_ms) = strandline_broker::net::tls::load(&files.certificate, &files.key).expect("loaded");
        node.set_certificate_expiry(expiry_ms.expect("known"));
        let problem = node.failures().into_iter().find(|problem| problem.code.starts_with("certificate"));
        assert_eq!(problem.map(|problem| (problem.code, problem.is_critical())), expected);
    }
}
