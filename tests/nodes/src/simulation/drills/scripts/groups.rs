//! Which topics are queues, who holds their records, and which writes a full queue or disk admits.

use super::steps::{NAME, create_named, expect_start, open, require, set_global, write_segments};
use crate::kernel::sleep;
use crate::simulation::application::HOUR;
use crate::simulation::clients::value_of;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::Rig;
use crate::simulation::drills::watched::{Draft, Name, Watched};
use crate::simulation::oracle::Rule;
use std::os::unix::fs::FileExt;
use std::time::Duration;
use strandline::id::SegmentId;
use strandline::layout::{data_file_name, directory_name};
use strandline::{Offset, PolicyChange, Store, Topic};
use strandline_embed::{AtomicWrite, Cleanup, ErrorKind, Policy, Record};
use strandline_sweeper::node::OFFSETS_TOPIC;
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[sources, holders, prompt_release, full_queue, full_disk, lost_offsets];
pub(crate) const JOB_BYTES: usize = 8_000;

fn commit(rig: &Rig, group: &'static str, name: Name, offset: u64) {
    rig.call(move |store| store.commit(group, &name.log(store)?, offset));
}

/// A queue of `audit` and `workers`, with this many jobs and a limit in jobs.
pub(crate) fn fill(rig: &Rig, jobs: usize, jobs_max: usize) -> Watched {
    let policy = Policy::default().with_backlog_max_bytes((jobs_max * JOB_BYTES) as u64);
    rig.call(move |store| store.create_queue(NAME.0, 1, &policy, &["audit", "workers"]).map(drop));
    let mut log = Watched::new(NAME);
    for _ in 0..jobs {
        log.append(rig, &[Draft::of(JOB_BYTES)]);
    }
    log
}

/// Both fields are inherited unless they are off, and apply to neither a compacted topic nor an undefined policy.
fn sources(random: &mut Random) {
    let rig = &mut open(random);
    let limit = 2 * JOB_BYTES as u64;
    let own = Policy::default();
    // Each topic's policy, whether it is a queue, and whether it has the limit.
    let cases = [
        ("inherits", own.clone(), true, true),
        ("ended", own.clone().with_expires_consumed(false), false, true),
        ("open", own.clone().without_backlog_max_bytes(), true, false),
        ("wide", own.clone().with_backlog_max_bytes(100 * limit), true, false),
        ("compacted", own.clone().with_cleanup(Cleanup::CompactDelete), false, false),
        ("undefined", own.clone().with_max_age(HOUR * 900), false, false),
    ];
    set_global(rig, &own.with_expires_consumed(true).with_backlog_max_bytes(limit));
    let mut logs = Vec::new();
    for (topic, policy, is_queue, has_limit) in cases {
        let mut log = create_named(rig, topic, policy);
        if topic == "undefined" {
            rig.change_policy(PolicyChange::Delete { name: "topic:undefined".to_owned(), forced: true });
        }
        for key in 0..3 {
            let result = log.try_append(rig, &[Draft { key: Some(key), ..Draft::of(JOB_BYTES) }]);
            require(result.is_err() == (has_limit && key == 2), Rule::WrongBacklog, &format!("{topic} has its limit"));
        }
        Check::Backlog.note_if(has_limit);
        commit(rig, "workers", log.name, 1);
        logs.push((log, u64::from(is_queue)));
    }
    rig.rest();
    for (log, start) in &mut logs {
        log.observe(rig);
        log.check_start(*start, *start, "a global policy of a queue");
    }
}

/// A consumer's group and a high watermark without a role hold the records, but not against an age limit.
fn holders(random: &mut Random) {
    let rig = &mut open(random);
    let policy = Policy::default().with_max_age(HOUR);
    rig.call(move |store| store.create_queue(NAME.0, 1, &policy, &["workers"]).map(drop));
    let mut log = Watched::new(NAME);
    write_segments(rig, &mut log, 4);
    rig.call(|store| store.consumer("late", NAME.0).map(drop));
    commit(rig, "workers", NAME, 3);
    Check::IdleMember.note();
    expect_start(rig, &mut log, 0, "a consumer that has not committed");
    commit(rig, "late", NAME, 1);
    expect_start(rig, &mut log, 1, "the commit of that consumer");
    let is_set = rig.call(|store| Ok(NAME.log(store)?.engine().set_high_watermark(Some(Offset(4))).wait().is_ok()));
    require(is_set, Rule::UnexpectedError, "a log takes a high watermark");
    commit(rig, "late", NAME, 3);
    expect_start(rig, &mut log, 1, "a high watermark without a role");
    rig.advance(HOUR);
    expect_start(rig, &mut log, 4, "an age limit on unconsumed records");
}

/// From half of the limit on, a commit starts a pass. If over an eighth is consumed, it deletes that before it returns.
fn prompt_release(random: &mut Random) {
    let rig = &mut Rig::draw(random);
    rig.set("retention.interval", "1h");
    rig.open();
    let mut log = fill(rig, 32, 34);
    commit(rig, "audit", NAME, 15);
    sleep(Duration::from_secs(3));
    let mut check = |start: u64, why: &str| {
        Check::Consumed.note();
        let found = rig.call(|store| Ok(NAME.log(store)?.offsets().start));
        log.view.start = found;
        log.check_start(start, start, why);
    };
    commit(rig, "workers", NAME, 5);
    check(5, "a commit of over an eighth");
    rig.call(|store| {
        let mut write = AtomicWrite::default();
        write.commit("workers", &NAME.log(store)?, 9);
        store.write(write)
    });
    check(9, "an atomic commit of over an eighth");
    commit(rig, "workers", NAME, 10);
    sleep(Duration::from_secs(3));
    check(10, "a small commit, seconds ago");
    rig.call(|store| store.unregister_consumer_group("workers", NAME.0));
    sleep(Duration::from_secs(3));
    check(15, "the removal of the slowest group, seconds ago");
}

/// Commits an offset and appends a record in one atomic write. Returns the kind of the refusal.
fn requeue(rig: &Rig, group: &'static str, offset: u64, bytes: usize) -> Option<ErrorKind> {
    Check::Admission.note();
    let result = rig.try_call(move |store| {
        let log = NAME.log(store)?;
        let mut batch = log.batch();
        batch.push(&Record::new(&value_of(1, bytes)))?;
        let mut write = AtomicWrite::default();
        write.append(&log, batch).commit(group, &log, offset);
        store.write(write)
    });
    result.err().map(|error| error.kind())
}

#[track_caller]
fn expect(found: Option<ErrorKind>, refusal: Option<ErrorKind>, what: &str) {
    require(found == refusal, Rule::WrongBacklog, &format!("{what} gets {refusal:?}: it gets {found:?}"));
}

/// A retry may be 4 KiB larger than its job. A group that is ahead of another can requeue up to twice the limit.
fn full_queue(random: &mut Random) {
    let rig = &mut open(random);
    fill(rig, 6, 6);
    let full = Some(ErrorKind::BacklogFull);
    let waited = rig.try_call(|store| NAME.log(store)?.wait_for_room(Duration::from_secs(1)));
    require(waited.is_err(), Rule::WrongBacklog, "a producer waits at a full queue");
    expect(requeue(rig, "workers", 0, 16), full, "a write that consumes nothing");
    expect(requeue(rig, "workers", 1, JOB_BYTES + 4_400), full, "a retry beyond the allowance");
    expect(requeue(rig, "workers", 1, JOB_BYTES + 3_800), None, "a retry within the allowance");
    expect(requeue(rig, "workers", 1, 16), full, "a write that repeats a commit");
    expect(requeue(rig, "workers", 3, 2 * JOB_BYTES + 4_400), full, "one record with the allowance of two");
    // The backlog is now seven and a half jobs.
    for offset in 2..7 {
        expect(requeue(rig, "workers", offset, JOB_BYTES), None, "a leading group below twice the limit");
    }
    expect(requeue(rig, "workers", 7, JOB_BYTES), full, "a leading group at twice the limit");
    expect(requeue(rig, "audit", 1, JOB_BYTES), None, "the slowest group");
}

/// A full disk admits only the slowest group's retries, down to a quarter of its threshold, and commits below that.
fn full_disk(random: &mut Random) {
    let rig = &mut Rig::new(1, random);
    rig.open();
    let mut log = fill(rig, 6, 1_000);
    commit(rig, "workers", NAME, 3);
    rig.leave_free(18);
    log.append(rig, &[Draft::of(16)]);
    rig.leave_free(random.pick(&[14, 6]));
    let full = Some(ErrorKind::Full);
    expect(log.try_append(rig, &[Draft::of(16)]).err().map(|error| error.kind()), full, "a producer");
    expect(requeue(rig, "workers", 4, JOB_BYTES), full, "a leading group");
    expect(requeue(rig, "audit", 1, 2 * JOB_BYTES), full, "a write that adds more than it consumes");
    expect(requeue(rig, "audit", 1, JOB_BYTES), None, "the slowest group");
    rig.leave_free(3);
    expect(requeue(rig, "audit", 2, JOB_BYTES), full, "a retry beyond the workers' share");
    commit(rig, "audit", NAME, 3);
    sleep(Duration::from_secs(3));
    let start = rig.call(|store| Ok(NAME.log(store)?.offsets().start));
    require(start == 3, Rule::LateDeletion, "a commit on a full disk starts a pass");
}

/// Damages the first batch of the consumer offsets, and has a repair drop it.
fn lose_offsets(store: &Store) -> Option<()> {
    let log = store.find(&Topic::new(OFFSETS_TOPIC).ok()?, Default::default()).ok()??;
    log.seal().wait().ok()?;
    let first = log.stats().wait().ok()?.segments.remove(0);
    let segment = SegmentId { log: log.id().clone(), seq: first.seq };
    let directory = store.config().root.join(directory_name(&segment).as_str());
    let path = directory.join(data_file_name(first.generation).as_str());
    let file = std::fs::File::options().write(true).open(path).ok()?;
    file.write_all_at(&[7; 128], 4_096).and_then(|()| file.sync_all()).ok()?;
    store.repair_segment(&segment, None, "operator").ok().map(drop)
}

/// After offsets were lost, a queue keeps its records until the operator deletes the group that stands in for them.
fn lost_offsets(random: &mut Random) {
    let rig = &mut Rig::new(1, random);
    rig.open();
    let mut log = fill(rig, 3, 1_000);
    commit(rig, "workers", NAME, 1);
    let is_lost = rig.call(|store| store.with(|engine, _| lose_offsets(engine).is_some()));
    require(is_lost, Rule::UnexpectedError, "the consumer offsets are repaired");
    rig.interrupt();
    for group in ["audit", "workers"] {
        commit(rig, group, NAME, 2);
    }
    Check::IdleMember.note();
    expect_start(rig, &mut log, 0, "lost offsets");
    rig.call(|store| store.delete_consumer_group("strandline:lost-offsets"));
    expect_start(rig, &mut log, 2, "the release after lost offsets");
}
