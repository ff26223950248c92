//! Reloading: what is configured otherwise than it was, and whether it applies while the store is open.

use super::{KNOBS, Settings};
use serde::Serialize;
use std::fmt;

/// A changed setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Turned {
    /// Setting name.
    pub name: &'static str,
    /// Previous value.
    pub from: String,
    /// New value.
    pub to: String,
}

/// The result of a configuration reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Reloaded {
    /// Changes that apply from the next pass.
    pub applied: Vec<Turned>,
    /// Changes that require a restart.
    pub after_a_restart: Vec<Turned>,
}

impl Settings {
    /// Returns the settings that differ in `next`.
    #[must_use]
    pub fn turned(&self, next: &Settings) -> Reloaded {
        let mut reloaded = Reloaded::default();
        for knob in KNOBS {
            let (from, to) = (knob.value(self), knob.value(next));
            // There is no worker for what was off, and none is ended.
            let switches = knob.name == "orphans.mode" && [&from, &to].into_iter().any(|mode| mode == "off");
            if from != to {
                let turned = Turned { name: knob.name, from, to };
                let is_live = knob.is_live() && !switches;
                if is_live { &mut reloaded.applied } else { &mut reloaded.after_a_restart }.push(turned);
            }
        }
        reloaded
    }

    /// Takes over what applies by now. What waits for a restart is told again the next time.
    pub(crate) fn take(&mut self, reloaded: &Reloaded, next: &Settings) {
        for turned in &reloaded.applied {
            let knob = KNOBS.iter().find(|knob| knob.name == turned.name);
            // Every knob reads what it shows.
            let taken = knob.map(|knob| self.set(knob.name, &turned.to, next.origin(knob).clone()));
            debug_assert!(matches!(taken, Some(Ok(()))), "{turned:?}");
        }
    }
}

impl fmt::Display for Reloaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Reloaded { applied, after_a_restart } = self;
        if applied.is_empty() && after_a_restart.is_empty() {
            return writeln!(f, "configuration unchanged");
        }
        for Turned { name, from, to } in applied {
            writeln!(f, "{name} changed from {from} to {to}")?;
        }
        for Turned { name, from, to } in after_a_restart {
            writeln!(f, "{name} will change from {from} to {to} after a restart")?;
        }
        Ok(())
    }
}
