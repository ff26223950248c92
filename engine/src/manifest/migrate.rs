//! Brings a manifest of any earlier format to the current one.
//!
//! Each format only adds to the one before, so the migration is one edit and rewrites no data. It is part of the commit
//! that opens the store, so it precedes the first write that an earlier release could not read. The manifest always
//! reserves the space for that edit, so a full disk does not stop it.

use super::state::State;
use crate::format::manifest::{Edit, PolicyEdit};
use crate::policy::Levels;

/// The format that this release writes.
pub const FORMAT: u32 = format_of(Levels::CURRENT);

/// The field levels 0 to 2 belong to format 1. Each later level is a format of its own.
const fn format_of(levels: Levels) -> u32 {
    if levels.fields <= 2 { 1 } else { levels.fields - 1 }
}

impl State {
    /// The format of the store, snapshot or catalog that this state was read from.
    #[must_use]
    pub fn format(&self) -> u32 {
        format_of(self.policies.levels)
    }

    /// The edit that brings this state to the current format, unless it has that format.
    #[must_use]
    pub fn migration(&self) -> Option<Edit> {
        let levels = Levels::CURRENT;
        (self.policies.levels != levels).then_some(Edit::Policy(PolicyEdit::Finalized { levels }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_released_level_migrates_in_one_edit() {
        let released =
            [(0, 0, 1), (1, 0, 1), (2, 1, 1), (3, 1, 2), (4, 1, 3), (5, 0, 4), (6, 1, 5), (7, 1, 6), (8, 1, 7)];
        for (fields, bindings, format) in released {
            let mut state = State::default();
            state.apply(&Edit::Policy(PolicyEdit::Finalized { levels: Levels { fields, bindings } })).expect("known");
            assert_eq!(state.format(), format);
            state.apply(&state.migration().expect("an old format")).expect("migrated");
            assert_eq!((state.format(), state.migration()), (8, None));
        }
    }
}
