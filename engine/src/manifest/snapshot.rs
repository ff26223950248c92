//! Lists the edits that rebuild a state from scratch, and computes the space to reserve for them. Does no I/O.
//!
//! This snapshot must always fit a region, or the store could never be opened again. So creating a log or segment
//! reserves space for its whole lifecycle. Even with a full manifest, a log can be truncated, fenced, marked clean and
//! deleted, and a segment can be rolled, sealed and released.

use super::state::{Clean, Closing, LogRecord, ReleasedRecord, SegmentRecord, Stage, State};
use crate::format::manifest::{EDIT_HEADER_BYTES, Edit, ReleaseReason};
use crate::id::{Cut, Generation, LogId, Offset, SegmentId, Seq, TOPIC_BYTES_MAX_READABLE, Uid};

/// The largest scrub cursor edit, which names a segment of the longest topic.
const SCRUBBED_BYTES_MAX: usize = EDIT_HEADER_BYTES + 8 + 1 + 4 + 2 + TOPIC_BYTES_MAX_READABLE + 4;

impl State {
    /// The bytes reserved for this state's snapshot, including later lifecycle edits.
    #[must_use]
    pub fn reserved_bytes(&self) -> usize {
        let logs: usize = self.logs.iter().map(|(id, log)| log.reserved_bytes(id)).sum();
        let released: usize = self.released.values().map(|released| released_bytes(&released.segment)).sum();
        let clock = Edit::ClockSure { wall_ms: 0 }.encoded_bytes();
        Edit::Opened { store_incarnation: self.store_incarnation }.encoded_bytes()
            + clock
            + SCRUBBED_BYTES_MAX
            + logs
            + released
            + self.policies_bytes()
            + self.optional_edits().map(|edit| edit.encoded_bytes()).sum::<usize>()
    }

    /// The extra bytes that this edit must reserve, or 0 if an earlier reservation covers it.
    #[must_use]
    pub fn growth(&self, edit: &Edit) -> usize {
        let replica = |log| self.logs.get(log).map(|log| &log.replica);
        match edit {
            Edit::LogCreated { log } => LogRecord::default().reserved_bytes(log),
            Edit::Prepared { segment, .. } => segment_bytes(segment),
            // Both the old file and the new one will eventually be released.
            Edit::Replaced { segment, .. } => released_bytes(segment),
            Edit::Released { segment, uid, .. } => {
                let log = self.logs.get(&segment.log);
                let is_listed =
                    log.is_some_and(|log| log.segments.get(&segment.seq).is_some_and(|record| record.uid == *uid));
                if is_listed || self.released.contains_key(uid) { 0 } else { released_bytes(segment) }
            }
            Edit::Cleaned { log, .. } => {
                let is_known = self.logs.get(log).is_some_and(|log| log.cleaned.is_some());
                if is_known { 0 } else { edit.encoded_bytes() }
            }
            Edit::ClockJumped(_) if self.clock_jump.is_none() => edit.encoded_bytes(),
            Edit::Policy(edit) => self.policy_growth(edit),
            Edit::HighWatermark { log, .. } if replica(log).is_some_and(|replica| replica.high_watermark.is_some()) => {
                0
            }
            Edit::Provenance { log, .. } if replica(log).is_some_and(|replica| replica.has_provenance()) => 0,
            Edit::Remote(remote) if !self.remote_grows(remote) => 0,
            Edit::LeaderEpoch { .. }
            | Edit::HighWatermark { .. }
            | Edit::Provenance { .. }
            | Edit::Incarnation { .. }
            | Edit::Journal { is_listed: true, .. }
            | Edit::Remote(_)
            | Edit::Key(_) => edit.encoded_bytes(),
            _ => 0,
        }
    }

    /// The edits that rebuild this state from scratch.
    #[must_use]
    pub fn snapshot(&self) -> Vec<Edit> {
        self.edits().collect()
    }

    /// Like [`State::snapshot`], but lazy. Collected edits take far more memory than their encoding.
    pub fn edits(&self) -> impl Iterator<Item = Edit> {
        let mut first = vec![Edit::Opened { store_incarnation: self.store_incarnation }];
        first.extend(self.clock_sure_ms.map(|wall_ms| Edit::ClockSure { wall_ms }));
        first.extend(self.scrub.clone().map(Edit::Scrubbed));
        let of_logs = self.logs.iter().flat_map(|(id, log)| log.snapshot(id));
        let released = self.released.iter().filter(|(uid, released)| !self.is_evicted(**uid, released));
        let released = released.map(|(uid, released)| released.edit(*uid));
        // Policies follow the logs, since a binding is ignored if its topic has no logs.
        first.into_iter().chain(of_logs).chain(released).chain(self.policy_edits()).chain(self.optional_edits())
    }
}

impl LogRecord {
    pub(super) fn snapshot(&self, id: &LogId) -> impl Iterator<Item = Edit> {
        let mut edits = vec![Edit::LogCreated { log: id.clone() }];
        // The truncation comes before the start offset, which may have moved past it since.
        if let Some(Cut { end, epoch }) = self.cut {
            edits.push(Edit::Truncated { log: id.clone(), end, epoch });
        }
        edits.push(Edit::StartOffset { log: id.clone(), start: self.start, epoch: self.epoch });
        if let Some(seq) = self.last_seq {
            edits.push(Edit::SeqUsed { segment: SegmentId { log: id.clone(), seq } });
        }
        // This also follows the truncation, which would lower it.
        if let Some(cleaned) = self.cleaned {
            edits.push(Edit::Cleaned { log: id.clone(), cleaned });
        }
        if self.fence.is_some() {
            edits.push(Edit::LogFenced { log: id.clone(), until: self.fence });
        }
        let segments = self.segments.iter().flat_map(|(seq, record)| {
            let mut edits = Vec::new();
            record.snapshot(&SegmentId { log: id.clone(), seq: *seq }, &mut edits);
            edits
        });
        // This comes last, since any change of a segment's stage clears the clean mark.
        let clean = self.clean.map(|Clean { seq, end, end_position, last_store_time_ms }| Edit::Clean {
            segment: SegmentId { log: id.clone(), seq },
            end,
            end_position,
            last_store_time_ms,
        });
        edits.into_iter().chain(segments).chain(clean)
    }

    /// The bytes reserved for this log and its segments.
    fn reserved_bytes(&self, id: &LogId) -> usize {
        let fullest = LogRecord {
            cut: Some(Cut::default()),
            fence: Some(Offset::default()),
            clean: Some(Clean::default()),
            last_seq: Some(Seq::default()),
            // Few logs are compacted, so this is reserved on first use.
            cleaned: self.cleaned,
            ..LogRecord::default()
        };

        let segment = segment_bytes(&SegmentId { log: id.clone(), seq: Seq::default() });
        fullest.snapshot(id).map(|edit| edit.encoded_bytes()).sum::<usize>() + self.segments.len() * segment
    }
}

impl SegmentRecord {
    fn snapshot(&self, segment: &SegmentId, edits: &mut Vec<Edit>) {
        edits.push(Edit::Prepared {
            segment: segment.clone(),
            uid: self.uid,
            generation: self.generation,
            size: self.size,
            look_ahead: self.look_ahead,
            written: self.written,
        });
        if let Some(opening) = self.opening() {
            let (base, opened_at_ms) = (opening.base, opening.opened_at_ms);
            edits.push(Edit::Live { segment: segment.clone(), base, opened_at_ms });
        }
        match self.stage {
            Stage::Prepared | Stage::Live(_) => {}
            Stage::Sealed { closing, .. } => edits.push(Edit::Sealed {
                segment: segment.clone(),
                end: closing.end,
                logical_bytes: closing.logical_bytes,
                first_store_time_ms: closing.first_store_time_ms,
                last_store_time_ms: closing.last_store_time_ms,
                sealed_at_ms: closing.sealed_at_ms,
            }),
            Stage::Fenced { end, position, .. } => {
                edits.push(Edit::Fenced { segment: segment.clone(), end, end_position: position });
            }
        }
    }
}

impl ReleasedRecord {
    fn edit(&self, uid: Uid) -> Edit {
        Edit::Released {
            segment: self.segment.clone(),
            uid,
            generation: self.generation,
            reason: self.reason,
            hold_until_ms: self.hold_until_ms,
        }
    }
}

/// The bytes reserved for a segment's lifecycle, up to its seal and the release of its file. Files of older generations
/// have their own reservations.
fn segment_bytes(segment: &SegmentId) -> usize {
    let sealed = Stage::Sealed { opening: Default::default(), closing: Closing::default() };
    let record = SegmentRecord {
        uid: Uid(0),
        generation: Generation(0),
        size: 0,
        look_ahead: 0,
        written: false,
        stage: sealed,
        tier: Default::default(),
    };
    let mut edits = Vec::new();
    record.snapshot(segment, &mut edits);
    edits.iter().map(Edit::encoded_bytes).sum::<usize>() + released_bytes(segment)
}

fn released_bytes(segment: &SegmentId) -> usize {
    let reason = ReleaseReason::Expired;
    ReleasedRecord { segment: segment.clone(), generation: Generation(0), reason, hold_until_ms: 0 }
        .edit(Uid(0))
        .encoded_bytes()
}

#[cfg(test)]
mod tests {
    use super::super::any::{edits, step};
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// The snapshot reproduces the state after every step of any history.
        #[test]
        fn a_snapshot_builds_the_state_again(groups in edits()) {
            let mut state = State::default();
            for group in groups {
                step(&mut state, &group);
                let mut again = State::default();
                for edit in state.snapshot() {
                    prop_assert_eq!(again.apply(&edit), Ok(()), "{:?}", edit);
                }
                prop_assert_eq!(&again, &state);
            }
        }

        /// Edits that reserve nothing still fit, so a manifest that accepted its edits can always be loaded.
        #[test]
        fn reserved_space_holds_every_later_snapshot(groups in edits()) {
            let mut state = State::default();
            let mut taken = state.reserved_bytes();
            for group in groups {
                // Like the manifest, reserve for the whole group before applying any of it.
                let growth: usize = group.iter().map(|edit| state.growth(edit)).sum();
                if step(&mut state, &group) {
                    taken += growth;
                }
                let needed: usize = state.snapshot().iter().map(Edit::encoded_bytes).sum();
                let reserved = state.reserved_bytes();
                prop_assert!(needed <= reserved && reserved <= taken, "{} <= {} <= {}: {:?}", needed, reserved, taken, group);
            }
        }

        #[test]
        fn a_contradiction_leaves_the_state_as_it_was(groups in edits()) {
            let mut state = State::default();
            for edit in groups.iter().flatten() {
                let before = state.clone();
                if let Err(message) = state.apply(edit) {
                    prop_assert_eq!(&state, &before, "{}", message);
                }
            }
        }
    }
}
