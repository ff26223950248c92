//! The states of a consumer's partitions, and of the application's output.

use super::Consumer;

/// What a consumer does with a partition. It reads those from `Unrecorded` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    /// Its position may be outdated, and is checked again soon.
    Paused,
    /// Like `Paused`, but another node leads it, so nothing is checked until it is promoted.
    Replica,
    /// A commit may still take effect. It is paused once that is settled.
    InDoubt,
    /// The group has no commit here, and nothing was delivered. A commit elsewhere records its start.
    Unrecorded,
    /// All that was delivered is committed.
    Committed,
    /// It has a position to commit.
    Advanced,
}

impl State {
    pub(super) fn is_read(self) -> bool {
        self >= State::Unrecorded
    }
}

/// What is known about the application's output for the records that were delivered since the last commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Output {
    /// It can be written.
    #[default]
    Valid,
    /// Some of those records were truncated or committed since, so it must not be written.
    Outdated,
    /// The consumer has rewound past its records, and has not received since.
    Rewound,
    /// Its write has not succeeded, so no commit may pass those records without it. The write can be repeated.
    Unwritten,
    /// Like `Unwritten`, but it must not be written either.
    Void,
}

impl Output {
    pub(super) fn is_unwritten(self) -> bool {
        matches!(self, Output::Unwritten | Output::Void)
    }

    pub(super) fn note_write(&mut self) {
        *self = if matches!(self, Output::Valid | Output::Unwritten) { Output::Unwritten } else { Output::Void };
    }

    pub(super) fn note_outdated(&mut self) {
        match self {
            Output::Valid => *self = Output::Outdated,
            Output::Unwritten => *self = Output::Void,
            Output::Outdated | Output::Rewound | Output::Void => {}
        }
    }

    /// The caller now knows that the consumer has rewound.
    pub(super) fn note_returned(&mut self) {
        if *self != Output::Outdated {
            *self = Output::Valid;
        }
    }
}

impl Consumer {
    pub(super) fn state(&self, partition: u32) -> State {
        self.partitions[&partition].state
    }

    pub(super) fn set_state(&mut self, partition: u32, new: State) {
        let position = self.position(partition);
        let old = std::mem::replace(&mut position.state, new);
        let has_uncommitted = position.has_uncommitted();
        assert!(!new.is_read() || has_uncommitted == (new == State::Advanced), "{new:?} fits the position");
        assert!(self.by_state.remove(&(old, partition)), "partition {partition} was listed as {old:?}");
        self.by_state.insert((new, partition));
        assert!(!new.is_read() || self.reader.position(&partition).is_some(), "partition {partition} is read");
    }

    pub(super) fn in_state(&self, state: State) -> impl Iterator<Item = u32> {
        self.by_state.range((state, 0)..=(state, u32::MAX)).map(|(_, partition)| *partition)
    }

    pub(super) fn has_any(&self, state: State) -> bool {
        self.in_state(state).next().is_some()
    }

    /// The partitions that have delivered records since their last commit.
    pub(super) fn with_uncommitted(&self) -> Vec<u32> {
        let states = [State::Paused, State::Replica, State::InDoubt, State::Advanced];
        let candidates = states.into_iter().flat_map(|state| self.in_state(state));
        candidates.filter(|partition| self.partitions[partition].has_uncommitted()).collect()
    }
}
