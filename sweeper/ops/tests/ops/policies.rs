//! The policy routes as docs/reference/http.md specifies them, and the admin socket.

use crate::server::{Answer, Open, ask, get, over};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;

fn said(answer: &Answer) -> Value {
    serde_json::from_str(&answer.body).unwrap_or_else(|error| panic!("{error}: {answer:?}"))
}

fn put(open: &Open, path: &str, body: &str) -> Answer {
    ask(open.address, "PUT", path, &open.administrator, body.as_bytes())
}

#[test]
fn a_policy_is_defined_bound_read_back_and_deleted() {
    let open = Open::new();
    let delete = |path: &str| ask(open.address, "DELETE", path, &open.administrator, b"");
    assert_eq!(
        put(&open, "/policies/short", r#"{"fields": {"retention.max_age_ms": 0, "retention.max_bytes": null}}"#).status,
        200
    );
    assert_eq!(put(&open, "/topics/orders/policy", r#"{"policy": "short"}"#).status, 200);
    let applied = said(&get(open.address, "/topics/orders/policy", &open.reader));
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
    assert_eq!((refused.status, &said(&refused)["error"]), (409, &json!("policy_in_use")));
    assert_eq!(delete("/policies/short?force=true").status, 200);
    assert_eq!(said(&get(open.address, "/topics/orders/policy", &open.reader))["undefined"], true);
    assert_eq!(delete("/topics/orders/policy").status, 200);
}

#[test]
fn what_is_not_exactly_right_is_refused_by_field_value_and_what_to_write() {
    let open = Open::new();
    for (body, status, says) in [
        (r#"{"fields": {"retention.max_bytes": "10GB"}}"#, 400, "10GB"),
        (r#"{"fields": {"retention.max_bytes": -1}}"#, 400, "-1"),
        (r#"{"fields": {"retention.max_bytes": 1, "retention.max_bytes": 2}}"#, 400, "given twice"),
        (r#"{"fields": {"retention.max": 1}}"#, 400, "unknown"),
        (r#"{"fields": {"retention.segment_max_age_ms": 59999}}"#, 400, "60000"),
        (r#"{"retention.max_bytes": 1}"#, 400, "fields"),
        ("{", 400, "fields"),
        ("", 400, "fields"),
    ] {
        let answer = put(&open, "/policies/p", body);
        assert_eq!(answer.status, status, "{body}: {}", answer.body);
        assert!(answer.body.contains(says), "{body}: {}", answer.body);
    }
    assert_eq!(put(&open, "/topics/orders/policy", r#"{"policy": "none"}"#).status, 404);
    assert_eq!(
        ask(open.address, "DELETE", "/policies/p?forced=true", &open.administrator, b"").status,
        400,
        "a word that means nothing"
    );
    assert!(open.store.policies().list().expect("policies").definitions.is_empty());
    open.is_unharmed();
}

#[test]
fn the_audit_log_says_whose_token_it_was_also_of_what_was_refused() {
    let open = Open::new();
    put(&open, "/policies/short", r#"{"fields": {}}"#);
    put(&open, "/topics/orders/policy", r#"{"policy": "none"}"#);
    let lines = crate::common::audit(open.root.path());
    let told: Vec<_> = lines
        .iter()
        .map(|line| [&line["event"], &line["actor"], &line["outcome"]].map(|word| word.as_str().unwrap_or("")))
        .collect();
    assert_eq!(told, [["policy_defined", "bo", "done"], ["topic_policy_bound", "bo", "refused"]]);
}

#[test]
fn the_socket_is_its_owners_alone_and_takes_what_the_command_asks() {
    let open = Open::new();
    let path = open.root.path().join("strandline.sock");
    assert_eq!(std::fs::metadata(&path).expect("a socket").permissions().mode() & 0o777, 0o600);
    let ask = |question: &str| {
        let stream = UnixStream::connect(&path).expect("a connection");
        over(stream, "POST", "/ask", "strandline-actor: cli@here\r\n", question.as_bytes())
    };
    let topics = said(&ask(r#"{"ask": "topics"}"#));
    assert_eq!(topics["topics"][0]["topic"], "orders");
    assert_eq!(ask(r#"{"ask": "define_policy", "name": "short", "fields": {}}"#).status, 200);
    assert_eq!(ask(r#"{"ask": "everything"}"#).status, 400);
    let lines = std::fs::read_to_string(open.root.path().join("audit/0.jsonl")).expect("an audit log");
    assert!(lines.contains("cli@here"), "{lines}");
}
