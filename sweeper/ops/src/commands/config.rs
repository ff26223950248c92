//! `config`: validates and prints settings.

use crate::cli::Globals;
use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::print::{print, table};
use crate::settings::SettingRow;
use clap::Subcommand;
use serde::Serialize;
use std::fmt;

/// Subcommands of `config`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate the configuration and print the settings that it overrides.
    #[command(after_help = "Example:\n  strandline --config store.toml config check")]
    Check,
    /// Print every setting with its value and origin: those of the running process, if there is one.
    #[command(after_help = "Example:\n  STRANDLINE_SHARDS=2 strandline config show")]
    Show,
}

#[derive(Serialize)]
struct SettingList(Vec<SettingRow>);

impl fmt::Display for SettingList {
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
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        let running = globals.root.as_deref().filter(|_| matches!(self, ConfigCommand::Show)).and_then(Client::find);
        let mut all = SettingList(match running {
            Some(client) => client.call("GET /config", &())?,
            None => globals.settings()?.shown(),
        });
        if matches!(self, ConfigCommand::Check) {
            // Show only the overridden settings.
            all.0.retain(|shown| shown.origin != "default");
        }
        print(globals, &all)?;
        Ok(Exit::Well)
    }
}
