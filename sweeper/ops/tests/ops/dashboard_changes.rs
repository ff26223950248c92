//! An administrator creates, deletes and binds policies in a browser, and reads the audit log.

use crate::common::until;
use crate::served::{AGE, DAY_MS, Editor, MIB, SIZE, Served, deleted};
use crate::server::get;
use serde_json::{Value, json};
use strandline_ops::text::{read_bytes, read_duration};

#[test]
fn a_new_policy_takes_the_spellings_of_the_cli_and_shows_them_back_exactly() {
    let served = Served::new(1);
    let Some(mut editor) = served.page("policies").map(Editor) else { return };
    editor.0.activate("$('new-policy')");
    editor.0.type_into("policy-name", "<b>a/b</b>");
    editor.set(AGE, "1w 3.5 Days");
    editor.set(SIZE, "1.1 GiB");
    editor.set("delete_retention_ms", &u64::MAX.to_string());
    editor.choose("cleanup", "compact,delete");
    editor.choose("retention.rules", "kafka");
    editor.0.wait_for_texts("#field-cleanup option", &["inherits", "delete", "compact", "compact and delete"]);
    editor.0.wait_for_texts("[id='field-retention.consumed'] option", &["inherits", "on", "off"]);
    editor.0.screenshot("policy-new");
    editor.0.click("#save");
    editor.0.wait_for_text("notice", "Policy <b>a/b</b> is saved.");
    let mut expected = json!({
        AGE: read_duration("10.5d").expect("valid"), SIZE: read_bytes("1.1GiB").expect("valid"),
        "delete_retention_ms": u64::MAX, "cleanup": "compact,delete", "retention.rules": "kafka",
    });
    assert_eq!(served.fields("<b>a/b</b>"), expected);
    for text in ["10.5 d", "1.1 GiB", "18446744073709551615 ms", "compact and delete"] {
        editor.0.wait_for_text("policies", text);
    }
    editor.0.screenshot("policies");

    editor.open("<b>a/b</b>");
    assert_eq!([editor.value(AGE), editor.value(SIZE)], ["10.5 d", "1.1 GiB"]);
    editor.set("min_compaction_lag_ms", "1500");
    editor.0.click("#save");
    editor.wait_until_closed();
    expected["min_compaction_lag_ms"] = 1_500.into();
    assert_eq!(served.fields("<b>a/b</b>"), expected, "the other fields stay as they were");
    editor.0.assert_no_errors();
}

#[test]
fn an_invalid_field_or_name_is_named_by_its_label_and_changes_nothing() {
    let served = Served::new(1);
    let before = served.ok("GET /policies", Value::Null);
    let Some(mut editor) = served.page("policies").map(Editor) else { return };
    editor.0.activate("$('new-policy')");
    for (name, message) in [("", "Name: it must not be empty"), ("..", "use the CLI"), ("logs", "exists already")] {
        editor.0.type_into("policy-name", name);
        editor.0.click("#save");
        editor.wait_for_text(message);
    }
    editor.0.type_into("policy-name", "new");
    editor.set("max_compaction_lag_ms", "1h");
    for (field, typed, message) in [
        (SIZE, "10G", "Retention size per partition: cannot parse \"10G\""),
        ("min_cleanable_dirty_ratio", "30%", "Min. dirty ratio: \"30%\" is not a number from 0 to 1"),
        ("min_compaction_lag_ms", "2h", "Min. compaction lag: it must not exceed Max. compaction lag."),
    ] {
        editor.set(field, typed);
        editor.0.click("#save");
        editor.wait_for_text(message);
        editor.0.wait_for(&format!(
            "document.activeElement === {} && document.activeElement.ariaInvalid",
            Editor::input(field)
        ));
        editor.0.screenshot("policy-invalid");
        editor.choose(field, "inherits");
    }
    assert_eq!(served.ok("GET /policies", Value::Null), before);
    editor.0.assert_no_errors();
}

#[test]
fn deleting_a_policy_names_its_topics_and_their_pages_say_that_data_is_kept() {
    let served = Served::new(1);
    let Some(mut editor) = served.page("policies").map(Editor) else { return };
    editor.press_in_row("logs", "Delete");
    editor.wait_for_text("No topic is bound to this policy.");
    let clicks = served.topic("clicks", 3, 1);
    editor.0.click("#confirm");
    editor.wait_for_text("Not deleted.");
    editor.0.wait_for_texts("#consequences li", &["clicks"]);
    editor.0.screenshot("policy-delete");
    editor.0.press_enter();
    editor.wait_until_closed();
    assert!(served.fields("logs").is_object(), "Enter cancels");

    editor.press_in_row("logs", "Delete");
    editor.wait_for_text("Delete anyway");
    editor.0.click("#confirm");
    editor.0.wait_for_text("policies", "Undefined, so its topics' data is being kept");
    editor.0.evaluate("location.hash = ''");
    editor.0.wait_for_text("topics", "all data is kept");
    editor.0.wait_for("store.alerts.filter((alert) => alert.code === 'policy').length === 1");
    editor.0.wait_for("/Warning Topic clicks is bound to undefined policy logs. Its data is being kept/.test($('alerts').textContent)");
    editor.0.evaluate("location.hash = 'topic=clicks'");
    editor.0.wait_for_text("binding", "Its policy logs is undefined, so its data is being kept");
    assert_eq!(editor.0.evaluate("document.body.innerText.includes('backstop')"), false);
    editor.0.screenshot("topic-undefined");

    // Defining it again is previewed like any other change.
    editor.0.activate("$('edit-policy')");
    editor.set(AGE, "1 d");
    editor.0.click("#save");
    editor.wait_for_text("30 records (");
    editor.0.click("#confirm");
    editor.0.wait_for_text("binding", "It is bound to policy logs.");
    assert_eq!((served.fields("logs"), deleted(&clicks)), (json!({ AGE: DAY_MS }), 0));
    editor.0.assert_no_errors();
}

#[test]
fn binding_shows_what_it_deletes_and_is_refused_once_that_preview_is_outdated() {
    let served = Served::new(1);
    let clicks = served.topic("clicks", 1, 200);
    served.ok("PUT /policies/small", json!({ "fields": { SIZE: 50 * MIB } }));
    let Some(mut editor) = served.page("topic=clicks").map(Editor) else { return };
    editor.0.activate("$('bind')");
    editor.0.wait_for_texts("#policy-choice option", &["small"]);
    editor.0.screenshot("bind-choice");
    editor.0.click("#save");
    editor.wait_for_text("Binding deletes no records right now.");
    served.ok("PUT /policies/small", json!({ "fields": { SIZE: 3 * MIB } }));
    editor.0.click("#confirm");
    editor.wait_for_text("This is the new preview.");
    editor.wait_for_text("Retention size per partition\t100 MiB\t3 MiB");
    editor.0.screenshot("bind-confirm");
    assert_eq!(served.policy_of("clicks"), "logs");

    let listed = served.ok("GET /topics/clicks/policy/preview?policy=small", Value::Null);
    let records = listed["records"].as_u64().filter(|records| *records > 0).expect("the CLI's count");
    editor.0.wait_for(&format!(
        "$('editor').innerText.includes(`permanently deletes ${{({records}).toLocaleString()}} records`)"
    ));
    editor.0.click("#confirm");
    editor.0.wait_for_text("binding", "It is bound to policy small.");
    editor.0.screenshot("topic-bound");
    served.sweep();
    until(|| deleted(&clicks) == records);
    editor.0.assert_no_errors();
}

#[test]
fn unbinding_shows_the_inherited_limit_that_the_cli_wants_forced() {
    let served = Served::new(1);
    served.ok("PUT /topics/..?policy=logs", Value::Null);
    served.node.existing_log("..", 0).expect("a log").append("one").expect("stored");
    served.ok("PUT /global", json!({ "fields": { AGE: DAY_MS } }));
    served.assert_refused("DELETE /topics/../policy", Value::Null, 409, "unconfirmed_policy");
    let Some(mut editor) = served.page("topic=..").map(Editor) else { return };
    editor.0.activate("$('unbind')");
    editor.wait_for_text("Retention time\t30 d\t1 d (inherited)");
    editor.wait_for_text("will expire by age");
    editor.0.set_viewport(390, 844, "light");
    editor.0.screenshot("unbind-phone");
    assert_eq!(served.policy_of(".."), "logs");
    editor.0.click("#confirm");
    editor.0.wait_for_text("binding", "It is bound to no policy");
    assert_eq!(served.policy_of(".."), Value::Null);
    editor.0.assert_no_errors();
}

#[test]
fn the_preview_of_a_binding_is_not_fooled_by_an_open_table_or_a_hold() {
    let served = Served::new(1);
    let table = served.node.table("rows").expect("a table");
    table.put("key", "value").expect("stored");
    let route = "POST /topics/rows/policy/preview";
    let (status, preview) = served.send_as(&served.reader, route, json!({ "policy": "logs" }));
    assert_eq!((status, &preview["needs_force"]), (200, &json!(true)), "{preview}");
    assert_eq!(preview["deleted"]["later_records"], 1, "{preview}");
    let body = json!({ "policy": "logs", "version": preview["version"] });
    assert_eq!(served.send_as(&served.reader, "PUT /topics/rows/policy?force=true", body).0, 403);
    for route in ["DELETE /topics/rows/policy?force=true", "DELETE /policies/logs"] {
        assert_eq!(served.send_as(&served.reader, route, Value::Null).0, 403, "{route}");
    }

    served.ok("PUT /policies/strandline:hold", json!({ "fields": {} }));
    let held = served.ok(route, json!({ "policy": "logs" }));
    assert!(held["deleted"].is_null() && held["changes"] == preview["changes"], "{held}");
    served.assert_refused(route, json!({}), 400, "bad_body");
    served.assert_refused(route, json!({ "policy": "missing" }), 404, "no_such_policy");
    served.assert_refused("POST /topics/missing/policy/preview", json!({ "policy": null }), 404, "no_such_topic");
    let twice = json!({ "fields": { AGE: 1 }, "typed": { AGE: "1d" } });
    served.assert_refused("PUT /policies/logs", twice, 400, "bad_policy_field");
}

#[test]
fn the_audit_log_shows_each_change_once_with_its_author_and_only_to_an_administrator() {
    let served = Served::new(3);
    served.topic("clicks", 1, 0);
    for number in 0..25 {
        served.ok(&format!("PUT /policies/p{number}"), json!({ "fields": {} }));
    }
    served.assert_refused("DELETE /policies/logs", Value::Null, 409, "policy_in_use");
    served.ok("PUT /policies/%3Cimg%3E", json!({ "fields": {}, "typed": { AGE: "10.5d" } }));
    assert_eq!(get(served.address, "/audit", served.reader.reveal()).status, 403);
    served.assert_refused("GET /audit?skip=-1", Value::Null, 400, "bad_query");
    assert_eq!(served.ok("GET /audit?filter=BO+defined", Value::Null)["total"], 27);

    let Some(mut browser) = served.page("audit") else { return };
    let newest = ["bo", "policy defined", "policy <img>Retention time: 10.5 d", "done"];
    browser.wait_for_texts("#audit tr:first-child td:not(:first-child)", &newest);
    browser.wait_for("Math.abs(Date.parse($('audit').querySelector('td').title) - Date.now()) < 864e5");
    browser.screenshot("audit");
    browser.activate("$('audit').querySelectorAll('.pager button')[1]");
    browser.wait_for_text("audit", "21 to ");
    browser.wait_for_text("audit", "topic clicks");
    browser.type_into("audit-filter", "refused");
    browser.wait_for_texts("#audit td:nth-child(3)", &["policy deleted"]);

    browser.navigate(&format!("http://{}/#token={}&audit", served.address, served.reader.reveal()));
    browser.wait_for_text("unavailable", "needs an administrator's token");
    browser.wait_for_texts("#audit td", &[]);
    browser.evaluate("location.hash = 'topic=clicks'");
    browser.wait_for_text("binding", "needs an administrator's token");
    browser.wait_for_texts("#binding button", &[]);
    browser.assert_no_errors();
}

#[test]
fn an_applications_fields_can_be_added_and_are_listed() {
    const FIELDS: [&str; 2] = ["segment.ms", "message.timestamp.type"];
    let served = Served::at(tempfile::tempdir().expect("a directory"), 1, |builder| {
        builder.configure(|config| config.host_fields = FIELDS.map(String::from).into())
    });
    let Some(mut editor) = served.page("policies").map(Editor) else { return };
    editor.0.wait_for_text("policies", "global values");
    editor.0.activate("$('new-policy')");
    editor.0.type_into("policy-name", "table");
    for field in FIELDS {
        editor.0.evaluate(&format!("$('other-field').value = '{field}'"));
        editor.0.activate("$('add-field')");
    }
    editor.set("segment.ms", "1s");
    editor.choose("message.timestamp.type", "LogAppendTime");
    editor.0.screenshot("policy-other-fields");
    editor.0.click("#save");
    editor.0.wait_for_text("notice", "Policy table is saved.");
    assert_eq!(served.fields("table"), json!({ "segment.ms": "1000", "message.timestamp.type": "LogAppendTime" }));
    editor.0.wait_for_text("policies", "segment.ms: 1 s");
    editor.0.assert_no_errors();
}
