//! Examples and properties of where a log's plan moves its start.

use super::deletion_policy::DeletionPolicy;
use super::kept_log::{Consumed, KeptLog, empty_info};
use super::log_plan::LogPlan;
use super::roll::RollReason;
use super::trimmed::{History, Rewrite};
use super::{Cleanup, Findings, Global, HeldBy, Now, Pin, Policies, effective};
use proptest::prelude::*;
use strandline::id::{Generation, Seq};
use strandline::policy::RetentionRules;
use strandline::{Bounds, LogInfo, Offset, SegmentInfo, SegmentState, Stage};

const MIB: u64 = 1 << 20;
const NOW_MS: u64 = 1_700_000_000_000;
const AGE_MS: u64 = 1_000;

/// A log without limits, with segments of ten records and these sizes. The last is active, and all are `AGE_MS` old.
fn log(sizes: &[u64]) -> KeptLog {
    let mut segments = Vec::new();
    for (index, bytes) in (0..).zip(sizes) {
        let is_active = index as usize + 1 == sizes.len();
        segments.push(SegmentInfo {
            seq: Seq::new(index).expect("a small number"),
            generation: Generation::default(),
            state: if is_active { SegmentState::Active } else { SegmentState::Sealed },
            base: Offset(10 * u64::from(index)),
            end: Offset(10 * u64::from(index + 1)),
            byte_size: *bytes,
            file_bytes: *bytes,
            opened_at_ms: NOW_MS - AGE_MS,
            sealed_at_ms: Some(NOW_MS - AGE_MS),
        });
    }
    let end = Offset(10 * sizes.len() as u64);
    let info = LogInfo { bounds: Bounds { start: Offset(0), end, written_end: end }, segments, ..empty_info("t") };
    let mut kept = KeptLog::new(info, effective(None, &Policies::new(), &Global::default(), None));
    kept.effective.max_age_ms.value = None;
    kept.effective.max_bytes.value = None;
    KeptLog { follows_max_bytes: true, ..kept }
}

impl KeptLog {
    fn limited(mut self, max_bytes: u64) -> KeptLog {
        self.effective.max_bytes.value = Some(max_bytes);
        self
    }

    fn consumed_to(self, end: u64) -> KeptLog {
        KeptLog { consumed: Some(Consumed { end: Offset(end), ..Consumed::default() }), ..self }
    }

    fn cut_at(self, cut: u64) -> KeptLog {
        KeptLog { cut: Some(Offset(cut)), ..self }
    }

    fn pinned_from(mut self, from: u64) -> KeptLog {
        self.pins.push(Pin { holder: "pin".to_owned(), from: Offset(from), bytes_max: u64::MAX });
        self
    }

    fn planned(&self) -> LogPlan {
        self.plan(&Now::trusted(NOW_MS), &History::default(), &mut Findings::default())
    }

    /// The number of whole segments that expire, and the log's start afterwards.
    fn outcome(&self) -> (usize, u64) {
        let plan = self.planned();
        (plan.expire.len(), plan.deletions().last().map_or(0, |last| last.offsets.end.0))
    }
}

#[test]
fn consumption_deletes_up_to_the_lower_of_the_commit_and_the_pins() {
    for (consumed, pin, outcome) in [
        (0, 99, (0, 0)),
        (9, 99, (0, 9)),
        (10, 99, (1, 10)),
        (19, 99, (1, 19)),
        (25, 99, (2, 25)),
        (35, 99, (2, 30)),
        (25, 15, (1, 15)),
        (25, 20, (2, 20)),
        (25, 0, (0, 0)),
    ] {
        assert_eq!(log(&[MIB; 3]).consumed_to(consumed).pinned_from(pin).outcome(), outcome, "{consumed}, {pin}");
    }
}

#[test]
fn a_pin_holds_exactly_as_many_bytes_as_it_may() {
    for (bytes_max, expiring) in [(2 * MIB, 0), (2 * MIB - 1, 1)] {
        let mut input = log(&[MIB; 3]).limited(0).pinned_from(0);
        input.pins[0].bytes_max = bytes_max;
        assert_eq!(input.outcome().0, expiring);
        let mut findings = Findings::default();
        input.plan(&Now::trusted(NOW_MS), &History::default(), &mut findings);
        let first = &findings.held[0];
        assert_eq!(first.segment.seq, input.segments[expiring].seq);
        assert!(matches!(first.by, HeldBy::Pin { .. }), "{first}");
    }
}

#[test]
fn a_full_disk_rewrites_only_the_oldest_sealed_segment_and_nothing_that_is_pinned() {
    let rewritten = |consumed, pinned: Option<u64>| {
        let mut input = KeptLog { stage: Stage::Hard, ..log(&[MIB; 3]).consumed_to(consumed) };
        input.info.pinned = pinned.map(Offset);
        match input.planned().rewrite {
            Some(Rewrite::Space { seq, start, .. }) => Some((seq.get(), start.0)),
            _ => None,
        }
    };
    assert_eq!(rewritten(19, None), Some((1, 19)));
    assert_eq!(rewritten(19, Some(19)), Some((1, 19)));
    assert_eq!([rewritten(19, Some(18)), rewritten(10, None), rewritten(29, None)], [None; 3]);
}

#[test]
fn a_segment_from_before_a_lowered_limit_is_shortened_instead_of_expired() {
    let lowered = || log(&[64 * MIB, MIB, 0]).limited(8 * MIB);
    assert_eq!(lowered().oversized().expect("the first segment").tail_bytes, 5 * MIB);
    assert!(lowered().planned().needs_cut && !lowered().planned().is_empty());
    assert_eq!(lowered().outcome(), (0, 0));

    let plan = lowered().cut_at(8).planned();
    assert!(!plan.needs_cut && matches!(plan.rewrite, Some(Rewrite::Shortened)));
    assert_eq!(lowered().cut_at(8).outcome(), (0, 8));
    assert_eq!(lowered().cut_at(8).consumed_to(3).outcome(), (0, 8));
    assert_eq!(lowered().cut_at(8).consumed_to(9).outcome(), (0, 9));
    assert_eq!(lowered().cut_at(10).outcome(), (1, 10), "its last batch alone is too large");
    assert_eq!(lowered().cut_at(8).pinned_from(5).outcome(), (0, 0));
    assert_eq!(lowered().cut_at(8).pinned_from(10).outcome(), (0, 8));
    assert_eq!(log(&[MIB, 64 * MIB, MIB, 0]).limited(8 * MIB).cut_at(18).outcome(), (1, 18));
}

#[test]
fn a_segment_expires_whole_only_if_half_the_limit_remains_or_it_cannot_be_rewritten() {
    let outcome = |sizes: &[u64]| log(sizes).limited(8 * MIB).outcome();
    assert_eq!(outcome(&[4 * MIB, 4 * MIB, 64 * MIB]), (0, 0), "the active segment does not count");
    assert_eq!(outcome(&[64 * MIB, 4 * MIB - 1, 0]), (0, 0));
    assert_eq!(outcome(&[64 * MIB, 4 * MIB, 0]), (1, 10));

    let lowered = || log(&[64 * MIB, MIB, 0]).limited(8 * MIB);
    let mut evicted = lowered();
    evicted.info.segments[0].file_bytes = 0;
    for input in
        [evicted, KeptLog { stage: Stage::Hard, ..lowered() }, KeptLog { follows_max_bytes: false, ..lowered() }]
    {
        assert_eq!(input.outcome(), (1, 10), "{input:?}");
    }
    let mut compacted = lowered().cut_at(8);
    compacted.effective.cleanup.value = Cleanup::Compact;
    assert!(compacted.planned().is_empty());
}

#[test]
fn under_kafkas_rules_the_limit_stays_filled() {
    let kafka = |sizes: &[u64]| KeptLog { rules: RetentionRules::Kafka, ..log(sizes).limited(8 * MIB) };
    assert_eq!(kafka(&[64 * MIB, 4 * MIB, 4 * MIB - 1]).cut_at(8).outcome(), (0, 0));
    assert_eq!(kafka(&[64 * MIB, MIB, 0]).cut_at(8).outcome(), (0, 0));
    assert_eq!(kafka(&[64 * MIB, 4 * MIB, 4 * MIB]).outcome(), (1, 10));
}

#[test]
fn the_active_segment_is_sealed_for_expiry_only_beyond_a_limit() {
    let kafka = |max_age_ms, input: KeptLog| {
        let mut input = KeptLog { rules: RetentionRules::Kafka, ..input };
        input.effective.max_age_ms.value = Some(max_age_ms);
        input
    };
    let mut compacted = kafka(0, log(&[MIB]));
    compacted.effective.cleanup.value = Cleanup::Compact;
    let mut one_record = log(&[2 * MIB]).limited(MIB);
    one_record.segments[0].end = Offset(1);
    for (input, rolls) in [
        (log(&[MIB]).limited(MIB), false),
        (log(&[MIB + 1]).limited(MIB), true),
        (log(&[256 << 10]).limited(1), false),
        (one_record, false),
        (KeptLog { follows_max_bytes: false, ..log(&[2 * MIB]).limited(MIB) }, false),
        (KeptLog { stage: Stage::Hard, ..log(&[2]).limited(1) }, true),
        (KeptLog { stage: Stage::Hard, ..log(&[MIB]) }, false),
        (kafka(AGE_MS, log(&[MIB]).limited(1)), false),
        (kafka(AGE_MS - 1, log(&[MIB])), true),
        (kafka(AGE_MS, log(&[MIB]).limited(0)), true),
        (compacted, false),
    ] {
        assert_eq!(input.planned().rolls_for_limit(), rolls, "{input:?}");
    }
}

#[test]
fn a_plan_that_is_stopped_keeps_nothing_that_needs_its_later_expiries() {
    let mut plan = log(&[MIB; 3]).consumed_to(30).planned();
    assert!(plan.trim.is_some() && matches!(plan.roll, Some((_, RollReason::Drained(_)))));
    plan.stop_at(1);
    assert_eq!(Vec::from_iter(plan.deletions().map(|deletion| deletion.offsets.clone())), [Offset(0)..Offset(10)]);
    assert!(plan.roll.is_none());
}

#[test]
fn a_change_to_any_field_that_deletes_records_voids_a_plan() {
    let mut policy = log(&[MIB]).effective;
    policy.cleanup.value = Cleanup::CompactDelete;
    let rules = RetentionRules::default();
    let planned = DeletionPolicy::new(&policy, rules, false);
    let difference = |change: fn(&mut super::Effective)| {
        let mut changed = policy;
        change(&mut changed);
        planned.difference(&DeletionPolicy::new(&changed, rules, false))
    };
    assert_eq!(difference(|_| ()), None);
    assert_eq!(difference(|it| it.cleanup.value = Cleanup::Compact), Some("cleanup"));
    assert_eq!(difference(|it| it.cleanup.value = Cleanup::Delete), Some("cleanup"));
    assert_eq!(difference(|it| it.max_age_ms.value = Some(5)), Some("retention.max_age_ms"));
    assert_eq!(difference(|it| it.max_bytes.value = Some(5)), Some("retention.max_bytes"));
    assert_eq!(difference(|it| it.min_compaction_lag_ms.value = Some(5)), Some("min_compaction_lag_ms"));
    assert_eq!(difference(|it| it.delete_retention_ms.value = Some(5)), Some("delete_retention_ms"));
    assert_eq!(planned.difference(&DeletionPolicy::new(&policy, rules, true)), Some("retention.consumed"));
    assert_eq!(
        planned.difference(&DeletionPolicy::new(&policy, RetentionRules::Kafka, false)),
        Some("retention.rules")
    );
}

proptest! {
    /// Covers the inputs that the public `plan` cannot express, together with the plan's own assertions.
    #[test]
    fn a_plan_deletes_all_that_is_consumed_and_nothing_that_is_pinned(
        sizes in prop::collection::vec(0..4 * MIB, 1..6),
        max_bytes in prop::option::of(0..8 * MIB),
        is_old in any::<bool>(),
        consumed in 0..60_u64,
        pin in 0..60_u64,
        cut in prop::option::of(0..10_u64),
        limits in prop::sample::select(vec![RetentionRules::default(), RetentionRules::Kafka]),
        stage in prop::sample::select(vec![Stage::Calm, Stage::Hard]),
    ) {
        let mut input = KeptLog { rules: limits, stage, ..log(&sizes).consumed_to(consumed).pinned_from(pin) };
        input.effective.max_bytes.value = max_bytes;
        input.effective.max_age_ms.value = Some(if is_old { AGE_MS - 1 } else { AGE_MS });
        input.cut = input.oversized().zip(cut).map(|(own, records)| own.segment.base.plus(records + 1));
        let (expiring, start) = input.outcome();
        let allowed = pin.min(input.info.bounds.end.0);
        prop_assert!(expiring < sizes.len(), "the active segment stays");
        prop_assert!(consumed.min(allowed) <= start && start <= allowed, "it starts at {}", start);
        if max_bytes.is_none() && !is_old {
            prop_assert_eq!(start, consumed.min(allowed));
        }
    }
}
