//! Examples of each decision.

use super::ages;
use super::copy::{LeaderState, ReplicaState, Verdict, verdict};
use super::history::History;
use super::writes::{Action, Gap, Link, Share, Stage, plan, rolled_back};
use std::collections::{HashMap, HashSet};
use std::num::NonZeroU64;
use strandline::format::provenance::{PartitionId, Provenance, ProvenanceChange};
use strandline::{Offset, SealAge};

fn id(number: u64, epoch: u64, is_original: bool) -> Option<PartitionId> {
    Some(PartitionId { number: NonZeroU64::new(number)?, epoch, is_original })
}

#[test]
fn a_replica_gives_up_only_what_was_not_acknowledged_or_is_safe_elsewhere() {
    let provenance = Provenance { id: id(7, 1, true), ..Provenance::default() };
    let own = ReplicaState { start: 0, end: 15, watermark: 10, last_epoch: 1, epoch: 2, provenance, cut: None };
    let leader = LeaderState { end: 30, watermark: 30, prior_epoch: 1, id: provenance.id, ..LeaderState::default() };
    let compacted = LeaderState { tombstone_floor: 20, ..leader };
    let recopying = Provenance { tombstone_floor: Offset(20), recopy_end: Some(Offset(25)), ..provenance };
    let damaged = ReplicaState { provenance: provenance.changed(ProvenanceChange::Damaged, Offset(15)), ..own };
    let adopted = ReplicaState { provenance: Provenance { id: id(7, 1, false), ..provenance }, ..own };
    for (own, start, leader, wanted) in [
        (damaged, 0, leader, Verdict::Replace),
        (damaged, 0, LeaderState { end: 9, ..leader }, Verdict::Conflict),
        (damaged, 0, LeaderState { id: id(8, 2, true), ..leader }, Verdict::Conflict),
        (ReplicaState { cut: Some(10), ..own }, 0, leader, Verdict::Apply),
        (ReplicaState { cut: Some(9), ..own }, 0, leader, Verdict::Conflict),
        (ReplicaState { cut: Some(0), ..own }, 12, leader, Verdict::Apply),
        (own, 20, LeaderState { id: id(8, 2, true), ..leader }, Verdict::Conflict),
        (own, 0, LeaderState { id: id(8, 1, false), ..leader }, Verdict::Conflict),
        (own, 0, LeaderState { id: id(8, 2, false), ..leader }, Verdict::Apply),
        (ReplicaState { watermark: 0, ..own }, 0, LeaderState { id: id(8, 2, true), ..leader }, Verdict::Discard),
        (ReplicaState { start: 15, ..own }, 0, LeaderState { prior_epoch: 2, ..leader }, Verdict::Discard),
        (own, 0, LeaderState { id: id(8, 0, true), ..leader }, Verdict::Conflict),
        (adopted, 0, LeaderState { id: id(8, 2, true), ..leader }, Verdict::Conflict),
        (adopted, 0, LeaderState { id: id(8, 0, true), ..leader }, Verdict::Apply),
        (own, 0, LeaderState { end: 10, ..leader }, Verdict::Apply),
        (ReplicaState { start: 15, ..own }, 0, leader, Verdict::Apply),
        (ReplicaState { start: 15, last_epoch: 0, ..own }, 0, leader, Verdict::Apply),
        (own, 0, LeaderState { watermark: 10, ..compacted }, Verdict::Recopy),
        (own, 0, compacted, Verdict::Recopy),
        (own, 15, compacted, Verdict::Apply),
        (own, 0, LeaderState { is_in_sync: true, ..compacted }, Verdict::RecopyOutsideSet),
        (own, 0, LeaderState { watermark: 9, ..compacted }, Verdict::RecopyLater),
        (ReplicaState { provenance: recopying, ..own }, 0, compacted, Verdict::Apply),
        (ReplicaState { provenance: recopying, ..own }, 0, LeaderState { end: 24, ..compacted }, Verdict::Conflict),
    ] {
        assert_eq!(verdict(&own, start, &leader), wanted, "{own:?} under {leader:?} from {start}");
    }
}

#[test]
fn a_history_includes_the_versions_that_it_continues_and_no_others() {
    let mut history = History::default();
    let mut versions = Vec::new();
    for term in 0..20 {
        let mut fork = history.clone();
        for _ in 0..2 {
            history.advance(term);
            versions.extend(history.latest());
        }
        for _ in 0..3 {
            fork.advance(100 + term);
        }
        assert!(versions.iter().all(|version| history.includes(*version)));
        assert!(versions.iter().rev().take(2).all(|version| !fork.includes(*version)));
        assert!(!history.includes(fork.latest().expect("it has advanced")));
    }
    assert!(history.includes((29, 99).into()) && !history.includes((30, 99).into()));
    let stored = "[[30,14],[32,15],[34,16],[36,17],[38,18],[40,19]]";
    assert_eq!(serde_json::to_string(&history).expect("plain data"), stored);
}

fn share(link: Link) -> Share {
    Share { link: link.into(), stage: Stage::Pending, is_present: true, is_replicated: true }
}

fn append(write: u64) -> Share {
    share(Link { write, first: write, end: write + 1, ..Link::default() })
}

fn commit(write: u64, group: &str) -> Share {
    share(Link { write, groups: vec![(group.to_owned(), Some(1))], ..Link::default() })
}

/// Write 2 follows write 1 in a log, and write 3 in a group. Write 4 is independent.
fn partitions() -> Vec<Vec<Share>> {
    vec![vec![append(1), append(2)], vec![commit(1, "a"), commit(3, "a"), commit(4, "b")]]
}

#[test]
fn a_write_is_decided_after_those_that_it_follows_and_loses_its_commits_with_them() {
    use Action::{Decide, Release, Remove, Wait};
    let actions = |partitions: &[Vec<Share>], gap: Option<Gap>| {
        let actions = plan(partitions, &HashMap::from_iter(gap.map(|gap| (1, gap))));
        [1, 2, 3, 4].map(|write| actions[&write])
    };
    let mut partitions = partitions();
    assert_eq!(actions(&partitions, None), [Decide; 4]);
    assert_eq!(actions(&partitions, Some(Gap::Undetermined)), [Wait, Wait, Wait, Decide]);
    assert_eq!(actions(&partitions, Some(Gap::Unknown)), [Release, Wait, Release, Decide]);
    partitions[0][0].is_replicated = false;
    assert_eq!(actions(&partitions, None), [Wait, Wait, Wait, Decide]);
    partitions[1][0].stage = Stage::Decided;
    assert_eq!(actions(&partitions, Some(Gap::Unknown)), [Decide; 4]);
    partitions[0][0].stage = Stage::Decided;
    assert_eq!(actions(&partitions, None), [Wait, Decide, Decide, Decide]);
    partitions[0][0].is_replicated = true;
    assert_eq!(actions(&partitions, None), [Remove, Decide, Decide, Decide]);
    assert_eq!(actions(&partitions, Some(Gap::Unknown)), [Release, Decide, Decide, Decide]);
}

#[test]
fn a_promotion_rolls_back_only_a_write_that_is_known_to_be_incomplete_with_its_followers() {
    let mut partitions = partitions();
    assert_eq!(rolled_back(&partitions, &[(1, Gap::Unknown)].into()), HashSet::new());
    assert_eq!(rolled_back(&partitions, &[(1, Gap::Missing)].into()), [1, 2, 3].into());
    partitions[1][0].stage = Stage::Decided;
    assert_eq!(rolled_back(&partitions, &[(1, Gap::Missing)].into()), HashSet::new());
    partitions[0][1].is_present = false;
    assert_eq!(rolled_back(&partitions, &HashMap::new()), [2].into());
}

#[test]
fn a_write_is_not_decided_while_a_part_is_unstored_absent_or_released() {
    for (stage, is_present, wanted) in [
        (Stage::Writing, true, Action::Wait),
        (Stage::InDoubt, true, Action::Wait),
        (Stage::Pending, false, Action::Release),
        (Stage::Released, true, Action::Release),
    ] {
        let partitions = [vec![Share { stage, is_present, ..append(1) }], vec![commit(1, "a")]];
        assert_eq!(plan(&partitions, &HashMap::new())[&1], wanted, "{stage:?}");
    }
}

#[test]
fn a_rollback_spreads_through_a_log_only_from_an_append_and_not_to_a_commit() {
    let condition = share(Link { write: 1, first: 1, end: 1, ..Link::default() });
    for partition in [vec![condition, append(2)], vec![commit(1, "a"), append(2)], vec![append(1), commit(2, "a")]] {
        assert_eq!(rolled_back(&[partition], &[(1, Gap::Missing)].into()), [1].into());
    }
}

#[test]
fn a_link_commits_the_last_offset_that_it_has_for_a_group() {
    let groups = [("a", Some(5)), ("a", Some(7)), ("b", Some(9)), ("c", None)];
    let link = Link { groups: groups.map(|(group, offset)| (group.to_owned(), offset)).into(), ..Link::default() };
    assert_eq!(["a", "b", "c"].map(|group| link.commit_of(group)), [Some(7), Some(9), None]);
}

#[test]
fn an_update_ends_at_an_old_seal_and_has_the_ages_up_to_its_end() {
    let mut all = Vec::from_iter((1..=100).map(|number| SealAge { end: Offset(10 * number), age_ms: 5_000 }));
    all[99].age_ms = 10;
    for (from, to, end) in [(0, 5, 5), (5, 25, 10), (10, 25, 20), (990, 1_005, 1_005), (1_000, 1_005, 1_005)] {
        assert_eq!(ages::update_end(&all, Offset(from)..Offset(to)), Offset(end));
    }
    let ends = |from, to, is_joining| {
        Vec::from_iter(ages::to_send(&all, Offset(from)..Offset(to), is_joining).iter().map(|age| age.end.0))
    };
    assert_eq!(ends(21, 29, false), [0; 0]);
    assert_eq!(ends(20, 30, false), [20, 30]);
    assert_eq!(ends(25, 25, true), [10, 20]);
    assert_eq!(ends(1_000, 1_000, true), Vec::from_iter((37..=100).map(|number| 10 * number)));
}
