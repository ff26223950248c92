//! Retention as pins and limits change, and as free space falls.

use super::steps::{
    NAME, create, create_named, expect_start, open_with, pin, require, set_policy, unpin, write, write_segments,
};
use crate::kernel::sleep;
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::{MINUTE, Rig};
use crate::simulation::drills::watched::{Draft, Watched};
use crate::simulation::oracle::Rule;
use std::time::Duration;
use strandline_embed::{Policy, RetentionRules};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] =
    &[moving_pins, prompt_passes, short_of_space, trimmed_space, missing_timestamp, consumed_space];

/// A pin that moves or ends releases its records, and the engine's pins have a byte limit too.
fn moving_pins(random: &mut Random) {
    let rig = &mut open_with(random, |rig| rig.set("pin_bytes_max", 140_000));
    let mut log = create(rig, Policy::default());
    write_segments(rig, &mut log, 6);
    pin(rig, &log, 3, 1 << 30);
    pin(rig, &log, 1, 1 << 30);
    set_policy(rig, Policy::default().with_max_bytes(0));
    expect_start(rig, &mut log, 1, "a pin that has moved back");
    pin(rig, &log, 2, 1 << 30);
    expect_start(rig, &mut log, 2, "a pin that has moved on");
    unpin(rig, &log);
    expect_start(rig, &mut log, 6, "a pin that has ended");
    rig.is_steady = true;
    log.pin(rig, 6);
    for _ in 0..6 {
        let key = log.end() as u16;
        write(rig, &mut log, &[(key, 30_000)]);
    }
    Check::Pin.note();
    expect_start(rig, &mut log, 8, "the byte limit of the engine's pins");
}

/// A change of policy starts a pass, and a pass that reaches its caps starts the next.
fn prompt_passes(random: &mut Random) {
    let rig = &mut open_with(random, |rig| {
        rig.set("retention.interval", "1h");
        rig.set("retention.segments_per_log", 2);
    });
    let mut log = create(rig, Policy::default());
    write_segments(rig, &mut log, 7);
    set_policy(rig, Policy::default().with_max_bytes(0));
    sleep(Duration::from_secs(3));
    Check::PassCap.note();
    log.observe(rig);
    log.check_start(7, 7, "a new limit, seconds ago");
}

/// While space is short, a segment above the limit expires whole, even the active one, and nothing else does.
fn short_of_space(random: &mut Random) {
    let rig = &mut Rig::new(1, random);
    rig.open();
    let mut logs = ["sealed", "active", "within"].map(|topic| create_named(rig, topic, Policy::default()));
    write(rig, &mut logs[0], &[(0, 1_000); 12]);
    logs[1].append(rig, &[Draft::of(12_000)]);
    write(rig, &mut logs[2], &[(0, 1_000); 3]);
    logs[2].append(rig, &[Draft::of(1_000)]);
    rig.leave_free(random.pick(&[24, 12]));
    for log in &logs {
        let topic = log.name.0;
        rig.call(move |store| store.set_policy(topic, &Policy::default().with_max_bytes(8_000)));
    }
    rig.rest();
    for (log, start) in logs.iter_mut().zip([12, 1, 0]) {
        Check::SizeLimit.note();
        log.observe(rig);
        log.check_start(start, start, "a size limit while space is short");
    }
}

/// Whether the log's oldest segment is sealed, and whether it is smaller than its 16 records.
fn state_of(rig: &Rig, log: &mut Watched) -> (bool, bool) {
    log.observe(rig);
    log.check_whole(rig);
    log.view.segments.first().map_or((true, true), |oldest| (oldest.is_sealed, oldest.bytes < 16 * 3_000))
}

/// The less space is free, the smaller the trimmed share for which a segment is sealed and rewritten.
fn trimmed_space(random: &mut Random) {
    let rig = &mut Rig::new(1, random);
    rig.open();
    let mut logs = Vec::new();
    for (topic, start) in [("a", 11), ("b", 12), ("c", 14), ("d", 16)] {
        let mut log = create_named(rig, topic, Policy::default());
        for _ in 0..16 {
            log.append(rig, &[Draft::of(3_000)]);
        }
        let name = log.name;
        rig.call(move |store| name.log(store)?.trim(start));
        logs.push((log, start));
    }
    // The free space, and the trimmed records from which a segment is sealed and rewritten.
    for (free, sealed_from, rewritten_from) in [(40, 16, 16), (24, 12, 14), (12, 12, 12)] {
        rig.leave_free(free);
        rig.rest();
        for (log, start) in &mut logs {
            Check::TrimmedSpace.note();
            let is_right = state_of(rig, log) == (*start >= sealed_from, *start >= rewritten_from);
            require(is_right, Rule::WrongRoll, &format!("{:?} is right with {free} MiB free", log.view));
            log.check_start(*start, *start, "a trim");
        }
    }
}

/// Under Kafka's rules, a record without a timestamp counts from its store time, even among older ones.
fn missing_timestamp(random: &mut Random) {
    let rig = &mut open_with(random, |_| ());
    let mut log = create(rig, Policy::default());
    let old = Draft { backdated: HOUR * 5, ..Draft::of(400) };
    log.append(rig, &[old]);
    rig.call(|store| NAME.log(store)?.append("no timestamp"));
    log.records.push(log.records[0].clone());
    rig.advance(MINUTE * 30);
    log.append(rig, &[old]);
    log.seal(rig);
    set_policy(rig, Policy::default().with_max_age(HOUR).with_rules(RetentionRules::Kafka));
    rig.advance(MINUTE * 20);
    Check::KafkaRules.note();
    expect_start(rig, &mut log, 0, "a record without a timestamp");
    rig.advance(MINUTE * 8);
    expect_start(rig, &mut log, 3, "the store time of that record");
}

/// A queue's partly consumed segment is rewritten below half of the hard threshold, if over 16 KiB are consumed.
fn consumed_space(random: &mut Random) {
    let rig = &mut Rig::new(1, random);
    rig.open();
    let mut logs = Vec::new();
    for (topic, consumed) in [("a", 4), ("b", 7)] {
        let mut log = create_named(rig, topic, Policy::default().with_expires_consumed(true));
        for _ in 0..16 {
            log.append(rig, &[Draft::of(3_000)]);
        }
        let name = log.name;
        rig.call(move |store| store.commit("workers", &name.log(store)?, consumed));
        logs.push((log, consumed));
    }
    for free in [10, 7] {
        rig.leave_free(free);
        rig.rest();
        for (log, consumed) in &mut logs {
            Check::TrimmedSpace.note();
            let is_due = free < 8 && *consumed == 7;
            let is_right = state_of(rig, log) == (is_due, is_due);
            require(is_right, Rule::WrongRoll, &format!("{:?} is right with {free} MiB free", log.view));
            log.check_start(*consumed, *consumed, "a commit");
        }
    }
}
