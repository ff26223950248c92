//! The dashboard's policy editor in a browser, and the routes that it uses. The browser tests are skipped if Chromium is
//! not installed.

use crate::browser::Browser;
use crate::common::until;
use crate::served::{AGE, DAY_MS, MIB, SIZE, Served, deleted};
use serde_json::{Value, json};
use std::sync::Barrier;
use std::time::Duration;
use strandline_embed::Policy;

#[test]
fn a_preview_of_unsaved_fields_counts_what_saving_them_deletes() {
    for drives in [1, 3] {
        let served = Served::new(drives);
        let clicks = served.topic("clicks", 3, 50);
        let small = served.topic("small", 1, 1);
        served.topic("empty", 1, 0);
        let stored = served.ok("GET /policies/logs", Value::Null);
        assert_eq!(stored["topics"], json!(["clicks", "empty", "small"]));
        let body = json!({ "fields": { AGE: 30 * DAY_MS, SIZE: MIB }, "version": stored["version"] });

        let (status, preview) = served.send_as(&served.reader, "POST /policies/logs/preview", body.clone());
        assert_eq!(status, 200, "{preview}");
        let [large, other] = &preview["topics"].as_array().expect("topics")[..] else { panic!("{preview}") };
        assert_eq!((&large["topic"], &large["records"]), (&json!("clicks"), &json!(1_500)));
        assert_eq!(large["risks"], json!([{ "field": SIZE, "value": MIB, "origin": "policy" }]));
        let expired = large["expired_records"].as_u64().expect("a count");
        assert!(expired > 0 && large["expired_bytes"].as_u64() >= Some(expired * 4096), "{preview}");
        assert_eq!(large["later_records"], 1_500 - expired);
        assert_eq!((&other["topic"], &other["expired_records"]), (&json!("small"), &json!(0)));
        served.sweep();
        assert_eq!(deleted(&clicks), 0, "a preview changes nothing");

        assert_eq!(served.send_as(&served.reader, "PUT /policies/logs", body.clone()).0, 403);
        served.ok("PUT /policies/logs", body);
        served.sweep();
        until(|| deleted(&clicks) >= expired);
        assert_eq!((deleted(&clicks), deleted(&small)), (expired, 0));
    }
}

#[test]
fn a_preview_lists_a_topic_only_if_it_is_endangered_and_sees_past_a_hold() {
    let served = Served::new(1);
    served.topic("clicks", 1, 2);
    served.ok("POST /topics/clicks/seal", Value::Null);
    let preview = |fields: Value| served.ok("POST /policies/logs/preview", json!({ "fields": fields }));
    for looser in [json!({}), json!({ AGE: 90 * DAY_MS, SIZE: 100 * MIB }), served.fields("logs")] {
        assert_eq!(preview(looser)["topics"], json!([]));
    }
    let compacted = &preview(json!({ "cleanup": "compact" }))["topics"][0];
    assert_eq!((&compacted["risks"][0]["field"], &compacted["compacted_records"]), (&json!("cleanup"), &json!(19)));
    let queue = &preview(json!({ "retention.consumed": "true" }))["topics"][0];
    assert_eq!(queue["risks"][0]["field"], "retention.consumed");

    served.node.create_queue("jobs", 1, &Policy::default(), &["workers"]).expect("created")[0]
        .append("job")
        .expect("stored");
    let ended = served.ok("POST /policies/topic:jobs/preview", json!({ "fields": {} }));
    assert_eq!(
        ended["topics"][0]["risks"],
        json!([{ "field": "retention.consumed", "value": null, "origin": "global" }])
    );

    served.ok("PUT /policies/strandline:hold", json!({ "fields": {} }));
    let held = preview(json!({ SIZE: 0 }));
    assert_eq!(held["topics"][0]["expired_records"], 20, "{held}");
    assert!(held["warnings"][0].as_str().is_some_and(|warning| warning.contains("hold")), "{held}");

    served.assert_refused("POST /policies/logs/preview", json!({ "fields": { AGE: "soon" } }), 400, "bad_policy_field");
    served.assert_refused("POST /policies/logs/preview", json!({}), 400, "bad_body");
    served.assert_refused("GET /policies/missing", Value::Null, 404, "no_such_policy");
}

#[test]
fn a_version_is_refused_after_any_change_that_alters_what_the_policy_deletes() {
    let served = Served::new(1);
    let own = "/policies/topic:own";
    served.node.create_topic("own", 1, &Policy::default().with_max_bytes(MIB)).expect("created");
    let longer = |policy: Policy| policy.with_max_age(Duration::from_secs(86_400));
    let changes: [(&str, &dyn Fn()); 4] = [
        (own, &|| served.node.update_policy("own", longer).expect("updated")),
        ("/policies/logs", &|| drop(served.topic("bound", 1, 0))),
        ("/policies/logs", &|| drop(served.ok("PUT /global", json!({ "fields": { AGE: 365 * DAY_MS } })))),
        ("/policies/logs", &|| drop(served.ok("DELETE /policies/logs?force=true", Value::Null))),
    ];
    for (path, change) in changes {
        let body = json!({ "fields": {}, "version": served.ok(&format!("GET {path}"), Value::Null)["version"] });
        change();
        let before = served.ok("GET /policies", Value::Null);
        for route in [format!("POST {path}/preview"), format!("PUT {path}"), format!("PUT {path}?force=true")] {
            served.assert_refused(&route, body.clone(), 409, "policy_changed");
        }
        assert_eq!(served.ok("GET /policies", Value::Null), before);
    }
}

#[test]
fn only_one_of_several_concurrent_saves_of_a_version_succeeds() {
    const SAVES: u64 = 6;
    for drives in [1, 3] {
        let served = Served::new(drives);
        let version = &served.ok("GET /policies/logs", Value::Null)["version"];
        let start = Barrier::new(SAVES as usize);
        let save = |number: u64| {
            start.wait();
            let body = json!({ "fields": { AGE: number * DAY_MS }, "version": version });
            (served.send_as(&served.administrator, "PUT /policies/logs", body).0, number)
        };
        let mut results = std::thread::scope(|scope| {
            let saves = Vec::from_iter((1..=SAVES).map(|number| scope.spawn(move || save(number))));
            Vec::from_iter(saves.into_iter().map(|save| save.join().expect("no panic")))
        });
        results.sort_unstable();
        assert_eq!(Vec::from_iter(results.iter().map(|(status, _)| *status)), [200, 409, 409, 409, 409, 409]);
        assert_eq!(served.fields("logs"), json!({ AGE: results[0].1 * DAY_MS }));
    }
}

#[test]
fn a_lower_limit_shows_what_it_deletes_and_is_saved_only_once_confirmed() {
    let served = Served::new(1);
    let clicks = served.topic("clicks", 1, 200);
    served.topic("orders", 1, 1);
    let before = served.fields("logs");
    let Some(mut editor) = served.editor("logs") else { return };
    editor.set(SIZE, "3 MiB");
    editor.0.click("#save");
    editor.wait_for_text("Saving permanently deletes");
    editor.wait_for_text("Retention size per partition: 3 MiB");
    editor.0.screenshot("editor-confirm");
    editor.0.set_viewport(390, 844, "light");
    editor.0.screenshot("editor-confirm-phone");
    assert_eq!(editor.0.evaluate("$('editor').scrollWidth <= $('editor').clientWidth"), true, "it fits a phone");
    let row =
        editor.0.evaluate("[...$('consequences').querySelector('tbody tr').cells].map((cell) => cell.textContent)");

    editor.0.press_enter();
    editor.wait_for_text("Save policy");
    assert_eq!(editor.value(SIZE), "3 MiB", "a second Enter goes back to the fields");
    served.sweep();
    assert_eq!((served.fields("logs"), deleted(&clicks)), (before, 0));

    editor.0.click("#save");
    editor.wait_for_text("Save and delete");
    editor.0.click("#confirm");
    editor.wait_until_closed();
    assert_eq!(served.fields("logs"), json!({ AGE: 30 * DAY_MS, SIZE: 3 * MIB }));
    served.sweep();
    let shown = editor.0.evaluate(&format!("({}).toLocaleString()", deleted(&clicks)));
    let (shown, deleted_now) = (shown.as_str().expect("text"), row[2].as_str().expect("text"));
    assert!(row[0] == "clicks" && deleted_now.starts_with(shown) && deleted_now.ends_with("MiB)"), "{shown}: {row}");
    editor.0.assert_no_errors();
}

#[test]
fn letting_a_table_inherit_its_cleanup_shows_that_its_keys_expire() {
    let served = Served::new(1);
    let table = served.node.table("<img src=x>").expect("a table");
    for key in 0..100_u8 {
        table.put([key], "value").expect("stored");
    }
    served.ok("PUT /global", json!({ "fields": { AGE: 7 * DAY_MS } }));
    let Some(mut editor) = served.editor("topic:<img src=x>") else { return };
    let before = served.fields("topic:<img src=x>");
    editor.choose("cleanup", "inherits");
    editor.choose(AGE, "inherits");
    editor.0.click("#save");
    for text in
        ["100 records (", "will expire by age", "Cleanup policy: delete (inherited)", "Retention time: 7 d (inherited)"]
    {
        editor.wait_for_text(text);
    }
    editor.0.screenshot("editor-table");
    assert_eq!(editor.0.evaluate("$('consequences').querySelector('td').innerText"), "<img src=x>");
    editor.0.click("#cancel");
    editor.wait_until_closed();
    assert_eq!(served.fields("topic:<img src=x>"), before);
    editor.0.assert_no_errors();
}

#[test]
fn a_refusal_that_a_confirmation_overrides_is_shown_and_only_then_forced() {
    let served = Served::new(1);
    // The preview lists no empty topic, but the node protects an open table.
    let _table = served.node.table("rows").expect("a table");
    let Some(mut editor) = served.editor("topic:rows") else { return };
    editor.choose("cleanup", "inherits");
    editor.0.click("#save");
    editor.wait_for_text("Cleanup policy of rows. Set that field explicitly, or confirm.");
    assert_eq!(served.fields("topic:rows")["cleanup"], "compact");
    editor.0.click("#confirm");
    editor.wait_until_closed();
    assert!(served.fields("topic:rows")["cleanup"].is_null());
    editor.0.assert_no_errors();
}

#[test]
fn a_second_editor_neither_undoes_the_first_nor_recreates_a_deleted_policy() {
    let served = Served::new(1);
    let (Some(mut first), Some(mut second)) = (served.editor("logs"), served.editor("logs")) else { return };
    first.set(AGE, "90 d");
    first.0.click("#save");
    first.wait_until_closed();
    second.set(SIZE, "200 MiB");
    second.0.click("#save");
    second.wait_for_text("Not saved. This policy was changed meanwhile (Retention time: 90 d)");
    second.0.screenshot("editor-conflict");
    assert_eq!(served.fields("logs"), json!({ AGE: 90 * DAY_MS, SIZE: 100 * MIB }));
    assert_eq!([second.value(AGE), second.value(SIZE)], ["90 d", "200 MiB"]);
    second.0.click("#save");
    second.wait_until_closed();
    assert_eq!(served.fields("logs"), json!({ AGE: 90 * DAY_MS, SIZE: 200 * MIB }));

    // The policy is deleted after the preview.
    first.open("logs");
    first.delay("PUT");
    first.0.click("#save");
    first.0.wait_for("release");
    served.ok("DELETE /policies/logs", Value::Null);
    first.0.evaluate("release()");
    first.wait_for_text("Not saved. This policy was deleted meanwhile.");
    assert_eq!(first.0.evaluate("$('save').disabled"), true);
    assert!(served.fields("logs").is_null());
    first.0.assert_no_errors();
    second.0.assert_no_errors();
}

#[test]
fn enter_saves_and_a_cancelled_editor_never_does() {
    let served = Served::new(1);
    served.topic("clicks", 1, 1);
    let Some(mut editor) = served.editor("logs") else { return };
    editor.set(AGE, "soon");
    editor.0.press_enter();
    editor.wait_for_text("Retention time: cannot parse \"soon\"");
    editor.set(AGE, "60 d");
    editor.0.press_enter();
    editor.wait_until_closed();
    assert_eq!(served.fields("logs")[AGE], 60 * DAY_MS);

    let cancels: [fn(&mut Browser); 2] = [|browser| browser.click("#cancel"), Browser::press_escape];
    for cancel in cancels {
        editor.open("logs");
        editor.delay("POST");
        editor.set(AGE, "70 d");
        editor.0.press_enter();
        editor.0.wait_for("release");
        cancel(&mut editor.0);
        editor.wait_until_closed();
        editor.0.evaluate("release()");
    }

    // A save that was sent cannot be stopped, so the editor must not pretend otherwise.
    editor.open("logs");
    assert_eq!(editor.value(AGE), "60 d");
    editor.delay("PUT");
    editor.set(SIZE, "1 GiB");
    editor.0.press_enter();
    editor.0.wait_for("release");
    for cancel in cancels.repeat(2) {
        cancel(&mut editor.0);
    }
    editor.0.press_escape();
    editor.wait_for_text("Saving. This cannot be cancelled.");
    editor.0.screenshot("editor-saving");
    editor.0.evaluate("release()");
    editor.wait_until_closed();
    assert_eq!(served.fields("logs"), json!({ AGE: 60 * DAY_MS, SIZE: 1_024 * MIB }));
    editor.0.assert_no_errors();
}
