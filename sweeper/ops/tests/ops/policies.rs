//! The policy routes as docs/reference/http.md specifies them, and the admin socket.

use crate::server::{HttpResponse, TestServer, get, http_request, request_over};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;

fn json_of(response: &HttpResponse) -> Value {
    serde_json::from_str(&response.body).unwrap_or_else(|error| panic!("{error}: {response:?}"))
}

fn put(server: &TestServer, path: &str, body: &str) -> HttpResponse {
    http_request(server.address, "PUT", path, &server.administrator, body.as_bytes())
}

#[test]
fn a_policy_is_defined_bound_read_back_and_deleted() {
    let server = TestServer::new();
    let delete = |path: &str| http_request(server.address, "DELETE", path, &server.administrator, b"");
    assert_eq!(
        put(&server, "/policies/short", r#"{"fields": {"retention.max_age_ms": 0, "retention.max_bytes": null}}"#)
            .status,
        200
    );
    assert_eq!(put(&server, "/topics/orders/policy", r#"{"policy": "short"}"#).status, 200);
    let applied = json_of(&get(server.address, "/topics/orders/policy", &server.reader));
    assert_eq!((&applied["policy"], &applied["undefined"]), (&json!("short"), &json!(false)), "{applied}");
    let field = |name: &str| {
        let fields = applied["fields"].as_array().expect("fields");
        fields.iter().find(|field| field["field"] == name).unwrap_or_else(|| panic!("{name} in {applied}")).clone()
    };
    let of = |name: &str| (field(name)["value"].clone(), field(name)["origin"].clone());
    assert_eq!(of("retention.max_age_ms"), (json!(0), json!("policy")), "0 is a budget");
    assert_eq!(of("retention.max_bytes"), (Value::Null, json!("policy")), "null is off");
    assert_eq!(of("retention.segment_max_age_ms").1, json!("global"), "what is left out is inherited");
    let refused = delete("/policies/short");
    assert_eq!((refused.status, &json_of(&refused)["error"]), (409, &json!("policy_in_use")));
    assert_eq!(delete("/policies/short?force=true").status, 200);
    assert_eq!(json_of(&get(server.address, "/topics/orders/policy", &server.reader))["undefined"], true);
    assert_eq!(delete("/topics/orders/policy").status, 200);
}

#[test]
fn invalid_policy_requests_are_rejected_with_the_cause() {
    let server = TestServer::new();
    for (body, status, expected) in [
        (r#"{"fields": {"retention.max_bytes": "10GB"}}"#, 400, "10GB"),
        (r#"{"fields": {"retention.max_bytes": -1}}"#, 400, "-1"),
        (r#"{"fields": {"retention.max_bytes": 1, "retention.max_bytes": 2}}"#, 400, "given twice"),
        (r#"{"fields": {"retention.max": 1}}"#, 400, "unknown"),
        (r#"{"fields": {"retention.segment_max_age_ms": 59999}}"#, 400, "60000"),
        (r#"{"retention.max_bytes": 1}"#, 400, "fields"),
        ("{", 400, "fields"),
        ("", 400, "fields"),
    ] {
        let response = put(&server, "/policies/p", body);
        assert_eq!(response.status, status, "{body}: {}", response.body);
        assert!(response.body.contains(expected), "{body}: {}", response.body);
    }
    assert_eq!(put(&server, "/topics/orders/policy", r#"{"policy": "none"}"#).status, 404);
    assert_eq!(
        http_request(server.address, "DELETE", "/policies/p?forced=true", &server.administrator, b"").status,
        400,
        "an unknown parameter"
    );
    assert!(server.store.policies().list().expect("policies").definitions.is_empty());
    server.assert_intact();
}

#[test]
fn the_audit_log_names_the_token_even_for_rejected_requests() {
    let server = TestServer::new();
    put(&server, "/policies/short", r#"{"fields": {}}"#);
    put(&server, "/topics/orders/policy", r#"{"policy": "none"}"#);
    let lines = crate::common::audit(server.root.path());
    let records: Vec<_> = lines
        .iter()
        .map(|line| [&line["event"], &line["actor"], &line["outcome"]].map(|word| word.as_str().unwrap_or("")))
        .collect();
    assert_eq!(records, [["policy_defined", "bo", "done"], ["topic_policy_bound", "bo", "refused"]]);
}

#[test]
fn the_socket_is_private_to_its_owner_and_accepts_cli_requests() {
    let server = TestServer::new();
    let path = server.root.path().join("strandline.sock");
    assert_eq!(std::fs::metadata(&path).expect("a socket").permissions().mode() & 0o777, 0o600);
    let post = |request: &str| {
        let stream = UnixStream::connect(&path).expect("a connection");
        request_over(stream, "POST", "/ask", "strandline-actor: cli@here\r\n", request.as_bytes())
    };
    let topics = json_of(&post(r#"{"ask": "topics"}"#));
    assert_eq!(topics["topics"][0]["topic"], "orders");
    assert_eq!(post(r#"{"ask": "define_policy", "name": "short", "fields": {}}"#).status, 200);
    assert_eq!(post(r#"{"ask": "everything"}"#).status, 400);
    let lines = std::fs::read_to_string(server.root.path().join("audit/0.jsonl")).expect("an audit log");
    assert!(lines.contains("cli@here"), "{lines}");
}

#[test]
fn an_omitted_field_that_endangers_records_is_a_conflict_until_it_is_forced() {
    let server = TestServer::new();
    let kept = r#"{"fields": {"cleanup": "delete", "retention.max_bytes": null}}"#;
    assert_eq!(put(&server, "/policies/kept", kept).status, 200);
    assert_eq!(put(&server, "/topics/orders/policy", r#"{"policy": "kept"}"#).status, 200);
    assert_eq!(put(&server, "/global", r#"{"fields": {"retention.max_bytes": 1000000000}}"#).status, 200);
    let refused = put(&server, "/policies/kept", r#"{"fields": {}}"#);
    assert_eq!((refused.status, &json_of(&refused)["error"]), (409, &json!("unconfirmed_policy")));
    assert!(refused.body.contains("retention.max_bytes of orders"), "{}", refused.body);
    assert_eq!(put(&server, "/policies/kept?force=true", r#"{"fields": {}}"#).status, 200);
}
