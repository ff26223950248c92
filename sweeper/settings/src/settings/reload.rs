//! Compares settings on reload, and separates changes that apply now from those that need a restart.

use super::{KNOBS, Settings};
use serde::Serialize;
use std::fmt;

/// One row of `config show`.
#[derive(Serialize, serde::Deserialize)]
pub struct SettingRow {
    /// The name in a configuration file.
    pub name: String,
    /// The value, in configuration syntax.
    pub value: String,
    /// Where the value was set.
    pub origin: String,
    /// What the setting does.
    pub about: String,
}

/// A changed setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ChangedSetting {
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
    pub applied: Vec<ChangedSetting>,
    /// Changes that require a restart.
    pub after_a_restart: Vec<ChangedSetting>,
}

impl Settings {
    /// Returns the settings that differ in `next`.
    #[must_use]
    pub fn turned(&self, next: &Settings) -> Reloaded {
        let mut reloaded = Reloaded::default();
        for knob in KNOBS {
            let (from, to) = (knob.value(self), knob.value(next));
            // A reload neither starts nor stops a worker.
            let switches = knob.name == "orphans.mode" && [&from, &to].into_iter().any(|mode| mode == "off");
            if from != to {
                let change = ChangedSetting { name: knob.name, from, to };
                let is_live = knob.is_live() && !switches;
                if is_live { &mut reloaded.applied } else { &mut reloaded.after_a_restart }.push(change);
            }
        }
        reloaded
    }

    /// Takes the values of an open store and its sweeper.
    pub fn adopt(
        &mut self,
        config: &strandline::config::CheckedConfig,
        schedule: strandline_sweeper::schedule::Schedule,
        retention: strandline::policy::DefaultRetention,
    ) {
        (self.config, self.retention, self.erase_within, self.spare_max_age) =
            ((**config).clone(), retention, config.erase_within(), config.spare_max_age());
        (self.journal_bytes, self.write_back_bytes) = (config.journal_bytes(), Some(config.write_back_bytes()));
        self.write_route = config.write_route();
        self.write_cache = config.write_cache();
        self.io_threads_max = config.io_threads_max();
        self.block_cache_bytes = Some(config.block_cache_bytes());
        self.remote.url = config.bucket().map(|bucket| bucket.url().to_owned());
        self.passes = super::Passes {
            schedule,
            scrubs: schedule.scrub.is_some(),
            scrub: schedule.scrub.unwrap_or(self.passes.scrub),
            compacts: schedule.compaction.is_some(),
            compaction: schedule.compaction.unwrap_or(self.passes.compaction),
        };
    }

    /// Every setting with its value and origin.
    pub fn shown(&self) -> Vec<SettingRow> {
        let defaults = Settings::new(&self.config.root);
        KNOBS
            .iter()
            .map(|knob| {
                let (value, origin) = (knob.value(self), self.origin(knob));
                let origin = if *origin == super::Origin::Default && value != knob.value(&defaults) {
                    "process".to_owned()
                } else {
                    origin.to_string()
                };
                SettingRow { name: knob.name.to_owned(), value, origin, about: knob.about.to_owned() }
            })
            .collect()
    }

    /// Adopts the applied changes. Those that need a restart are reported again by the next reload.
    pub fn apply_changes(&mut self, reloaded: &Reloaded, next: &Settings) {
        for knob in KNOBS.iter().filter(|knob| reloaded.applied.iter().any(|change| change.name == knob.name)) {
            (knob.copy)(self, next);
            self.origins.insert(knob.name, next.origin(knob).clone());
        }
    }
}

impl fmt::Display for Reloaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Reloaded { applied, after_a_restart } = self;
        if applied.is_empty() && after_a_restart.is_empty() {
            return writeln!(f, "configuration unchanged");
        }
        for ChangedSetting { name, from, to } in applied {
            writeln!(f, "{name} changed from {from} to {to}")?;
        }
        for ChangedSetting { name, from, to } in after_a_restart {
            writeln!(f, "{name} will change from {from} to {to} after a restart")?;
        }
        Ok(())
    }
}
