//! The hold after a clock jump outlasts restarts. The clock jumps by less than the day that an open notices by itself.

use crate::common::until;
use crate::host::{ALL, Host, fill};
use std::time::Duration;
use strandline::{HostClock, Store};
use strandline_embed::{Cleanup, Policy, Strandline};
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::compact::CompactSweep;
use strandline_sweeper::pass::Sweep;

const HOUR_MS: i64 = 3_600_000;
const LIMIT: Duration = Duration::from_hours(12);

/// A clock that shows the system's time once it has jumped, so that the CLI sees the same wrong time.
fn before_the_jump() -> HostClock {
    HostClock::ahead_by(-20 * HOUR_MS)
}

fn open(host: &Host, drives: &[&str], clock: &HostClock) -> Strandline {
    let clock = clock.clone();
    let mut builder = Strandline::builder(host.path(drives[0])).config_file(host.path("config.toml"));
    for drive in &drives[1..] {
        builder = builder.drive(host.path(drive));
    }
    builder.configure(move |config| config.clock = clock).open().expect("opened")
}

fn is_held(node: &Strandline) -> bool {
    format!("{:?}", node.problems().expect("open")).contains("Clock hold")
}

/// Runs retention on the drive of each partition of `t`, and returns where the partitions start afterwards.
fn starts_after_a_pass(node: &Strandline, partitions: u32) -> Vec<u64> {
    let pass = |store: &Store| {
        Sweep::new(SharedClock::of(store)).pass_in_detail(store, read_of(store), &Default::default()).expect("a pass");
    };
    let mut starts = Vec::new();
    for partition in 0..partitions {
        node.with_drive_of("t", partition, |store, _| pass(store)).expect("open");
        starts.push(node.existing_log("t", partition).expect("listed").offsets().start);
    }
    starts
}

#[test]
fn a_reported_hold_outlasts_a_kill_until_the_clock_returns() {
    let host = Host::new();
    let clock = before_the_jump();
    let node = open(&host, &["a"], &clock);
    fill(&node, "t", 1, &Policy::default().with_max_age(LIMIT));
    clock.set_ahead(0);
    assert!(is_held(&node));
    host.copy("a", "killed");
    node.close().expect("closed");
    // A clock that is less wrong has not returned, and neither has one that is wrong by over a day.
    for hours in [0, -1, 30] {
        clock.set_ahead(hours * HOUR_MS);
        let node = open(&host, &["killed"], &clock);
        assert_eq!(starts_after_a_pass(&node, 1), [0], "{hours}");
        assert!(is_held(&node));
        node.close().expect("closed");
    }
    let node = open(&host, &["killed"], &clock);
    clock.set_ahead(-20 * HOUR_MS);
    assert!(!is_held(&node));
    node.close().expect("closed");
    // What follows is ordinary downtime.
    clock.set_ahead(0);
    let node = open(&host, &["killed"], &clock);
    until(|| starts_after_a_pass(&node, 1)[0] > 0);
}

#[test]
fn offline_passes_keep_local_and_remote_segments_until_the_clock_is_confirmed() {
    let host = Host::with_all_features();
    let clock = before_the_jump();
    let node = open(&host, ALL, &clock);
    fill(&node, "t", 3, &Policy::default().with_max_age(LIMIT).with_local_max_age(LIMIT / 2));
    host.await_uploads(ALL, "t", 1);
    clock.set_ahead(0);
    node.close().expect("closed");
    let first_segments = || {
        let is_kept = |drive: &&&str| {
            let state = host.state(drive);
            state.records().any(|(id, record)| {
                id.log.topic.as_bytes() == b"t" && id.seq == Default::default() && !record.is_remote()
            })
        };
        ALL.iter().filter(is_kept).count()
    };
    host.cli("b", &["sweep", "--once", "--all-drives"]);
    assert_eq!(first_segments(), 3);
    let node = open(&host, ALL, &clock);
    assert_eq!(starts_after_a_pass(&node, 3), [0; 3]);
    node.close().expect("closed");
    assert_eq!(first_segments(), 3);
    host.succeed("a", &["clock", "confirm"]);
    host.succeed("b", &["sweep", "--once", "--all-drives"]);
    assert_eq!(first_segments(), 0);
}

#[test]
fn a_drive_that_missed_the_jump_learns_of_it_from_the_others() {
    for returns_first in [false, true] {
        let host = Host::new();
        let clock = before_the_jump();
        let node = open(&host, ALL, &clock);
        fill(&node, "t", 3, &Policy::default().with_max_age(LIMIT));
        node.close().expect("closed");
        host.unmount("a");
        let node = open(&host, ALL, &clock);
        clock.set_ahead(0);
        node.close().expect("closed");
        if returns_first {
            host.mount("a");
        }
        let node = open(&host, ALL, &clock);
        if !returns_first {
            host.mount("a");
        }
        until(|| (0..3).all(|partition| node.with_drive_of("t", partition, |_, _| ()).is_ok()));
        assert_eq!(starts_after_a_pass(&node, 3), [0; 3], "returns first: {returns_first}");
    }
}

#[test]
fn a_tombstone_outlasts_a_restart_during_a_jump() {
    let host = Host::new();
    let clock = before_the_jump();
    let node = open(&host, &["a"], &clock);
    let policy = Policy::default().with_cleanup(Cleanup::Compact).with_delete_retention(LIMIT);
    let log = node.create_topic("t", 1, &policy).expect("created").remove(0);
    let table = node.table("t").expect("opened");
    table.put("deleted", "value").expect("stored");
    table.delete("deleted").expect("stored");
    table.put("kept", "value").expect("stored");
    log.engine().seal().wait().expect("sealed");
    let count_after_a_pass = |node: &Strandline| {
        let pass = |store: &Store| {
            _ = CompactSweep::new(SharedClock::of(store)).pass(store, read_of(store), &Default::default());
        };
        node.with_drive_of("t", 0, |store, _| pass(store)).expect("open");
        node.existing_log("t", 0).expect("listed").records(0).count()
    };
    until(|| count_after_a_pass(&node) == 2);
    clock.set_ahead(0);
    node.close().expect("closed");
    host.cli("a", &["compact", "--once"]);
    let node = open(&host, &["a"], &clock);
    assert_eq!(count_after_a_pass(&node), 2);
    node.with_each_drive(|_, sweeper| sweeper.confirm_time()).expect("open");
    until(|| count_after_a_pass(&node) == 1);
}
