//! Random histories of repeated compaction, with key maps of any size, transient corruption and crashes at any step.
//! Replaying the log must give the same table as without compaction.
//!
//! `STRANDLINE_SEED` runs a single history, as in `histories`.

use super::common::{DAY, NOW, bounds, kept};
use super::histories::seeds;
use super::keyed::{KeyedBatch, KeyedLog, TestRecord, active_segment, bytes_of};
use std::collections::BTreeMap;
use strandline::format::batch::BatchHeader;
use strandline::{Cleaned, Offset};
use strandline_sweeper::cleaning::{Ended, Outcome, Task, clean};
use strandline_sweeper::decide::*;
use strandline_sweeper::stopping::Stopping;
use strandline_testkit::Random;
use strandline_testkit::oracle::check_compaction;

/// Event counts, to check that the histories cover every case.
#[derive(Debug, Default)]
struct Counts {
    superseded: u64,
    tombstones: u64,
    merged: u64,
    full_maps: u64,
    damaged: u64,
    crashes: u64,
    changed: u64,
}

struct History {
    random: Random,
    log: KeyedLog,
    records: Vec<TestRecord>,
    cleaned: Cleaned,
    now_ms: u64,
    seq: u32,
    has_opaque: bool,
    counts: Counts,
}

type Checked = Result<(), String>;

impl History {
    fn run(seed: u64) -> Result<Counts, String> {
        let mut history = History {
            random: Random::new(seed),
            log: KeyedLog { segments: vec![active_segment(0, 0, NOW)], ..KeyedLog::default() },
            records: Vec::new(),
            cleaned: Cleaned::default(),
            now_ms: NOW,
            seq: 0,
            has_opaque: false,
            counts: Counts::default(),
        };
        for _ in 0..60 {
            history.step()?;
        }
        history.converges()?;
        Ok(history.counts)
    }

    fn step(&mut self) -> Checked {
        match self.random.below_u64(20) {
            0..=8 => self.append(),
            9..=11 => self.seal(),
            12 => self.now_ms += self.random.below_u64(2 * DAY),
            13 => self.damage(),
            14 if self.random.one_in(3) => self.log.expire(),
            _ => return self.pass_with_faults(),
        }
        Ok(())
    }

    fn append(&mut self) {
        let first = self.records.last().map_or(0, |record| record.offset + 1);
        let is_opaque = self.random.one_in(60);
        let records: Vec<TestRecord> = (0..1 + self.random.below_u64(4))
            .map(|number| TestRecord {
                offset: first + number,
                key: (!self.random.one_in(20)).then(|| self.random.below_u64(9) as u8),
                value: (!self.random.one_in(4)).then(|| self.random.below_u64(1_000) as u32),
            })
            .collect();
        let end = first + records.len() as u64;
        self.has_opaque |= is_opaque;
        self.records.extend(&records);
        let header = BatchHeader { first: Offset(first), end: Offset(end), ..BatchHeader::default() };
        let active = self.log.segments.last_mut().expect("an active segment");
        active.batches.push(KeyedBatch { header, records, is_opaque });
        (active.segment.end, active.segment.byte_size) = (Offset(end), bytes_of(&active.batches));
    }

    fn seal(&mut self) {
        self.seq += 1;
        let active = &mut self.log.segments.last_mut().expect("an active segment").segment;
        (active.state, active.sealed_at_ms) = (State::Sealed, Some(self.now_ms));
        let end = active.end.0;
        self.log.segments.push(active_segment(self.seq, end, self.now_ms));
    }

    /// Corrupts a segment, possibly before it is sealed, or repairs all segments.
    fn damage(&mut self) {
        let at = self.random.below((2 * self.log.segments.len()).max(1));
        let has_no_footer = self.random.one_in(3);
        match self.log.segments.get_mut(at) {
            Some(one) if one.segment.state == State::Sealed => {
                one.is_damaged = true;
                one.segment.state = if has_no_footer { State::Damaged } else { State::Sealed };
            }
            _ => self.log.restore(),
        }
    }

    fn pass_with_faults(&mut self) -> Checked {
        if self.random.one_in(3) {
            self.log.steps_left = Some(self.random.below_u64(8));
        }
        if self.random.one_in(8) {
            self.log.expires_in = Some(self.random.below_u64(6));
        }
        if self.random.one_in(4) {
            self.log.restored_in = Some(self.random.below_u64(8));
        }
        self.log.is_full = self.random.one_in(5);
        let mut now = Now::trusted(self.now_ms);
        if self.random.one_in(10) {
            let mut guard = ClockGuard::open(ClockReading { wall_ms: NOW, boot_ms: 0 }, None);
            now = guard.observe(ClockReading { wall_ms: NOW + 400 * DAY, boot_ms: 0 });
        }
        let map_bytes_max = self.random.pick(&[0, 100, 200, 10_000]);
        let outcome = self.pass(map_bytes_max, now)?;
        (self.log.steps_left, self.log.expires_in, self.log.restored_in) = (None, None, None);
        self.log.is_full = false;
        match outcome.ended {
            // The process may crash before it saves the checkpoint.
            Ended::Through(cleaned) if !self.random.one_in(5) => self.cleaned = cleaned,
            Ended::Through(_) | Ended::Stopped => self.counts.crashes += 1,
            Ended::Changed => self.counts.changed += 1,
            other => {
                let log = &self.log.segments;
                return Err(format!("it ended with {other:?}, {:?}\n{log:#?}", self.cleaned));
            }
        }
        Ok(())
    }

    fn pass(&mut self, map_bytes_max: u64, now: Now) -> Result<Outcome, String> {
        let segments = self.log.segments.iter().map(|one| one.segment.clone()).collect();
        let log = KeptLog { cleaned: self.cleaned, ..kept(segments, bounds(None, None)) };
        let reach = CleanablePrefix::of(&log, 0, &now);
        let task = Task {
            segments: reach.segments,
            before: self.cleaned,
            terms: Terms { now, delete_retention_ms: Some(DAY) },
            groups: GroupLimits { bytes_max: 900, segments_max: 8, lasts_at_most_ms: None },
            map_bytes_max,
            secret: (u128::from(self.random.below_u64(u64::MAX))).to_le_bytes(),
        };
        self.log.stopping = Stopping::default();
        let stopping = self.log.stopping.clone();
        let outcome = clean(&mut self.log, &task, &stopping);
        self.counts.superseded += outcome.tally.superseded;
        self.counts.tombstones += outcome.tally.tombstones;
        self.counts.merged += outcome.merged;
        self.counts.full_maps += u64::from(outcome.was_full);
        self.counts.damaged += outcome.damaged.len() as u64;
        self.check()?;
        Ok(outcome)
    }

    /// Checks the readable records against those appended.
    fn check(&self) -> Checked {
        let start = self.log.start;
        let appended: Vec<TestRecord> = self.records.iter().copied().filter(|record| record.offset >= start).collect();
        let found: Vec<TestRecord> = self.log.records().collect();
        check_compaction(&appended, &found).map_err(|error| format!("{error:?}\n{:#?}", self.log.segments))
    }

    /// Checks that an idle log converges to one record per key and no tombstones.
    fn converges(&mut self) -> Checked {
        self.log.restore();
        self.seal();
        let end = self.log.segments.last().expect("an active segment").segment.base;
        // First with a map that fits one key, then with one that fits all.
        for map_bytes_max in [0, 10_000] {
            let mut passes = 0;
            while self.cleaned.to < end || self.cleaned.map_from < end || map_bytes_max == 0 && passes == 0 {
                self.pass_without_faults(map_bytes_max)?;
                passes += 1;
                if self.has_opaque && self.cleaned.to == end {
                    break;
                }
                if passes > 3 * self.records.len() {
                    return Err(format!("compaction does not converge: {:?} of {end}", self.cleaned));
                }
            }
        }
        for _ in 0..3 {
            self.now_ms += 2 * DAY;
            self.pass_without_faults(10_000)?;
        }
        let (segments, cleaned) = (self.log.segments.clone(), self.cleaned);
        self.pass_without_faults(10_000)?;
        if segments != self.log.segments || cleaned != self.cleaned {
            return Err(format!("a pass changed what was compacted: {cleaned:?}, {:?}", self.cleaned));
        }
        let mut times = BTreeMap::<u8, u64>::new();
        self.log.records().filter_map(|record| record.key).for_each(|key| *times.entry(key).or_default() += 1);
        let has_tombstones = self.log.records().any(|record| record.key.is_some() && record.value.is_none());
        let has_pending_tombstones = self.cleaned.tombstones_ms != 0;
        if !self.has_opaque && (has_tombstones || has_pending_tombstones || times.values().any(|times| *times > 1)) {
            return Err(format!("too much is left: {:#?}", self.log.segments));
        }
        Ok(())
    }

    fn pass_without_faults(&mut self, map_bytes_max: u64) -> Checked {
        match self.pass(map_bytes_max, Now::trusted(self.now_ms))?.ended {
            Ended::Through(cleaned) => {
                self.cleaned = cleaned;
                Ok(())
            }
            other => Err(format!("a pass without faults ended with {other:?}")),
        }
    }
}

fn run(count: u64) {
    let (mut all, seeds) = (Counts::default(), seeds(count));
    for seed in seeds.clone() {
        let counts = History::run(seed).unwrap_or_else(|broken| panic!("STRANDLINE_SEED={seed}: {broken}"));
        all.superseded += counts.superseded;
        all.tombstones += counts.tombstones;
        all.merged += counts.merged;
        all.full_maps += counts.full_maps;
        all.damaged += counts.damaged;
        all.crashes += counts.crashes;
        all.changed += counts.changed;
    }
    eprintln!("seeds {seeds:?}: {all:?}");
    if seeds.end - seeds.start > 100 {
        let counts = [all.superseded, all.tombstones, all.merged, all.full_maps, all.damaged, all.crashes, all.changed];
        assert!(counts.iter().all(|count| *count > 0), "something never happened: {all:?}");
    }
}

#[test]
fn cp_06_compaction_preserves_the_replayed_table_and_converges() {
    run(if strandline_testkit::is_whole() { 4_000 } else { 800 });
}

/// `cargo test --release -p strandline-sweeper --test sweeper -- --ignored campaign_of_compacted_histories`.
#[test]
#[ignore = "a campaign of a million histories: minutes in release"]
fn campaign_of_compacted_histories() {
    run(1_000_000);
}
