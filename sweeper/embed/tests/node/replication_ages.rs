//! A record is as old on a copy as on its leader, whenever it was copied and whatever the two clocks show.

use crate::common::until;
use crate::host::Host;
use crate::replication::assign;
use crate::replication_rules::Pair;
use std::time::{Duration, Instant};
use strandline::{HostClock, SegmentInfo};
use strandline_embed::{Cleanup, Policy, Strandline};
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::compact::CompactSweep;
use strandline_sweeper::pass::Sweep;

const YEAR_S: i64 = 365 * 86_400;

/// Node 0 leads alone at first. The tests move both clocks by less than the five minutes that count as a jump.
struct Timed {
    pair: Pair,
    clocks: [HostClock; 2],
    leader_ahead_s: i64,
}

fn open(host: &Host, clock: &HostClock) -> Strandline {
    let clock = clock.clone();
    let builder = Strandline::builder(host.path("a")).config_file(host.path("config.toml"));
    builder.configure(move |config| config.clock = clock).open().expect("opened")
}

fn keep_100_s() -> Policy {
    Policy::default().with_max_age(Duration::from_secs(100))
}

impl Timed {
    fn new(leader_ahead_s: i64, policy: &Policy) -> Timed {
        let hosts = [Host::new(), Host::new()];
        let clocks = [HostClock::ahead_by(leader_ahead_s * 1_000), HostClock::ahead_by(0)];
        let nodes = [0, 1].map(|node| open(&hosts[node], &clocks[node]));
        let logs = nodes.each_ref().map(|node| node.create_topic("t", 1, policy).expect("created"));
        logs[0][0].become_leader(1, &[]).expect("promoted");
        Timed { pair: Pair { logs, nodes, hosts }, clocks, leader_ahead_s }
    }

    fn set_time(&self, seconds: i64) {
        self.clocks[0].set_ahead((self.leader_ahead_s + seconds) * 1_000);
        self.clocks[1].set_ahead(seconds * 1_000);
    }

    fn append_and_seal(&self) {
        self.pair.logs[0][0].local().append("v").expect("stored");
        self.seal(0);
    }

    fn seal(&self, node: usize) {
        self.pair.logs[node][0].engine().seal().wait().expect("sealed");
    }

    fn copy(&self) {
        assign(1, 0, &self.pair.logs[0], &self.pair.logs[1]);
        self.pair.converge(0);
    }

    fn restart_replica(&mut self) {
        self.pair.nodes[1].clone().close().expect("closed");
        self.pair.nodes[1] = open(&self.pair.hosts[1], &self.clocks[1]);
        self.pair.logs[1] = vec![self.pair.nodes[1].existing_log("t", 0).expect("opened")];
    }

    fn fail_over(&self) {
        self.pair.logs[1][0].become_leader(2, &[]).expect("promoted");
    }

    fn segments(&self) -> Vec<SegmentInfo> {
        self.pair.logs[1][0].engine().stats().wait().expect("listed").segments
    }

    /// Runs retention on the copy. It gives up early, since the clocks keep running meanwhile.
    fn retain_until(&self, is_done: impl Fn() -> bool) {
        let started = Instant::now();
        until(|| {
            let pass = |store: &strandline::Store| {
                _ = Sweep::new(SharedClock::of(store)).pass_in_detail(store, read_of(store), &Default::default());
            };
            self.pair.nodes[1].with_drive_of("t", 0, |store, _| pass(store)).expect("open");
            is_done() || started.elapsed() > Duration::from_secs(15)
        });
        assert!(is_done(), "{:?}", self.segments());
    }

    /// Checks where the copy starts after retention has run at that time.
    fn assert_start(&self, seconds: i64, start: u64) {
        self.set_time(seconds);
        let log = &self.pair.logs[1][0];
        self.retain_until(|| log.offsets().start >= start);
        assert_eq!(log.offsets().start, start, "after {seconds} s");
    }
}

#[test]
fn a_late_copy_expires_when_its_leader_would_have() {
    for (leader_ahead_s, is_reset) in
        [(0, false), (0, true), (-YEAR_S, false), (-50, false), (50, false), (YEAR_S, false)]
    {
        let mut timed = Timed::new(leader_ahead_s, &keep_100_s());
        timed.append_and_seal();
        timed.set_time(40);
        timed.append_and_seal();
        if is_reset {
            timed.copy();
            timed.pair.logs[1][0].reset_replica().expect("reset");
        }
        timed.set_time(70);
        timed.copy();
        timed.restart_replica();
        timed.fail_over();
        for (seconds, start) in [(80, 0), (110, 1), (120, 1), (150, 2)] {
            timed.assert_start(seconds, start);
        }
    }
}

#[test]
fn a_segment_that_a_replica_seals_after_an_absence_keeps_its_age() {
    for is_sealed in [false, true] {
        let mut timed = Timed::new(0, &keep_100_s());
        timed.pair.logs[0][0].local().append("v").expect("stored");
        timed.copy();
        timed.seal(0);
        timed.set_time(40);
        timed.append_and_seal();
        timed.set_time(70);
        timed.restart_replica();
        if is_sealed {
            timed.seal(1);
        }
        timed.copy();
        timed.fail_over();
        for (seconds, start) in [(80, 0), (110, 1), (150, 2)] {
            timed.assert_start(seconds, start);
        }
    }
}

#[test]
fn a_late_copy_of_an_active_segment_rolls_when_its_leader_would_have() {
    let timed = Timed::new(0, &keep_100_s());
    timed.pair.logs[0][0].local().append("v").expect("stored");
    timed.set_time(70);
    timed.copy();
    timed.fail_over();
    timed.set_time(110);
    timed.retain_until(|| timed.segments()[0].sealed_at_ms.is_some());
    timed.assert_start(190, 0);
    timed.assert_start(230, 1);
}

#[test]
fn a_leader_whose_clock_has_jumped_does_not_make_a_copy_old() {
    let timed = Timed::new(0, &Policy::default());
    timed.append_and_seal();
    timed.clocks[0].set_ahead(YEAR_S * 1_000);
    timed.copy();
    timed.seal(1);
    assert!(timed.segments()[0].sealed_at_ms > Some(timed.clocks[1].now().wall_ms - 120_000));
}

#[test]
fn the_minimum_compaction_lag_does_not_restart_on_a_copy() {
    let policy = Policy::default().with_cleanup(Cleanup::Compact).with_min_compaction_lag(Duration::from_secs(100));
    let timed = Timed::new(0, &policy);
    let table = timed.pair.nodes[0].table("t").expect("opened");
    for value in ["old", "new"] {
        table.put("k", value).expect("stored");
    }
    timed.seal(0);
    timed.set_time(70);
    timed.copy();
    timed.fail_over();
    timed.seal(1);
    let log = &timed.pair.logs[1][0];
    let count_at = |seconds| {
        timed.set_time(seconds);
        let pass = |store: &strandline::Store| {
            _ = CompactSweep::new(SharedClock::of(store)).pass(store, read_of(store), &Default::default());
        };
        timed.pair.nodes[1].with_drive_of(&log.topic(), 0, |store, _| pass(store)).expect("open");
        log.local().records(0).count()
    };
    assert_eq!(count_at(80), 2);
    assert_eq!(count_at(110), 1);
}
