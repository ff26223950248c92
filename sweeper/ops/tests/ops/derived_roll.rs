//! For an application that rolls segments at their age limit, the CLI reports the same whether or not it is running.

use crate::common::cli;
use crate::server::{TestServer, append, small, topic};
use std::time::Duration;
use strandline::policy::DefaultRetention;
use strandline::{Bound, Config, HostClock, Policy, Store};
use strandline_sweeper::schedule::Schedule;

#[test]
fn get_explain_and_preview_show_the_derived_roll_on_a_running_and_a_stopped_store() {
    let mut defaults = DefaultRetention::default();
    (defaults.rolls_at_max_age, defaults.max_age_ms) = (true, Some(7_200_000));
    let mut server = TestServer::with(|store| store.policies().set_default_retention(defaults), Schedule::default());
    let root = std::mem::replace(&mut server.root, tempfile::tempdir().expect("a directory"));
    assert_eq!(cli(root.path(), &["policy", "define", "hour", "--set", "retention.max_age_ms=1h"]).code, 0);
    let responses = || {
        [&["policy", "get", "orders"][..], &["explain", "orders"], &["policy", "preview", "orders", "hour"]]
            .map(|args| cli(root.path(), &[&["--json"], args].concat()).json())
    };
    let running = responses();
    let preview = cli(root.path(), &["policy", "preview", "orders", "hour"]).out;
    drop(server);
    let stopped = responses();
    assert_eq!(running[0], stopped[0]);
    for [get, explain, preview] in [running, stopped] {
        assert_eq!([&get["fields"][2]["value"], &explain["fields"][2]["value"]], [7_200_000; 2]);
        let latest_ms = |segment: &serde_json::Value| segment["latest_ms"].as_i64().expect("a deadline");
        assert_eq!(latest_ms(&explain["segments"][0]) - latest_ms(&preview["later"][0]), 2 * 3_600_000);
    }
    assert!(preview.contains("1 segment") && !preview.contains("0 segments"), "{preview}");
}

#[test]
fn a_roll_age_that_is_off_or_long_also_holds_before_the_first_pass() {
    let root = tempfile::tempdir().expect("a directory");
    let config = Config { segment_max_age: Some(Duration::from_secs(60)), ..small(root.path()) };
    let cases = [("off", Bound::Off, 1), ("day", Bound::Is(86_400_000), 1), ("inherits", Bound::Inherit, 2)];
    let store = Store::open(Config { clock: HostClock::ahead_by(-3_600_000), ..config.clone() }).expect("a store");
    for (name, segment_max_age_ms, _) in cases {
        append(&store, name, b"an hour ago");
        store.policies().define(name, &Policy { segment_max_age_ms, ..Policy::default() }, "test").expect("defined");
        store.policies().bind(&topic(name), name, "test").expect("bound");
    }
    store.close().expect("closed");
    let store = Store::open(config).expect("a store");
    for (name, _, segments) in cases {
        append(&store, name, b"now");
        assert_eq!(store.inventory().expect("listed")[&topic(name)][0].segments.len(), segments, "{name}");
    }
}
