//! Compaction with its lags, its dirty ratio, pins and the retention of tombstones.

use super::rig::{DAY, MINUTE, Rig};
use super::watched::{Draft, Name, View, Watched};
use crate::kernel::{now, set_clock_ahead};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline::Offset;
use strandline_embed::{Bound, Cleanup, Policy};
use strandline_sweeper::decide::Pin;
use strandline_testkit::Random;

const NAME: Name = Name("keyed", 0);

#[derive(Debug)]
struct Rules {
    min_lag: Duration,
    max_lag: Option<Duration>,
    tombstone_retention: Option<Duration>,
    /// In thousandths.
    dirty_ratio: u64,
    pinned_from: Option<u64>,
    is_dry_run: bool,
}

struct Model {
    log: Watched,
    rules: Rules,
    /// The offsets that the last read found, and those that were appended since.
    present: BTreeSet<u64>,
    /// For each tombstone, a time at which its retention had not begun, and one at which it had.
    not_begun: BTreeMap<u64, Duration>,
    begun: BTreeMap<u64, Duration>,
}

impl Model {
    fn key(&self, offset: u64) -> Option<u16> {
        self.log.records[offset as usize].draft.key
    }

    fn is_tombstone(&self, offset: u64) -> bool {
        self.log.records[offset as usize].draft.bytes == 0
    }

    /// The end of what compaction may have reached by now.
    fn furthest_reach(&self) -> u64 {
        let is_old = |sealed: &std::ops::Range<Duration>| now() >= sealed.start + self.rules.min_lag;
        let old = self.log.records.iter().take_while(|record| record.sealed.as_ref().is_some_and(is_old));
        (old.count() as u64).min(self.rules.pinned_from.unwrap_or(u64::MAX))
    }

    /// The end of what compaction had to reach at this time, if the log was due then.
    fn required_reach(&self, view: &View, at: Duration) -> Option<u64> {
        let mut end = 0;
        let mut total = 0;
        let mut dirty = 0;
        for segment in view.segments.iter().take_while(|segment| segment.is_sealed) {
            let is_young = at <= self.log.sealed(segment)?.end + self.rules.min_lag;
            if is_young || self.rules.pinned_from.is_some_and(|from| from < segment.offsets.end) {
                break;
            }
            end = segment.offsets.end;
            total += segment.bytes;
            dirty += if end > view.compacted_to { segment.bytes } else { 0 };
        }
        let oldest_dirty = self.log.records.get(view.compacted_to as usize)?.at;
        let is_late = self.rules.max_lag.is_some_and(|lag| at > oldest_dirty + lag + MINUTE);
        (dirty > 0 && (is_late || dirty * 1_000 >= total * self.rules.dirty_ratio)).then_some(end)
    }

    /// Whether anything but the dirty ratio can start a pass, or all sealed segments together reach that.
    fn may_be_due(&self, view: &View) -> bool {
        let sealed = || view.segments.iter().filter(|segment| segment.is_sealed);
        let total: u64 = sealed().map(|segment| segment.bytes).sum();
        let dirty = sealed().filter(|segment| segment.offsets.end > view.compacted_to);
        let has_tombstones = self.present.iter().any(|offset| self.is_tombstone(*offset));
        self.rules.max_lag.is_some()
            || (has_tombstones && self.rules.tombstone_retention.is_some())
            || dirty.map(|segment| segment.bytes).sum::<u64>() * 1_000 >= total * self.rules.dirty_ratio
    }

    fn is_superseded(&self, offset: u64, reach: u64) -> bool {
        self.key(offset).is_some() && (offset + 1..reach).any(|later| self.key(later) == self.key(offset))
    }

    fn has_older(&self, offset: u64) -> bool {
        self.present.range(..offset).any(|older| self.key(*older) == self.key(offset))
    }

    fn fail(&self, rule: Rule, offset: u64, what: &str) -> ! {
        let record = &self.log.records[offset as usize];
        rule.fail(format!("offset {offset} {what}: {record:?} at {:?}, under {:?}", now(), self.rules))
    }

    /// Checks that every record that has gone was allowed to.
    fn check_removed(&mut self, rig: &Rig) {
        let started = now();
        self.log.observe(rig);
        let before = std::mem::replace(&mut self.present, self.log.read(rig));
        self.log.observe(rig);
        let reach = if self.rules.is_dry_run { 0 } else { self.furthest_reach() };
        if let Some(offset) = self.present.difference(&before).next() {
            self.fail(Rule::ForeignRecord, *offset, "is back");
        }
        for offset in before {
            let is_present = self.present.contains(&offset);
            if self.is_superseded(offset, reach) {
                continue;
            }
            let is_held =
                self.is_superseded(offset, self.log.view.segments.last().map_or(0, |last| last.offsets.start));
            if self.rules.is_dry_run { Check::DryRun } else { Check::CompactionLag }.note_if(is_held);
            if !self.is_tombstone(offset) {
                if !is_present {
                    self.fail(Rule::EarlyDeletion, offset, "is compacted away");
                }
                continue;
            }
            if offset >= reach || self.has_older(offset) {
                self.not_begun.insert(offset, started);
            }
            let since = self.not_begun.get(&offset).copied().unwrap_or(self.log.records[offset as usize].at);
            let must_stay = self.rules.tombstone_retention.is_none_or(|retention| now() <= since + retention);
            Check::Tombstone.note_if(must_stay && offset < self.log.view.compacted_to);
            if must_stay && !is_present {
                self.fail(Rule::EarlyDeletion, offset, "is a tombstone that was dropped early");
            }
        }
    }

    /// Lets the passes run, and checks that they have done what was due.
    fn rest_and_check(&mut self, rig: &mut Rig) {
        self.check_removed(rig);
        let since = now();
        let view = self.log.view.clone();
        let mut reach = self.required_reach(&view, since).unwrap_or(0).max(view.compacted_to);
        let may_be_due = self.may_be_due(&view);
        let before = self.present.clone();
        let restarts = rig.restarts;
        rig.rest();
        // What an interrupted pass has removed can leave the log below its ratio.
        if rig.restarts > restarts && self.rules.dirty_ratio > 10 {
            reach = view.compacted_to;
        }
        self.check_removed(rig);
        self.log.check_files(rig);
        if self.rules.is_dry_run {
            return;
        }
        Check::Superseded.note_if(reach > 0 && self.present.len() < self.log.records.len());
        if let Some(offset) = before.difference(&self.present).next().filter(|_| !may_be_due) {
            self.fail(Rule::EarlyDeletion, *offset, "is compacted below the dirty ratio");
        }
        for offset in self.present.clone() {
            if self.is_superseded(offset, reach) {
                self.fail(Rule::LateDeletion, offset, "is not compacted");
            }
            if self.is_tombstone(offset) && offset < self.log.view.compacted_to {
                let begun = *self.begun.entry(offset).or_insert(now());
                if self.rules.tombstone_retention.is_some_and(|retention| since > begun + retention) {
                    self.fail(Rule::LateDeletion, offset, "is a tombstone past its retention");
                }
            }
        }
        let active = view.segments.last().filter(|segment| !segment.is_sealed);
        if let Some((active, lag)) = active.zip(self.rules.max_lag)
            && since > self.log.records[active.offsets.start as usize].at + lag + MINUTE
            && self.log.sealed(active).is_none()
        {
            self.fail(Rule::WrongRoll, active.offsets.start, "is not sealed within the maximum lag");
        }
    }

    fn append(&mut self, rig: &Rig, keys: usize, random: &mut Random) {
        for _ in 0..random.pick(&[1, 2, 6]) {
            let count = random.pick(&[1, 1, 3, keys / 2]);
            let draft = |_| Draft { key: Some(random.below(keys) as u16), ..Draft::of(random.pick(&[0, 16, 200])) };
            self.append_batch(rig, &Vec::from_iter((0..count).map(draft)));
        }
    }

    fn append_batch(&mut self, rig: &Rig, drafts: &[Draft]) {
        self.present.extend(self.log.end()..self.log.end() + drafts.len() as u64);
        self.log.append(rig, drafts);
    }
}

fn draw_rules(random: &mut Random) -> Rules {
    let min_lag = MINUTE * random.pick(&[0, 0, 40, 150]);
    Rules {
        min_lag,
        max_lag: random.one_in(3).then(|| min_lag + MINUTE * random.pick(&[30, 120])),
        tombstone_retention: random.pick(&[None, Some(MINUTE * 20), Some(MINUTE * 100), Some(HOUR * 5)]),
        dirty_ratio: random.pick(&[10, 10, 500, 900]),
        pinned_from: None,
        is_dry_run: random.one_in(16),
    }
}

/// Its limits on age and size must have no effect.
fn policy_of(rules: &Rules, random: &mut Random) -> Policy {
    let bound = |time: Option<Duration>| time.map_or(Bound::Off, |time| Bound::Is(time.as_millis() as u64));
    Policy {
        cleanup: Some(Cleanup::Compact),
        min_compaction_lag_ms: bound(Some(rules.min_lag)),
        max_compaction_lag_ms: bound(rules.max_lag),
        delete_retention_ms: bound(rules.tombstone_retention),
        min_cleanable_dirty_ratio: Bound::Is(rules.dirty_ratio),
        max_age_ms: bound(random.one_in(2).then_some(HOUR)),
        max_bytes: random.pick(&[Bound::Inherit, Bound::Is(100)]),
        ..Policy::default()
    }
}

fn pin(rig: &mut Rig, model: &mut Model, random: &mut Random) {
    let from = model.log.end() + random.below_u64(10);
    let id = model.log.id(rig);
    model.rules.pinned_from = Some(from);
    if rig.is_steady && from == model.log.end() {
        model.log.pin(rig, from);
        return;
    }
    let pin = Pin { holder: "export".to_owned(), from: Offset(from), bytes_max: 1 << 30 };
    rig.pins.push((id.clone(), pin.clone()));
    rig.call(move |store| store.with_drive_of(NAME.0, NAME.1, |_, sweeper| sweeper.pins().hold(&id, pin)));
}

pub(crate) fn run(random: &mut Random) {
    let mut rig = Rig::draw(random);
    let mut rules = draw_rules(random);
    let keys = random.pick(&[4, 4, 10, 60]);
    if keys == 60 {
        // The map then holds a fraction of the keys.
        rig.set("compaction.map_bytes", 512);
        rules.dirty_ratio = 10;
    }
    rig.set("compaction.dry_run", rules.is_dry_run);
    rig.open();
    let policy = policy_of(&rules, random);
    rig.call(|store| store.create_topic(NAME.0, 1, &Policy::default()).map(drop));
    let log = Watched::new(NAME);
    let mut model = Model { log, rules, present: BTreeSet::new(), not_begun: BTreeMap::new(), begun: BTreeMap::new() };
    // Stored records without a key stay, and new ones are refused.
    model.append_batch(&rig, &[Draft::of(16); 2][..1 + random.below(2)]);
    rig.call(move |store| store.force_policy(NAME.0, &policy));
    if model.log.try_append(&rig, &[Draft::of(16)]).is_ok() {
        Rule::ForeignRecord.fail("a compacted topic takes a record without a key");
    }
    for _ in 0..6 {
        for _ in 0..random.pick(&[0, 1, 1, 3]) {
            model.append(&rig, keys, random);
            if !random.one_in(4) {
                model.log.seal(&rig);
            }
        }
        if model.rules.pinned_from.is_none() && random.one_in(12) {
            pin(&mut rig, &mut model, random);
        }
        model.rest_and_check(&mut rig);
        rig.advance(MINUTE * random.pick(&[1, 15, 60, 170]));
    }
    model.rest_and_check(&mut rig);
    if random.one_in(2) {
        // Whatever starts a pass, a wrong clock ends neither a lag nor a tombstone's retention.
        rig.is_steady = true;
        set_clock_ahead(DAY * 30);
        model.append(&rig, keys, random);
        model.log.seal(&rig);
        rig.rest();
        Check::ClockJump.note_if(model.present.iter().any(|offset| model.is_tombstone(*offset)));
        model.check_removed(&rig);
        set_clock_ahead(Duration::ZERO);
    } else if model.rules.pinned_from.is_none() {
        let both = |policy: Policy| policy.with_cleanup(Cleanup::CompactDelete).with_max_age(HOUR);
        model.log.seal(&rig);
        rig.call(move |store| store.update_policy(NAME.0, both));
        rig.advance(HOUR * 2);
        rig.rest();
        model.log.observe(&rig);
        model.log.check_start(model.log.end(), model.log.end(), "compact,delete");
    }
    rig.close();
}
