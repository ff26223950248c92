//! Policy commands never discard values silently.

use crate::common::{StoreDir, strandline};
use crate::server::TestServer;
use serde_json::json;
use std::io::Write;

fn configured() -> StoreDir {
    let dir = StoreDir::filled("clicks", 1);
    dir.json(&["policy", "global", "--set", "cleanup=compact", "--off", "retention.max_bytes"]);
    dir.json(&["policy", "define", "table", "--set", "cleanup=compact"]);
    dir
}

/// Runs the CLI with `input` typed on a pseudo-terminal. Returns the exit code and standard error.
fn on_terminal(dir: &StoreDir, arguments: &str, input: &str) -> (Option<i32>, String) {
    let (mut keyboard, terminal) = strandline_testkit::child::open_terminal();
    keyboard.write_all(input.as_bytes()).expect("type");
    let output = strandline().arg("--root").arg(dir.root()).args(arguments.split(' ')).stdin(terminal).output();
    let output = output.expect("run");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn global_show_changes_nothing() {
    let dir = configured();
    let _locked = dir.open();
    assert_eq!(dir.run(&["policy", "global", "--show"]).out, "retention.max_bytes\toff\ncleanup\tcompact\n");
    assert_eq!(dir.run(&["policy", "global", "--show", "--set", "cleanup=delete"]).code, 2);
    let expected = json!({ "fields": { "cleanup": "compact", "retention.max_bytes": null } });
    assert_eq!(dir.json(&["policy", "global", "--show"]), expected);
    assert_eq!(dir.audit().len(), 2);
}

#[test]
fn commands_without_fields_ask_on_a_terminal_before_clearing_values() {
    let dir = configured();
    for (command, flag, consent) in [("policy global", "", "y\n"), ("policy define table", " --yes", "n\n")] {
        let before = dir.json(&["policy", "list"]);
        for input in ["n\n", "\n", "\x04"] {
            let (code, prompt) = on_terminal(&dir, command, input);
            assert!(code == Some(3) && prompt.contains("cleanup\tcompact"), "{command}: {code:?} {prompt}");
        }
        assert_eq!(dir.json(&["policy", "list"]), before);
        assert_eq!(on_terminal(&dir, &format!("{command}{flag}"), consent).0, Some(0));
        assert_ne!(dir.json(&["policy", "list"]), before);
        assert_eq!(on_terminal(&dir, command, "n\n"), (Some(0), String::new()), "nothing is left to clear");
    }
}

#[test]
fn trimming_a_compacted_topic_asks_on_a_terminal_and_dump_omits_what_was_trimmed() {
    let dir = configured();
    let first = || dir.run(&["--json", "dump", "clicks", "--limit", "1"]).out;
    let (code, prompt) = on_terminal(&dir, "trim clicks --before 5", "n\n");
    assert!(code == Some(3) && prompt.contains("latest value"), "{code:?} {prompt}");
    assert!(first().contains(r#""offset":0,"#));
    assert_eq!(on_terminal(&dir, "trim clicks --before 5 --yes", "n\n").0, Some(0));
    assert!(first().contains(r#""offset":5,"#), "{}", first());
}

#[test]
fn every_change_prints_what_it_replaced() {
    let (offline, live) = (StoreDir::filled("orders", 1), TestServer::new());
    for root in [&offline.root(), live.root.path()] {
        for (command, expected) in [
            ("global --set cleanup=compact --off retention.max_bytes", &[][..]),
            ("global --set cleanup=compact", &["cleared retention.max_bytes (was off)"]),
            ("global --force", &["cleared cleanup (was compact)"]),
            ("define a --set cleanup=compact --set retention.max_age_ms=1h", &[]),
            (
                "define a --off retention.max_age_ms",
                &["changed retention.max_age_ms to off (was 3600000)", "cleared cleanup (was compact)"],
            ),
            ("define b", &[]),
            ("bind orders a", &[]),
            ("bind orders b", &["cleared the binding to policy a"]),
            ("unbind orders", &["cleared the binding to policy b"]),
            ("delete a", &["cleared retention.max_age_ms (was off)"]),
        ] {
            let output =
                strandline().arg("--root").arg(root).arg("policy").args(command.split(' ')).output().expect("run");
            assert!(output.status.success(), "{command}: {output:?}");
            assert_eq!(
                String::from_utf8_lossy(&output.stdout).lines().skip(1).collect::<Vec<_>>(),
                expected,
                "{command}"
            );
        }
    }
}
