//! Responses and rejections of the HTTP routes, over real connections to a real store.

use crate::server::{HttpResponse, TestServer, get, http_request, log_of};
use std::time::{Duration, Instant};
use strandline::Record;
use strandline_ops::http::{Access, Budget, Token};
use strandline_ops::request::Role;
use strandline_testkit::{child, seccomp};

#[test]
fn a_missing_or_wrong_token_reveals_nothing() {
    let server = TestServer::new();
    let wrong = format!("{}x", server.reader);
    for token in ["", "x", &wrong, &server.reader[1..]] {
        for path in ["/overview", "/topics", "/metrics", "/policies", "/orphans/1/restore"] {
            let HttpResponse { status, body, .. } = get(server.address, path, token);
            assert_eq!(status, 401, "{path}: {body}");
            assert!(body.contains("no_token") && !body.contains("orders"), "{body}");
        }
    }
    assert_eq!(get(server.address, "/health", "").status, 200, "health needs no token");
    assert!(!get(server.address, "/", "").body.contains("orders"), "the page holds no data");
    server.assert_intact();
}

#[test]
fn a_reader_token_cannot_change_anything() {
    let server = TestServer::new();
    assert_eq!(get(server.address, "/overview", &server.reader).status, 200);
    for (method, path, body) in [
        ("PUT", "/policies/short", r#"{"fields": {"retention.max_age_ms": 0}}"#),
        ("DELETE", "/policies/short", ""),
        ("PUT", "/topics/orders/policy", r#"{"policy": "short"}"#),
        ("POST", "/topics/orders/trim?before=1", ""),
        ("POST", "/sweep", ""),
        ("POST", "/clock/confirm", ""),
        ("DELETE", "/orphans/1", ""),
    ] {
        let response = http_request(server.address, method, path, &server.reader, body.as_bytes());
        assert_eq!(response.status, 403, "{method} {path}: {}", response.body);
    }
    server.assert_intact();
}

#[test]
fn an_oversized_body_is_refused_whether_or_not_its_length_is_declared() {
    let server = TestServer::new();
    let path = "/policies/short";
    let whole = http_request(server.address, "PUT", path, &server.administrator, &vec![b' '; 100 << 10]);
    assert_eq!((whole.status, whole.body.contains("65536 bytes")), (413, true), "{}", whole.body);
    let stated = server.raw(&format!(
        "PUT {path} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\ncontent-length: 99999999999\r\n\r\n",
        server.administrator
    ));
    assert!(stated.starts_with("HTTP/1.1 413"), "{stated}");
    let chunk = format!("10000\r\n{}\r\n", " ".repeat(0x10000));
    let unstated = server.raw(&format!(
        "PUT {path} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\ntransfer-encoding: chunked\r\n\r\n{chunk}{chunk}0\r\n\r\n",
        server.administrator
    ));
    assert!(unstated.starts_with("HTTP/1.1 413"), "{unstated}");
    let head = server.raw(&format!("GET / HTTP/1.1\r\nhost: x\r\nx: {}\r\n\r\n", "y".repeat(64 << 10)));
    assert!(head.starts_with("HTTP/1.1 431"), "{head}");
    server.assert_intact();
}

#[test]
fn no_spelling_of_a_path_leads_out_of_the_routes() {
    let server = TestServer::new();
    for path in [
        "/../../../etc/passwd",
        "/..%2f..%2f..%2fetc%2fpasswd",
        "/topics/..%2f..%2fetc%2fpasswd/segments",
        "/topics/%00/segments",
        "/topics/%ff%fe/segments",
        "/topics/%5cxzz/explain",
        "/segments/..%2fmanifest/restamp",
        "/orphans/..%2f..%2fmanifest",
        "//topics",
        "/topics/",
        "/strandline.sock",
        "/ask",
    ] {
        for method in ["GET", "DELETE", "POST"] {
            let HttpResponse { status, body, .. } =
                http_request(server.address, method, path, &server.administrator, b"");
            assert!((400..500).contains(&status), "{method} {path}: {status} {body}");
            assert!(!body.contains("root:") && body.contains("\"message\""), "{method} {path}: {body}");
        }
    }
    server.assert_intact();
}

#[test]
fn a_token_that_has_spent_its_budget_waits_and_another_does_not() {
    let server = TestServer::new();
    // The rate limiter refills so slowly that the test exhausts it even on a busy machine.
    let [spender, other] = [(); 2].map(|()| Token::random().expect("random bytes"));
    let lines = [spender.line("ann", Role::Reader), other.line("bo", Role::Administrator)].join("\n");
    server.api.take_tokens(Access::parse(&lines, Budget { per_second: 1.0, burst: 5.0 }).expect("two tokens"));
    let responses: Vec<HttpResponse> =
        (0..10).map(|_| get(server.address, "/nothing-that-is-there", spender.reveal())).collect();
    assert!(responses.iter().all(|response| response.status == 404), "what is not there costs nothing");
    let responses: Vec<HttpResponse> = (0..30).map(|_| get(server.address, "/overview", spender.reveal())).collect();
    let refused =
        responses.iter().find(|response| response.status == 429).expect("30 at once are more than the budget");
    assert!(refused.head.contains("retry-after: 1"), "{}", refused.head);
    assert_eq!(get(server.address, "/overview", other.reveal()).status, 200);
    std::thread::sleep(Duration::from_millis(1_100));
    assert_eq!(get(server.address, "/overview", spender.reveal()).status, 200);
}

#[test]
fn ten_thousand_concurrent_requests_all_get_responses_and_appends_continue() {
    let _exclusive = crate::server::load_test();
    let server = TestServer::new();
    let (threads, each) = (100, 100);
    let statuses: Vec<u16> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..threads)
            .map(|thread| {
                let (address, token) =
                    (server.address, if thread % 2 == 0 { &server.reader } else { &server.administrator });
                scope.spawn(move || crate::server::many(address, "/overview", token, each))
            })
            .collect();
        server.append(20);
        clients.into_iter().flat_map(|thread| thread.join().expect("a thread")).collect()
    });
    assert_eq!(statuses.len(), threads * each);
    assert!(statuses.iter().all(|status| [200, 429].contains(status)), "{statuses:?}");
    assert!(statuses.contains(&200) && statuses.contains(&429));
    server.assert_intact();
}

#[test]
fn silent_connections_do_not_block_other_clients() {
    let _exclusive = crate::server::load_test();
    let server = TestServer::new();
    // More than `CONNECTIONS_MAX`.
    let silent: Vec<_> =
        (0..300).map(|_| std::net::TcpStream::connect(server.address).expect("a connection")).collect();
    let since = Instant::now();
    for _ in 0..3 {
        assert_eq!(get(server.address, "/overview", &server.reader).status, 200);
    }
    assert!(since.elapsed() < Duration::from_secs(15), "they were served only after the silent ones had timed out");
    drop(silent);
}

#[test]
fn a_new_connection_is_not_evicted_before_its_request_arrives() {
    let _exclusive = crate::server::load_test();
    let server = TestServer::new();
    let connect = |_| std::net::TcpStream::connect(server.address).expect("a connection");
    let streams: Vec<_> = (0..=strandline_ops::http::listen::CONNECTIONS_MAX).map(connect).collect();
    std::thread::sleep(Duration::from_millis(50)); // Lets the server reach its limit.
    for stream in streams {
        assert_eq!(crate::server::request_over(stream, "GET", "/topics", "", b"").status, 401);
    }
}

/// Regression test: with one connection per request, 250 of 10,000 requests got no response.
#[test]
fn ten_thousand_connections_all_get_responses() {
    let _exclusive = crate::server::load_test();
    let server = TestServer::new();
    let (threads, each) = (200, 50);
    let statuses: Vec<u16> = std::thread::scope(|scope| {
        let client = || (0..each).map(|_| get(server.address, "/topics", "wrong").status).collect::<Vec<_>>();
        let clients: Vec<_> = (0..threads).map(|_| scope.spawn(client)).collect();
        server.append(20);
        clients.into_iter().flat_map(|thread| thread.join().expect("a thread")).collect()
    });
    assert_eq!(statuses.iter().filter(|status| **status == 401).count(), threads * each, "{statuses:?}");
    server.assert_intact();
}

/// Regression test: a revoked token used to stay valid.
#[test]
fn tokens_can_be_replaced_while_serving() {
    let server = TestServer::new();
    let new = Token::random().expect("random bytes");
    let access = Access::parse(&new.line("cy", Role::Reader), Budget::default()).expect("a token");
    server.api.take_tokens(access);
    assert_eq!(get(server.address, "/overview", &server.reader).status, 401);
    assert_eq!(get(server.address, "/overview", new.reveal()).status, 200);
}

#[test]
fn an_application_mounts_the_routes_under_its_own_prefix() {
    let server = TestServer::new();
    let router = axum::Router::new()
        .nest_service("/admin/store", server.api.router())
        .route("/", axum::routing::get(|| async { "the host" }));
    let address = server.also(router);
    assert_eq!(get(address, "/", "").body, "the host");
    for page in ["/admin/store", "/admin/store/"] {
        assert!(get(address, page, "").body.contains("<title>Strandline"), "{page}");
    }
    assert!(get(address, "/admin/store/topics", &server.reader).body.contains("orders"));
    assert_eq!(get(address, "/admin/store/topics", "").status, 401);
    assert_eq!(get(address, "/topics", &server.reader).status, 404);
}

/// The health check must fail at once, without waiting for the next pass.
#[test]
fn ur_12_a_store_whose_shard_is_gone_is_not_well() {
    if !strandline_testkit::has_io_uring() {
        return;
    }
    let test = "http::ur_12_a_store_whose_shard_is_gone_is_not_well";
    if child::child_with(test, false, |child| child).is_none() {
        return;
    }
    let server = TestServer::new();
    assert_eq!(get(server.address, "/health", "").status, 200);
    if server.store.counters().without_ring > 0 {
        return strandline_testkit::skipped("this tests io_uring, and the store got no ring");
    }
    // Get the log first, since the shard may fail as soon as the filter is installed.
    let log = log_of(&server.store, "orders");
    seccomp::refuse_everywhere(libc::SYS_io_uring_enter as u32, libc::EPERM);
    let mut batch = log.batch();
    batch.push(&Record { value: Some(b"one"), ..Record::default() }).expect("space");
    let batch = batch.build().expect("a batch");
    let response = log.append(batch).map(|pending| pending.wait());
    assert!(!matches!(response, Ok(Ok(_))), "{response:?}");
    let until = Instant::now() + Duration::from_secs(10);
    while get(server.address, "/health", "").status != 503 {
        assert!(Instant::now() < until, "the store is still reported healthy");
        std::thread::sleep(Duration::from_millis(10));
    }
}
