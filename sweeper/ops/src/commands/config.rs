//! `config`: validates and prints settings.

use crate::cli::Cli;
use crate::error::{Exit, OpsError};
use crate::print::{print, table};
use crate::settings::{KNOBS, Settings};
use clap::Subcommand;
use serde::Serialize;
use std::fmt;

/// Subcommands of `config`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub enum ConfigCommand {
    /// Validate the configuration and print the settings that it overrides.
    #[command(after_help = "Example:\n  strandline --config store.toml config check")]
    Check,
    /// Print every setting with its value and origin.
    #[command(after_help = "Example:\n  STRANDLINE_SHARDS=2 strandline config show")]
    Show,
}

/// A value, as it is printed.
#[derive(Serialize)]
struct Shown {
    name: &'static str,
    value: String,
    origin: String,
    about: &'static str,
}

#[derive(Serialize)]
struct All(Vec<Shown>);

impl fmt::Display for All {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return writeln!(f, "all settings have their default values");
        }
        let rows = self.0.iter().map(|shown| {
            vec![shown.name.to_owned(), shown.value.clone(), shown.origin.clone(), shown.about.to_owned()]
        });
        f.write_str(&table(&rows.collect::<Vec<_>>()))
    }
}

impl ConfigCommand {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, OpsError> {
        let settings = cli.settings()?;
        let mut all = shown(&settings);
        if matches!(self, ConfigCommand::Check) {
            // What somebody set is what he wants to see again.
            all.0.retain(|shown| shown.origin != "default");
        }
        print(cli, &all)?;
        Ok(Exit::Well)
    }
}

fn shown(settings: &Settings) -> All {
    let shown = |knob: &crate::settings::Knob| Shown {
        name: knob.name,
        value: knob.value(settings),
        origin: settings.origin(knob).to_string(),
        about: knob.about,
    };
    All(KNOBS.iter().map(shown).collect())
}
