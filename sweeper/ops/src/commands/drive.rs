//! `drive`, and how the other commands treat a node with several drives.

use super::orphans::OrphansCommand;
use crate::cli::{Cli, Command};
use crate::desk::{self, DriveChange, Operation};
use crate::error::{Exit, OpsError};
use crate::print::{print, print_json, print_text, titled};
use crate::reach::Reach;
use crate::text::{bytes, escaped};
use crate::wire::Done;
use std::path::Path;
use strandline_sweeper::node::{Discovery, DriveInfo};

#[derive(clap::Subcommand)]
pub(super) enum DriveCommand {
    /// List the drives. The exit code is 1 if one is offline or lacks partitions.
    #[command(after_help = "Example:\n  strandline drive list")]
    List,
    #[command(flatten)]
    Change(DriveChange),
}

impl DriveCommand {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, OpsError> {
        let reach = Reach::open_any_drive(cli)?;
        let DriveCommand::Change(mut change) = self else {
            let exit = list(cli, &reach.perform::<Vec<DriveInfo>>(Operation::Drives {})?)?;
            return reach.close().map(|()| exit);
        };
        if let DriveChange::Retire { drive, discard: true, yes } = change {
            super::prompt::require(
                yes,
                &format!("This permanently gives up the records and offsets of drive {drive}."),
            )?;
        }
        if let DriveChange::Add { path } = &mut change {
            *path = std::path::absolute(&path)
                .map_err(|error| OpsError::new(Exit::Usage, "bad_usage", error.to_string()))?;
        }
        print(cli, &reach.perform::<Done>(Operation::ChangeDrive(change))?)?;
        reach.wait_for_removal();
        reach.close().map(|()| Exit::Well)
    }
}

fn list(cli: &Cli, drives: &[DriveInfo]) -> Result<Exit, OpsError> {
    let row = |drive: &DriveInfo| {
        let [free, size] = [drive.free_bytes, drive.total_bytes]
            .map(|size| if drive.total_bytes > 0 { bytes(size) } else { "-".to_owned() });
        let status = format!("{:?}", drive.status).to_lowercase();
        [
            drive.number.to_string(),
            status,
            drive.partitions.to_string(),
            free,
            size,
            escaped(&drive.path.to_string_lossy()),
        ]
    };
    let mut text = titled(["drive", "status", "partitions", "free", "size", "directory"], drives.iter().map(row));
    for DriveInfo { number, cause, remote_url, missing_partitions, .. } in drives {
        if *missing_partitions > 0 {
            text += &format!(
                "drive {number} lacks {missing_partitions} of its partitions: see `strandline drive recreate --help`\n"
            );
        }
        text.extend(remote_url.iter().map(|url| format!("drive {number} uploads to {}\n", escaped(url))));
        text.extend(cause.iter().map(|cause| format!("drive {number} is offline: {}\n", escaped(cause))));
    }
    if cli.json { print_json(&serde_json::json!({ "drives": drives })) } else { print_text(&text) }?;
    Ok(if drives.iter().any(|drive| drive.cause.is_some() || drive.missing_partitions > 0) {
        Exit::Found
    } else {
        Exit::Well
    })
}

/// The drives of the node at `--root`, if it has several.
pub(super) fn several(cli: &Cli) -> Option<Discovery> {
    Discovery::of(cli.root.as_ref()?).ok()?
}

pub(super) fn note_one_drive(cli: &Cli) {
    if let Some(number) = several(cli).and_then(|found| found.own_number()) {
        eprintln!("This covers only drive {number}. Repeat it with the --root of each other drive.");
    }
}

/// Runs a command on the drives that it is about.
pub(super) fn dispatch(cli: &Cli, run: fn(&Cli) -> Result<Exit, OpsError>) -> Result<Exit, OpsError> {
    let at = |root: &Path| Cli { root: Some(root.to_owned()), ..cli.clone() };
    match &cli.command {
        Command::Dump(dump) => {
            let found = several(cli).zip(desk::topic(&dump.what).ok());
            let own = found.and_then(|(found, topic)| found.paths_of(&topic).remove(&dump.range.unwrap_or(0)).map(at));
            return run(own.as_ref().unwrap_or(cli));
        }
        Command::Du(_)
        | Command::Doctor(_)
        | Command::Verify(_)
        | Command::Repair(_)
        | Command::Sweep(_)
        | Command::Compact(_)
        | Command::Snapshot(_)
        | Command::Orphans(OrphansCommand::List) => {}
        _ => return run(cli),
    }
    // JSON stays one document.
    let Some(found) = several(cli).filter(|_| !cli.json) else {
        note_one_drive(cli);
        return run(cli);
    };
    let mut exits = Vec::new();
    for (number, root, is_present) in found.drives() {
        print_text(&format!("== drive {number}: {}\n", escaped(&root.to_string_lossy())))?;
        let absent = || Err(OpsError::new(Exit::Failed, "drive_offline", format!("drive {number} is offline")));
        match if is_present { run(&at(root)) } else { absent() } {
            Err(error) if error.code == "no_such_topic" => print_text("The topic has no partition here.\n")?,
            result => exits.push(result.inspect_err(|error| _ = error.tell(false)).unwrap_or_else(|error| error.exit)),
        }
    }
    Ok(exits.into_iter().max_by_key(|exit| *exit as u8).unwrap_or(Exit::Refused))
}
