//! Each policy field at each level: the topic's policy, the global policy and the settings.

use super::evictions::policy_of;
use super::steps::{
    check_evicted, check_offsets, create_named, open, open_with, require, set_global, write, write_segments,
};
use crate::kernel::now;
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::{DAY, MINUTE, Rig};
use crate::simulation::drills::tiering;
use crate::simulation::drills::watched::{Draft, Watched};
use crate::simulation::oracle::Rule;
use std::time::Duration;
use strandline::{PolicyChange, Topic};
use strandline_embed::{Bound, Cleanup, Policy, RetentionRules};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[
    minimum_lag,
    maximum_lag,
    tombstone_retention,
    roll_age,
    age_limit,
    size_limit,
    dirty_ratio,
    cleanup,
    rules,
    |random| tiering_fields(false, random),
    |random| tiering_fields(true, random),
    queue_fields,
];
const TOPICS: [&str; 9] = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
const RECORD: Draft = Draft { key: Some(0), bytes: 200, backdated: Duration::ZERO };

fn compacted() -> Policy {
    Policy::default().with_cleanup(Cleanup::Compact)
}

/// A topic whose policy sets only a field that has no effect here.
fn create_bound(rig: &Rig, topic: &'static str) -> Watched {
    create_named(rig, topic, Policy::default().with_local_max_age(DAY))
}

fn create_unbound(rig: &Rig) -> Watched {
    let log = create_bound(rig, "unbound");
    rig.change_policy(PolicyChange::Unbind { topic: Topic::new("unbound").expect("a name") });
    log
}

fn delete(rig: &Rig, log: &Watched) {
    let topic = log.name.0;
    rig.call(move |store| store.delete_topic(topic));
}

/// A field that is a time.
struct Timer {
    with: fn(Policy, Duration) -> Policy,
    without: fn(Policy) -> Policy,
    /// When the records are deleted if the field is off, in minutes.
    due_if_off: u32,
    fill: fn(&Rig, &mut Watched),
    /// The offsets that are left before and after that time.
    offsets: [&'static [u64]; 2],
}

impl Timer {
    /// On a node whose default is an hour, checks topics that inherit it, shorten it, extend it and turn it off.
    fn check(&self, rig: &mut Rig) {
        let mut logs = [
            (create_unbound(rig), 60),
            (create_bound(rig, "bound"), 60),
            (create_named(rig, "shorter", (self.with)(Policy::default(), MINUTE * 30)), 30),
            (create_named(rig, "longer", (self.with)(Policy::default(), MINUTE * 90)), 90),
            (create_named(rig, "off", (self.without)(Policy::default())), self.due_if_off),
        ];
        let started = now();
        for (log, _) in &mut logs {
            (self.fill)(rig, log);
        }
        for minutes in [5, 28, 36, 58, 66, 88, 96] {
            rig.advance((started + MINUTE * (minutes - 4)).saturating_sub(now()));
            rig.rest();
            for (log, due) in &mut logs {
                let why = format!("after {minutes} of {due} minutes in {:?}", log.name);
                check_offsets(rig, log, self.offsets[usize::from(minutes > *due)], &why);
            }
        }
    }
}

fn fill_sealed(rig: &Rig, log: &mut Watched) {
    write(rig, log, &[(0, 200), (0, 200)]);
}

fn fill_active(rig: &Rig, log: &mut Watched) {
    log.append(rig, &[RECORD; 2]);
}

fn minimum_lag(random: &mut Random) {
    let rig = &mut open(random);
    set_global(rig, &compacted().with_min_compaction_lag(HOUR));
    Check::CompactionLag.note();
    let timer = Timer {
        with: Policy::with_min_compaction_lag,
        without: Policy::without_min_compaction_lag,
        due_if_off: 0,
        fill: fill_sealed,
        offsets: [&[0, 1], &[1]],
    };
    timer.check(rig);
}

/// The maximum lag also seals the active segment.
fn maximum_lag(random: &mut Random) {
    let rig = &mut open_with(random, |rig| rig.is_steady = true);
    set_global(rig, &Policy { min_cleanable_dirty_ratio: Bound::Off, ..compacted() }.with_max_compaction_lag(HOUR));
    Check::Superseded.note();
    let timer = Timer {
        with: Policy::with_max_compaction_lag,
        without: Policy::without_max_compaction_lag,
        due_if_off: u32::MAX,
        fill: if random.one_in(2) { fill_sealed } else { fill_active },
        offsets: [&[0, 1], &[1]],
    };
    timer.check(rig);
}

fn tombstone_retention(random: &mut Random) {
    let rig = &mut open(random);
    set_global(rig, &compacted().with_delete_retention(HOUR));
    Check::Tombstone.note();
    let timer = Timer {
        with: Policy::with_delete_retention,
        without: Policy::without_delete_retention,
        due_if_off: u32::MAX,
        fill: |rig, log| write(rig, log, &[(0, 200), (0, 0), (1, 200)]),
        offsets: [&[1, 2], &[2]],
    };
    timer.check(rig);
}

/// Compaction shows when the segment is sealed.
fn roll_age(random: &mut Random) {
    let is_global = random.one_in(2);
    let rig = &mut open_with(random, |rig| {
        rig.is_steady = true;
        rig.set("segment_max_age", if is_global { "10m" } else { "1h" });
    });
    set_global(rig, &if is_global { compacted().with_segment_max_age(HOUR) } else { compacted() });
    let timer = Timer {
        with: Policy::with_segment_max_age,
        without: Policy::without_segment_max_age,
        due_if_off: u32::MAX,
        fill: fill_active,
        offsets: [&[0, 1], &[1]],
    };
    timer.check(rig);
}

fn age_limit(random: &mut Random) {
    let is_global = random.one_in(2);
    let rig = &mut open_with(random, |rig| rig.set("retention.max_age_ms", if is_global { "10m" } else { "1h" }));
    if is_global {
        set_global(rig, &Policy::default().with_max_age(HOUR));
    }
    Check::AgeLimit.note();
    let timer = Timer {
        with: Policy::with_max_age,
        without: Policy::without_max_age,
        due_if_off: u32::MAX,
        fill: fill_sealed,
        offsets: [&[0, 1], &[]],
    };
    timer.check(rig);
}

/// A size limit from any level also halves the segments.
fn size_limit(random: &mut Random) {
    const LIMIT: u64 = 64 << 10;
    let setting = random.one_in(2);
    let rig = &mut open_with(random, |rig| rig.set("retention.max_bytes", if setting { "64KiB" } else { "off" }));
    let policy_of = |is_on| match is_on {
        Some(true) => Policy::default().with_max_bytes(LIMIT),
        Some(false) => Policy::default().without_max_bytes(),
        None => Policy::default(),
    };
    for global in [None, Some(!setting)] {
        set_global(rig, &policy_of(global));
        let mut logs = Vec::new();
        for (topic, own) in TOPICS.into_iter().zip([None, Some(false), Some(true)]) {
            let mut log = create_named(rig, topic, policy_of(own));
            let is_limited = own.or(global).unwrap_or(setting);
            for _ in 0..7 {
                log.append(rig, &[Draft::of(7_000)]);
            }
            log.observe(rig);
            require(!is_limited || log.view.segments.len() > 1, Rule::WrongRoll, "it rolls by half of the limit");
            write(rig, &mut log, &[(0, 7_000); 4]);
            logs.push((log, is_limited));
        }
        rig.rest();
        for (log, is_limited) in &mut logs {
            log.observe(rig);
            log.check_start(u64::from(*is_limited), if *is_limited { 7 } else { 0 }, ("size limits", setting, global));
            delete(rig, log);
        }
    }
}

/// Without any policy, the dirty ratio is a half.
fn dirty_ratio(random: &mut Random) {
    let rig = &mut open(random);
    for global in [Bound::Inherit, Bound::Is(10), Bound::Is(950)] {
        set_global(rig, &Policy { min_cleanable_dirty_ratio: global, ..compacted() });
        let cases =
            [(Bound::Inherit, 6_000), (Bound::Inherit, 20_000), (Bound::Is(10), 6_000), (Bound::Is(950), 20_000)];
        let mut logs = Vec::new();
        for (topic, (own, bytes)) in TOPICS.into_iter().zip(cases) {
            let mut log = create_named(rig, topic, Policy { min_cleanable_dirty_ratio: own, ..Policy::default() });
            write(rig, &mut log, &[(0, 200), (1, 12_000)]);
            let is_due = match if own == Bound::Inherit { global } else { own } {
                Bound::Is(ratio) => ratio == 10,
                Bound::Inherit | Bound::Off => bytes > 12_000,
            };
            logs.push((log, bytes, is_due));
        }
        rig.rest();
        for (log, bytes, _) in &mut logs {
            write(rig, log, &[(0, *bytes)]);
        }
        rig.rest();
        for (log, _, is_due) in &mut logs {
            Check::Superseded.note_if(*is_due);
            let why = format!("in {:?} under the global ratio {global:?}", log.name);
            check_offsets(rig, log, &[0, 1, 2][usize::from(*is_due)..], &why);
            delete(rig, log);
        }
    }
}

fn cleanup(random: &mut Random) {
    let rig = &mut open(random);
    let values = [None, Some(Cleanup::Delete), Some(Cleanup::Compact), Some(Cleanup::CompactDelete)];
    for global in &values[1..] {
        set_global(rig, &Policy { cleanup: *global, ..Policy::default() }.with_max_age(HOUR));
        let mut logs = vec![(create_unbound(rig), *global)];
        for (topic, own) in TOPICS.into_iter().zip(values) {
            let policy = Policy { cleanup: own, ..Policy::default() }.with_delete_retention(DAY);
            logs.push((create_named(rig, topic, policy), own.or(*global)));
        }
        for (log, _) in &mut logs {
            fill_sealed(rig, log);
        }
        for is_old in [false, true] {
            rig.advance(HOUR * u32::from(is_old));
            rig.rest();
            for (log, cleanup) in &mut logs {
                let is_expired = is_old && *cleanup != Some(Cleanup::Compact);
                let first = if is_expired { 2 } else { usize::from(*cleanup != Some(Cleanup::Delete)) };
                check_offsets(rig, log, &[0, 1][first..], &format!("in {:?} under the global {global:?}", log.name));
            }
        }
        for (log, _) in &logs {
            delete(rig, log);
        }
    }
}

/// Both retention and compaction follow the inherited rules.
fn rules(random: &mut Random) {
    let setting = random.pick(&[RetentionRules::Strandline, RetentionRules::Kafka]);
    let rig = &mut open_with(random, |rig| rig.set("retention.rules", setting.name()));
    let values = [None, Some(RetentionRules::Strandline), Some(RetentionRules::Kafka)];
    let with = |policy: Policy, rules| match rules {
        Some(rules) => policy.with_rules(rules),
        None => policy,
    };
    for global in values {
        set_global(rig, &with(Policy::default(), global));
        let mut logs = Vec::new();
        for own in values {
            let is_kafka = own.or(global).unwrap_or(setting) == RetentionRules::Kafka;
            for (policy, first) in
                [(Policy::default().with_max_age(HOUR), 2), (compacted().with_min_compaction_lag(HOUR), 1)]
            {
                let mut log = create_named(rig, TOPICS[logs.len()], with(policy, own));
                log.append(rig, &[Draft { backdated: HOUR * 2, ..RECORD }; 2]);
                log.seal(rig);
                logs.push((log, if is_kafka { first } else { 0 }));
            }
        }
        rig.rest();
        for (log, first) in &mut logs {
            Check::KafkaRules.note_if(*first > 0);
            check_offsets(rig, log, &[0, 1][*first..], &format!("in {:?} under {global:?} and {setting:?}", log.name));
            delete(rig, log);
        }
    }
}

/// For each topic, one of the three fields decides whether its segment is evicted.
fn tiering_fields(setting: bool, random: &mut Random) {
    let (mut rig, _) = tiering::open(random, |rig| {
        rig.set("remote.enabled", setting);
        rig.set("remote.local_max_bytes", if setting { "0" } else { "off" });
        rig.set("remote.local_max_age_ms", if setting { "20m" } else { "off" });
    });
    let on = Some(true);
    let off = Some(false);
    for global in [None, Some(!setting)] {
        set_global(&rig, &policy_of([global; 3]));
        let mut logs = Vec::new();
        for own in [None, off, on] {
            for layer in [[own, on, off], [on, own, off], [on, off, own]] {
                let mut log = create_named(&rig, TOPICS[logs.len()], policy_of(layer));
                write_segments(&rig, &mut log, 1);
                logs.push((log, own.or(global).unwrap_or(setting)));
            }
        }
        rig.advance(MINUTE * 20);
        rig.rest();
        for (log, is_due) in &mut logs {
            Check::Eviction.note_if(*is_due);
            check_evicted(&rig, log, usize::from(*is_due), &format!("under {global:?} and the setting {setting}"));
            delete(&rig, log);
        }
    }
}

/// The global policy makes an unbound topic a queue, and its changes apply at once.
fn queue_fields(random: &mut Random) {
    let rig = &mut open(random);
    let mut log = create_unbound(rig);
    let name = log.name;
    let job = [Draft::of(8_000)];
    log.append(rig, &job);
    log.append(rig, &job);
    rig.call(move |store| store.commit("workers", &name.log(store)?, 1));
    set_global(rig, &Policy::default().with_backlog_max_bytes(16_000));
    Check::Backlog.note();
    require(log.try_append(rig, &job).is_err(), Rule::WrongBacklog, "a new global limit applies");
    rig.rest();
    check_offsets(rig, &mut log, &[0, 1], "under a backlog limit alone");
    set_global(rig, &Policy::default().with_expires_consumed(true));
    log.append(rig, &job);
    rig.rest();
    check_offsets(rig, &mut log, &[1, 2], "in a queue by the global policy");
}
