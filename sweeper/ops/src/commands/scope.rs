//! Which drives a command covers.

use super::orphans::OrphansCommand;
use crate::cli::{Cli, Command};
use crate::desk::{self, OnDrive};
use crate::error::{Exit, OpsError};
use crate::print::{capture, print_json, print_text};
use crate::target::{self, DriveRoot, Target, at};
use crate::text::escaped;
use serde_json::{Value, json};
use strandline_sweeper::node::Discovery;

/// The drive layout (the assignment of partitions to drives) at `--root`. If there is one, the files under `--root` are
/// only a part of the node.
pub(super) fn layout(cli: &Cli) -> Option<Discovery> {
    Discovery::of(cli.root.as_ref()?).ok()?
}

/// Prints a note if the target is one of several drives.
pub(super) fn note_one_drive(target: &Target, remedy: &str) {
    match target {
        Target::Drive { number, .. } => eprintln!("This covers only drive {number}. {remedy}"),
        Target::Detached(..) => eprintln!("This covers only one drive. {remedy}"),
        _ => {}
    }
}

pub(super) const USE_ALL_DRIVES: &str = "Add --all-drives to cover the node.";

/// Whether a command is about the files of one store.
pub(super) fn is_per_drive(command: &Command) -> bool {
    use Command::*;
    matches!(
        command,
        Du(_) | Doctor(_) | Verify(_) | Repair(_) | Sweep(_) | Compact(_) | Snapshot(_) | Orphans(OrphansCommand::List)
    )
}

/// Runs a command without `--all-drives` on the drives that it is about.
pub(super) fn dispatch(cli: &Cli, run: fn(&Cli) -> Result<Exit, OpsError>) -> Result<Exit, OpsError> {
    if let Command::Dump(dump) = &cli.command {
        return run(&for_dump(cli, dump)?);
    }
    if matches!(
        cli.command,
        Command::Config(_) | Command::Completions(_) | Command::Man(_) | Command::Serve(_) | Command::Restore(_)
    ) {
        return run(cli);
    }
    if !is_per_drive(&cli.command) {
        return run(&target::for_node(cli)?);
    }
    match Target::resolve(cli)? {
        // For compatibility, JSON output is that of the named drive.
        Target::Drive { node, .. } | Target::Node(node) if !cli.json => on_each(cli, &node.drives, run),
        backup @ Target::NodeBackup(_) => on_all(cli, &backup, run),
        target => {
            note_one_drive(&target, USE_ALL_DRIVES);
            run(cli)
        }
    }
}

/// Points `--root` at the drive that has the partition or segment.
fn for_dump(cli: &Cli, dump: &super::dump::Dump) -> Result<Cli, OpsError> {
    let target = Target::resolve(cli)?;
    target.refuse_node_backup(cli)?;
    if let Ok(topic) = desk::topic(&dump.what)
        && let Some(drive) = target.drive_of(&topic, dump.range.unwrap_or(0))
    {
        return Ok(at(cli, drive.require()?));
    }
    let cli = if matches!(target, Target::Node(_)) { target.for_node(cli) } else { cli.clone() };
    if let Ok(segment) = desk::segment(&dump.what)
        && !cli.root()?.join(&dump.what).exists()
        && let Some(drive) = target.drive_of(&segment.log.topic, segment.log.range.get())
    {
        return Ok(at(&cli, drive.require()?));
    }
    Ok(cli)
}

/// Runs a command with `--all-drives`. Its JSON has the same form for any number of drives.
pub(super) fn on_all(
    cli: &Cli,
    target: &Target,
    run: impl Fn(&Cli) -> Result<Exit, OpsError>,
) -> Result<Exit, OpsError> {
    let exit = on_each(cli, &target.drives()?, run)?;
    Ok(match target {
        Target::NodeBackup(backup) => report_damage(&backup.damage, exit),
        _ => exit,
    })
}

/// Prints damage that did not stop a command, and returns the command's exit code.
pub(super) fn report_damage(damage: &[String], exit: Exit) -> Exit {
    for line in damage {
        eprintln!("warning: {}", escaped(line));
    }
    if exit == Exit::Well && !damage.is_empty() { Exit::Found } else { exit }
}

/// Runs the command on each drive. Returns the highest exit code of the drives that it applies to.
fn on_each(cli: &Cli, drives: &[DriveRoot], run: impl Fn(&Cli) -> Result<Exit, OpsError>) -> Result<Exit, OpsError> {
    let mut exits = Vec::new();
    let mut documents = Vec::new();
    for drive in drives {
        let run = || run(&at(cli, drive.require()?));
        let (result, output) = match cli.json {
            true => capture(run),
            false => (
                print_text(&format!("== drive {}: {}\n", drive.number, escaped(&drive.path.to_string_lossy())))
                    .and_then(|()| run()),
                String::new(),
            ),
        };
        let not_applicable =
            result.as_ref().err().filter(|error| ["no_such_topic", "nothing_held"].contains(&&*error.code));
        match &result {
            _ if cli.json => {}
            Err(error) if error.code == "no_such_topic" => print_text("The topic has no partition here.\n")?,
            Err(error) => _ = error.tell(false),
            Ok(_) => {}
        }
        exits.extend(not_applicable.is_none().then(|| result.as_ref().map_or_else(|error| error.exit, |exit| *exit)));
        let output = Vec::from_iter(output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
        documents.push(OnDrive::new(drive.number, &drive.path, result.map(|_| output)));
    }
    if cli.json {
        print_json(&json!({ "drives": documents }))?;
    }
    Ok(exits.into_iter().max_by_key(|exit| *exit as u8).unwrap_or(Exit::Refused))
}
