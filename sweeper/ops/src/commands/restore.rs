//! `restore`: creates an independent store from a snapshot.

use super::look::look;
use crate::cli::Cli;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::reach::{Reach, sized_for};
use crate::restoring::restore;
use crate::wire::{Damage, DamageKind};
use clap::Args;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use strandline::Offset;
use strandline::layout::{SNAPSHOTS_DIRECTORY, directory_name};
use strandline::view::{Stretch, View};

/// Arguments of `restore`.
#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// Snapshot name, or a path (containing `/`) to a snapshot directory.
    #[arg(value_name = "NAME|DIR")]
    snapshot: String,
    /// Directory for the new store. Must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
}

impl Restore {
    pub(super) fn run(&self, cli: &Cli) -> Result<Exit, OpsError> {
        let from = match self.snapshot.contains('/') {
            true => Path::new(&self.snapshot).to_owned(),
            false => cli.root()?.join(SNAPSHOTS_DIRECTORY).join(&self.snapshot),
        };
        let settings = cli.settings()?;
        let mut restored = restore(&from, &self.to)?;
        // Verify the copy rather than the source, and do so before recovery can change it.
        restored.damage = look(cli, &self.to, &[], None)?.damage;
        check_trailing_markers(&self.to, &mut restored.damage)?;
        // Opening proves that the store works, and rewrites a damaged manifest copy.
        let reach = Reach::open_files(&self.to, &sized_for(cli, settings, &self.to))?;
        reach.note_restored(&from)?;
        reach.close()?;
        print(cli, &restored)?;
        Ok(if restored.damage.is_empty() && restored.manifest.is_empty() { Exit::Well } else { Exit::Found })
    }
}

/// Checks the durability markers that follow each segment's last record, where verification stops.
fn check_trailing_markers(root: &Path, damage: &mut Vec<Damage>) -> Result<(), OpsError> {
    let view = View::open(root)?;
    for segment in view.read()?.logs.iter().flat_map(|log| &log.segments) {
        let (name, Offset(end)) = (directory_name(&segment.id).to_string(), segment.end.unwrap_or(segment.base));
        if damage.iter().any(|known| known.segment == name) {
            continue;
        }
        view.batches(segment, Offset(end), |stretch| {
            if let Stretch::Damage(from, to) = stretch {
                damage.push(Damage {
                    segment: name.clone(),
                    kind: DamageKind::Stretch,
                    position: Some(from.0),
                    until: Some(to.0),
                    from_offset: end,
                    to_offset: end,
                    reason: "corrupt durability marker; no records are lost".to_owned(),
                });
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(())
}
