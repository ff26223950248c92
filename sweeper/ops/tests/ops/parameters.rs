//! Mutating routes either honour a parameter or reject the request, over TCP and on the admin socket.

use crate::common::audit;
use crate::operations::ORDERS;
use crate::server::{Answer, Open, ask, log_of, over};
use std::os::unix::net::UnixStream;

fn tcp(open: &Open, route: &str, body: &str) -> Answer {
    let (method, path) = route.split_once(' ').expect("method and path");
    ask(open.address, method, path, &open.administrator, body.as_bytes())
}

fn socket(open: &Open, route: &str, body: &str) -> Answer {
    let (method, path) = route.split_once(' ').expect("method and path");
    let stream = UnixStream::connect(open.root.path().join("strandline.sock")).expect("connect");
    over(stream, method, path, "", body.as_bytes())
}

fn assert_rejected(open: &Open, route: &str, body: &str, cause: &str) {
    for send in [tcp, socket].into_iter().skip(usize::from(route.contains("/ask"))) {
        let response = send(open, route, body);
        assert!(response.status == 400 && response.body.contains(cause), "{route} {body}: {response:?}");
        assert!(audit(open.root.path()).is_empty(), "{route} {body} reached the store");
    }
}

#[test]
fn dry_run_in_the_body_is_a_dry_run() {
    let open = Open::new();
    let body = r#"{"dry_run":true}"#;
    for path in ["/sweep", "/compact", "/sweep?dry_run=true"] {
        let route = format!("POST {path}");
        let as_reader = ask(open.address, "POST", path, &open.reader, body.as_bytes());
        for response in [tcp(&open, &route, body), socket(&open, &route, body), as_reader] {
            assert!(response.body.contains(r#""dry_run":true"#), "{path}: {response:?}");
        }
    }
    assert!(audit(open.root.path()).is_empty());
    for body in ["", "\n", "{}", "null", r#"{"dry_run":false}"#] {
        assert!(tcp(&open, "POST /sweep", body).body.contains(r#""dry_run":false"#), "{body}");
    }
}

#[test]
fn trim_combines_query_and_body() {
    let open = Open::new();
    let start = || log_of(&open.store, "orders").earliest().0;
    assert_eq!((tcp(&open, "POST /topics/orders/trim?before=2", r#"{"range":1}"#).status, start()), (404, 0));
    assert_eq!((tcp(&open, "POST /topics/orders/trim?range=0", r#"{"before":2}"#).status, start()), (200, 2));
}

#[test]
fn every_mutating_route_rejects_unknown_parameters() {
    let open = Open::new();
    for order in ORDERS.iter().filter(|order| !order.event.is_empty()) {
        let name = if order.ask.contains("dry_run") { "dryrun" } else { "dry_run" };
        for (route, body) in [(order.route, order.body), ("POST /ask", order.ask)] {
            let separator = if route.contains('?') { '&' } else { '?' };
            assert_rejected(&open, &format!("{route}{separator}{name}=true"), body, name);
            let rest = body.strip_prefix('{').map_or("}".to_owned(), |rest| format!(",{rest}"));
            assert_rejected(&open, route, &format!("{{\"{name}\":true{rest}"), name);
        }
    }
    open.is_unharmed();
}

#[test]
fn ambiguous_parameters_are_rejected() {
    let open = Open::new();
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
        assert_rejected(&open, route, body, cause);
    }
    open.is_unharmed();
}
