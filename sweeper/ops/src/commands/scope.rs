//! Which drives a command covers.

use super::orphans::OrphansCommand;
use super::snapshot::SnapshotCommand;
use crate::cli::{Cli, Command};
use crate::desk::{self, OnDrive};
use crate::error::{Exit, OpsError};
use crate::print::{capture, print_json, print_text};
use crate::store_handle::check_store;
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

/// Runs a command on the drives that it is about, by pointing `--root` at each.
pub(super) fn dispatch(
    cli: &Cli,
    command: &Command,
    run: impl Fn(&Cli) -> Result<Exit, OpsError>,
) -> Result<Exit, OpsError> {
    use Command::*;
    match command {
        // These need no store, or find its drives themselves.
        Config(_) | Completions(_) | Man(_) | Serve(_) | Restore(_) | Backup(_) | Audit(_) | Key(_) => run(cli),
        Ls(_) => {
            note_partial_copy(cli)?;
            run(&for_listing(cli)?)
        }
        Policy(_) => run(&for_listing(cli)?),
        Dump(dump) => {
            note_partial_copy(cli)?;
            run(&for_dump(cli, dump)?)
        }
        Snapshot(SnapshotCommand::Take { .. }) if cli.all_drives => run(&target::for_node(cli)?),
        Explain(_)
        | Trim(_)
        | Restamp(_)
        | Clock(_)
        | Upgrade(_)
        | DebugBundle(_)
        | Drive(_)
        | Topic(_)
        | Seal(_)
        | Group(_)
        | Replication(_)
        | Orphans(OrphansCommand::Restore { .. } | OrphansCommand::Drop { .. }) => run(&target::for_node(cli)?),
        Du(_)
        | Doctor(_)
        | Verify(_)
        | Repair(_)
        | Sweep(_)
        | Compact(_)
        | Snapshot(_)
        | Orphans(OrphansCommand::List) => on_each_by_default(cli, run),
        MoveBucket | Orphans(OrphansCommand::Confirm(_)) => {
            let target = Target::covering(cli)?;
            if cli.all_drives {
                return on_all(cli, &target, run);
            }
            run(cli).inspect(|_| note_one_drive(&target, USE_ALL_DRIVES))
        }
        Reattach(_) => {
            let exit = run(cli)?;
            // Only now may the root be a store again.
            if let Ok(target) = Target::resolve(cli) {
                note_one_drive(&target, "Each file system has its own lost+found.");
            }
            Ok(exit)
        }
    }
}

/// Runs a command that is about the files of one store.
fn on_each_by_default(cli: &Cli, run: impl Fn(&Cli) -> Result<Exit, OpsError>) -> Result<Exit, OpsError> {
    match Target::covering(cli)? {
        target if cli.all_drives => on_all(cli, &target, run),
        // Without `--all-drives`, JSON output has the form for one drive.
        Target::Drive { node, .. } | Target::Node(node) if !cli.json => on_each(cli, &node.drives, run),
        backup @ Target::NodeBackup(_) => on_all(cli, &backup, run),
        target => {
            note_one_drive(&target, USE_ALL_DRIVES);
            run(cli)
        }
    }
}

/// Prints a note if `--all-drives` cannot extend a command to the other drives.
fn note_partial_copy(cli: &Cli) -> Result<(), OpsError> {
    if cli.all_drives && matches!(Target::covering(cli)?, Target::NodeBackup(_) | Target::Detached(_)) {
        eprintln!("In a backup or a copy, this command covers only the drive at --root.");
    }
    Ok(())
}

/// [`target::for_node`], for a command that also reads the backup of one drive.
fn for_listing(cli: &Cli) -> Result<Cli, OpsError> {
    if cli.root.as_deref().is_some_and(|root| check_store(root).is_err()) {
        Target::resolve(cli)?.refuse_node_backup(cli)?;
    }
    target::for_node(cli)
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
