//! Mutating routes either honour a parameter or reject the request, over TCP and on the admin socket.

use crate::common::audit;
use crate::operations::CASES;
use crate::server::{HttpResponse, TestServer, http_request, log_of, request_over};
use std::os::unix::net::UnixStream;

fn tcp(server: &TestServer, route: &str, body: &str) -> HttpResponse {
    let (method, path) = route.split_once(' ').expect("method and path");
    http_request(server.address, method, path, &server.administrator, body.as_bytes())
}

fn socket(server: &TestServer, route: &str, body: &str) -> HttpResponse {
    let (method, path) = route.split_once(' ').expect("method and path");
    let stream = UnixStream::connect(server.root.path().join("strandline.sock")).expect("connect");
    request_over(stream, method, path, "", body.as_bytes())
}

fn assert_rejected(server: &TestServer, route: &str, body: &str, cause: &str) {
    for send in [tcp, socket].into_iter().skip(usize::from(route.contains("/ask"))) {
        let response = send(server, route, body);
        assert!(response.status == 400 && response.body.contains(cause), "{route} {body}: {response:?}");
        assert!(audit(server.root.path()).is_empty(), "{route} {body} reached the store");
    }
}

#[test]
fn dry_run_in_the_body_is_a_dry_run() {
    let server = TestServer::new();
    let body = r#"{"dry_run":true}"#;
    for path in ["/sweep", "/compact", "/sweep?dry_run=true"] {
        let route = format!("POST {path}");
        let as_reader = http_request(server.address, "POST", path, &server.reader, body.as_bytes());
        for response in [tcp(&server, &route, body), socket(&server, &route, body), as_reader] {
            assert!(response.body.contains(r#""dry_run":true"#), "{path}: {response:?}");
        }
    }
    assert!(audit(server.root.path()).is_empty());
    for body in ["", "\n", "{}", "null", r#"{"dry_run":false}"#] {
        assert!(tcp(&server, "POST /sweep", body).body.contains(r#""dry_run":false"#), "{body}");
    }
}

#[test]
fn trim_combines_query_and_body() {
    let server = TestServer::new();
    let start = || log_of(&server.store, "orders").earliest().0;
    assert_eq!((tcp(&server, "POST /topics/orders/trim?before=2", r#"{"range":1}"#).status, start()), (404, 0));
    assert_eq!((tcp(&server, "POST /topics/orders/trim?range=0", r#"{"before":2}"#).status, start()), (200, 2));
}

#[test]
fn every_mutating_route_rejects_unknown_parameters() {
    let server = TestServer::new();
    for case in CASES.iter().filter(|case| !case.event.is_empty()) {
        let name = if case.request.contains("dry_run") { "dryrun" } else { "dry_run" };
        for (route, body) in [(case.route, case.body), ("POST /ask", case.request)] {
            let separator = if route.contains('?') { '&' } else { '?' };
            assert_rejected(&server, &format!("{route}{separator}{name}=true"), body, name);
            let rest = body.strip_prefix('{').map_or("}".to_owned(), |rest| format!(",{rest}"));
            assert_rejected(&server, route, &format!("{{\"{name}\":true{rest}"), name);
        }
    }
    server.assert_intact();
}

#[test]
fn ambiguous_parameters_are_rejected() {
    let server = TestServer::new();
    for (route, body, cause) in [
        ("POST /sweep?dry_run=false", r#"{"dry_run":true}"#, "conflicting"),
        ("POST /compact?dry_run=true", r#"{"dry_run":false}"#, "conflicting"),
        ("DELETE /policies/short?force=true", r#"{"force":false}"#, "conflicting"),
        ("POST /topics/orders/trim?before=3", r#"{"before":1}"#, "conflicting"),
        ("POST /sweep", r#"{"dry_run":true,"dry_run":false}"#, "conflicting"),
        ("POST /sweep?dry_run=true&dry_run=false", "", "dry_run"),
        ("POST /sweep?dry_run=true&dry_run=false", "{}", "dry_run"),
        ("POST /sweep?dry_run", "", "dry_run"),
        ("POST /sweep?dryrun=true", r#"{"dry_run":false}"#, "dryrun"),
        ("POST /sweep", r#"{"dry_run":"yes"}"#, "dry_run"),
        ("POST /sweep", r#"{"dry_run":null}"#, "dry_run"),
        ("POST /sweep", r#"{"topic":"orders"}"#, "topic"),
        ("POST /sweep", "dry_run=true", "JSON object"),
        ("POST /sweep", "[]", "JSON object"),
        ("PUT /global", "[{}]", "JSON object"),
        ("POST /ask?dry_run=true", r#"{"ask":"sweep","dry_run":false}"#, "dry_run"),
        ("POST /ask", r#"{"ask":"sweep","dry_run":true,"dry_run":false}"#, "dry_run"),
    ] {
        assert_rejected(&server, route, body, cause);
    }
    server.assert_intact();
}
