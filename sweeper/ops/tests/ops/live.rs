//! What an operator sees of a running store, and the settings that they type.

use crate::common::{StoreDir, cli, run};
use crate::server::{TestServer, append, get, http_request};
use strandline_sweeper::decide::Mode;
use strandline_sweeper::schedule::Schedule;

#[test]
fn the_orphan_brake_is_reported_confirmed_and_audited() {
    let mut schedule = Schedule::default();
    let limits = &mut schedule.orphans.limits;
    (limits.age_min_ms, limits.review.sightings, limits.review.mode) = (0, 1, Mode::Delete);
    let server = TestServer::with(
        |store| {
            append(store, "known", b"1");
            (0..60).for_each(|seq| {
                std::fs::create_dir(store.config().root.join(format!("lost-r0-s{seq}"))).expect("created")
            });
        },
        schedule,
    );
    let cli = |args: &[&str]| cli(server.root.path(), args);
    let warnings_after = |passes| {
        while server.sweeper.orphans().expect("a worker").health().passes < passes {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        get(server.address, "/warnings", &server.reader).body
    };
    assert!(warnings_after(1).contains("strandline orphans confirm"));
    let post = |token| http_request(server.address, "POST", "/orphans/confirm", token, br#"{"digest":"old"}"#);
    assert!(post(&server.reader).status == 403 && post(&server.administrator).body.contains("orphans_changed"));
    let unasked = cli(&["orphans", "confirm"]);
    assert!(unasked.code == 3 && unasked.err.contains("lost-r0-s59"), "{}", unasked.err);
    assert_eq!(cli(&["orphans", "confirm", "--yes"]).code, 0);
    assert!(warnings_after(2).contains("50 directories in quarantine"));
    let audit = cli(&["audit"]).out;
    let mut events: Vec<_> = audit.lines().map(|line| line.split('\t').nth(1).expect("an event")).collect();
    events.dedup();
    assert_eq!(events, ["orphan_brake_tripped", "orphans_confirmed", "orphans_quarantined"]);
    assert_eq!(cli(&["--json", "audit", "--last", "1"]).json()["actor"], "sweeper");
    assert_eq!(cli(&["--json", "config", "show"]).json()[0]["value"], "128KiB");
}

#[test]
fn serve_names_the_process_that_holds_the_lock() {
    let dir = StoreDir::new();
    let _store = dir.open();
    let output = run(
        &["--root", dir.root().to_str().expect("text"), "serve", "--listen", "127.0.0.1:0"],
        &[("STRANDLINE_LOCK_WAIT", "0")],
    );
    assert!(output.code != 0 && output.err.contains(&format!("pid {};", std::process::id())), "{}", output.err);
}

#[test]
fn retention_from_the_environment_applies_below_stored_values_and_shows_its_origin() {
    let dir = StoreDir::filled("t", 3);
    let variables = [
        ("STRANDLINE_RETENTION_MAX_AGE_MS", "1h30m"),
        ("STRANDLINE_RETENTION_MAX_BYTES", "0.001 kb"),
        ("STRANDLINE_DIRECT", "AUTO"),
        ("STRANDLINE_HOST_FIELDS", "note"),
    ];
    let cli = |args: &[&str]| run(&[&["--root", dir.root().to_str().expect("text")], args].concat(), &variables);
    let expiring = || cli(&["--json", "sweep", "--dry-run"]).json()["expired"].as_array().map(Vec::len);
    assert!(
        cli(&["policy", "get", "t"]).out.contains("retention.max_age_ms\t5400000\t(STRANDLINE_RETENTION_MAX_AGE_MS)")
    );
    assert_eq!(expiring(), Some(2));
    assert_eq!(cli(&["policy", "global", "--set", "retention.max_bytes=OFF", "--set", "note=\x1b[2J\nx"]).code, 0);
    assert_eq!(expiring(), Some(0));
    for args in [&["policy", "list"][..], &["policy", "get", "t"], &["policy", "global", "--show"]] {
        assert!(cli(args).out.contains(r"\u{1b}[2J\nx"), "{args:?}");
    }
    assert!(cli(&["--config", "/dev/zero", "config", "check"]).err.contains("exceeds the limit"));
}
