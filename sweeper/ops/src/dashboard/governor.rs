//! Describes the current rate of file removal and what limits it.

use serde::Serialize;
use strandline::{Pressure, Removed, Stage};

/// The state of the removal throttle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Governor {
    /// `rests`, `calm`, `held_back`, `soft` or `hard`.
    state: &'static str,
    /// Human-readable explanation of the state.
    why: String,
    /// The current or most recent rate, in bytes per second.
    rate: u64,
    /// Files pending removal.
    waiting: u64,
    /// Pending files that are backing off after a failed attempt.
    resting: u64,
}

impl Governor {
    /// `held_back` is how often removal was throttled for commits in the last minute.
    pub(super) fn of(removal: &Removed, pressure: &Pressure, held_back: u64) -> Governor {
        let Removed { rate, waiting, resting, .. } = *removal;
        let (state, why) = match pressure.stage {
            Stage::Hard => (
                "hard",
                format!("unthrottled: free space is below {} bytes and appends are rejected", pressure.marks.hard),
            ),
            Stage::Soft => ("soft", format!("accelerated: free space is below {} bytes", pressure.marks.soft)),
            Stage::Calm if waiting == 0 => ("rests", "idle".to_owned()),
            Stage::Calm if held_back > 0 => {
                ("held_back", format!("throttled {held_back} times in the last minute to protect commit latency"))
            }
            Stage::Calm => ("calm", "running within the commit latency budget".to_owned()),
        };
        Governor { state, why, rate, waiting, resting }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_free_space_takes_precedence_over_other_states() {
        let busy = Removed { waiting: 3, ..Removed::default() };
        let state = |removal: &Removed, stage, held_back| {
            Governor::of(removal, &Pressure { stage, ..Pressure::default() }, held_back).state
        };
        assert_eq!(state(&busy, Stage::Hard, 9), "hard");
        assert_eq!(state(&Removed::default(), Stage::Soft, 0), "soft");
        assert_eq!(state(&busy, Stage::Calm, 9), "held_back");
        assert_eq!(state(&busy, Stage::Calm, 0), "calm");
        assert_eq!(state(&Removed::default(), Stage::Calm, 9), "rests");
    }
}
