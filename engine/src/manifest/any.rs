//! Generates random manifest histories for tests. Many of the edit groups contradict earlier ones.

use super::state::State;
use crate::format::manifest::{ClockJump, Edit, PolicyEdit, ReleaseReason, ScrubAt, ScrubCursor};
use crate::id::{Cleaned, Epoch, Generation, LogId, Offset, RangeNumber, SegmentId, Seq, StoreIncarnation, Topic, Uid};
use crate::policy::{Bound, Cleanup, Levels, Policy, PolicyName};
use proptest::prelude::*;
use strandline_disk::Position;

/// Applies a group atomically. Returns false if any of its edits contradicts the state.
pub(super) fn step(state: &mut State, group: &[Edit]) -> bool {
    let mut next = state.clone();
    let fits = group.iter().all(|edit| next.apply(edit).is_ok());
    if fits {
        *state = next;
    }
    fits
}

/// A history over two logs of three segments each, starting with a sealed and an active segment. Numbers are small, so
/// that edits are often valid.
pub(super) fn edits() -> impl Strategy<Value = Vec<Vec<Edit>>> {
    let groups = prop::collection::vec(group(), 0..60);
    groups.prop_map(|groups| initial_edits().into_iter().map(|edit| vec![edit]).chain(groups).collect())
}

/// Creates a log with a segment sealed at time 4, and another opened at time 1.
pub(super) fn initial_edits() -> [Edit; 6] {
    let [first, second] = [0, 1].map(|seq| segment_of(0, seq));
    let file = |segment| prepared(segment, uid_of(segment, 1), Generation(0), true);
    let live = |segment: &SegmentId| Edit::Live { segment: segment.clone(), base: Offset(0), opened_at_ms: 1 };
    [
        Edit::LogCreated { log: first.log.clone() },
        file(&first),
        file(&second),
        live(&first),
        sealed(&first, 1),
        live(&second),
    ]
}

fn group() -> impl Strategy<Value = Vec<Edit>> {
    prop_oneof![6 => group_of_a_log(), 1 => policy_edit().prop_map(|edit| vec![Edit::Policy(edit)])]
}

fn policy_edit() -> impl Strategy<Value = PolicyEdit> {
    (0..7_u8, segment(), 0..3_usize, 0..3_usize, 0..3_u32, 0..3_u32).prop_map(
        |(kind, segment, name, size, fields, bindings)| {
            let topic = segment.log.topic;
            let name = PolicyName::new(["a", "b", "longer"][name]).expect("a name");
            // Lengths vary, so that a policy sometimes replaces a longer one.
            let host = (0..size).map(|number| (format!("field{number}"), Some("v".repeat(size)))).collect();
            let max_age_ms = if size == 0 { Bound::Inherit } else { Bound::Is(size as u64) };
            let cleanup = (fields == 2).then_some(Cleanup::Compact);
            let policy = Policy { max_age_ms, cleanup, host, ..Policy::default() };
            match kind {
                0 | 1 => PolicyEdit::Defined { name, policy },
                2 => PolicyEdit::Deleted { name },
                3 => PolicyEdit::Bound { topic, name },
                4 => PolicyEdit::Unbound { topic },
                5 => PolicyEdit::Global { policy },
                _ => PolicyEdit::Finalized { levels: Levels { fields, bindings } },
            }
        },
    )
}

fn group_of_a_log() -> impl Strategy<Value = Vec<Edit>> {
    (0..30_u8, segment(), 1..5_u128, 0..4_u32, 0..5_u64, 0..5_u64, any::<bool>()).prop_map(
        |(kind, segment, uid, generation, first, second, flag)| {
            let log = segment.log.clone();
            let (uid, generation) = (uid_of(&segment, uid), Generation(generation));
            let released =
                |reason| Edit::Released { segment: segment.clone(), uid, generation, reason, hold_until_ms: first };
            let edit = match kind {
                0 => Edit::Opened { store_incarnation: StoreIncarnation(first) },
                1 | 2 => Edit::LogCreated { log },
                3 | 4 => prepared(&segment, uid, generation, flag),
                5 | 6 => Edit::Live { segment, base: Offset(first), opened_at_ms: second },
                7 | 8 => sealed(&segment, first),
                9 => Edit::Fenced { segment, end: Offset(first), end_position: Position(second) },
                10 => Edit::StartOffset { log, start: Offset(first), epoch: Epoch(second) },
                11 => released(if flag { ReleaseReason::Expired } else { ReleaseReason::Orphan }),
                12 => Edit::Gone { uid },
                13 => Edit::Truncated { log, end: Offset(first), epoch: Epoch(second) },
                14 | 20..24 => {
                    // The released uid may be any of the segment's: the group must work even if it is the wrong one.
                    let old = uid_of(&segment, u128::from(first));
                    let next = replaced(&segment, uid, generation, second);
                    let reason = ReleaseReason::Superseded;
                    return vec![next, Edit::Released { segment, uid: old, generation, reason, hold_until_ms: 0 }];
                }
                15 => Edit::Shrunk { segment, size: first },
                24 if flag => Edit::ClockJumped(ClockJump { wall_ms: first, projected_ms: second, boot_ms: first }),
                24 => Edit::ClockSure { wall_ms: first },
                27 => Edit::Scrubbed(ScrubCursor {
                    begun_ms: first,
                    at: if flag { ScrubAt::Behind(segment) } else { ScrubAt::End },
                }),
                28 | 29 => {
                    let (to, map_from) = (Offset(first.max(second)), Offset(second));
                    Edit::Cleaned { log, cleaned: Cleaned { to, map_from, tombstones_ms: first } }
                }
                25 | 26 => Edit::SealRestamped { segment, sealed_at_ms: first },
                16 => Edit::LogDeleted { log },
                17 => Edit::LogFenced { log, until: flag.then_some(Offset(first)) },
                18 => Edit::Clean {
                    segment,
                    end: Offset(first),
                    end_position: Position(second),
                    last_store_time_ms: first,
                },
                _ => Edit::Dirty { log },
            };
            vec![edit]
        },
    )
}

/// A uid of this segment: no two segments share a file.
fn uid_of(segment: &SegmentId, number: u128) -> Uid {
    Uid(number | u128::from(segment.seq.get()) << 8 | u128::from(segment.log.partition.get()) << 16)
}

fn segment() -> impl Strategy<Value = SegmentId> {
    (0..2_u32, 0..3_u32).prop_map(|(partition, seq)| segment_of(partition, seq))
}

pub(super) fn segment_of(partition: u32, seq: u32) -> SegmentId {
    SegmentId {
        log: LogId { topic: Topic::new("t").expect("short"), partition: RangeNumber::new(partition).expect("small") },
        seq: Seq::new(seq).expect("small"),
    }
}

fn prepared(segment: &SegmentId, uid: Uid, generation: Generation, written: bool) -> Edit {
    Edit::Prepared { segment: segment.clone(), uid, generation, size: 4, look_ahead: 1, written }
}

fn sealed(segment: &SegmentId, end: u64) -> Edit {
    Edit::Sealed {
        segment: segment.clone(),
        end: Offset(end),
        logical_bytes: 1,
        first_store_time_ms: 2,
        last_store_time_ms: 3,
        sealed_at_ms: 4,
    }
}

fn replaced(segment: &SegmentId, uid: Uid, generation: Generation, end: u64) -> Edit {
    Edit::Replaced {
        segment: segment.clone(),
        uid,
        generation,
        size: 4,
        look_ahead: 1,
        written: true,
        base: Offset(0),
        end: Offset(end),
        opened_at_ms: 1,
        logical_bytes: 2,
        first_store_time_ms: 3,
        last_store_time_ms: 4,
        sealed_at_ms: 5,
    }
}
