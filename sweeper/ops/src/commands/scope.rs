//! Which drives a command covers.

use super::orphans::OrphansCommand;
use super::snapshot::SnapshotCommand;
use crate::cli::{Command, Globals};
use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::print::{capture, print_json, print_text};
use crate::service::{self, OnDrive};
use crate::store_handle::check_store;
use crate::target::{self, DriveRoot, Target, at};
use crate::text::escaped;
use serde_json::{Value, json};
use strandline_sweeper::node::Discovery;

/// The drive layout (the assignment of partitions to drives) at `--root`. If there is one, the files under `--root` are
/// only a part of the node.
pub(super) fn layout(globals: &Globals) -> Option<Discovery> {
    target::discover(globals, globals.root.as_ref()?).ok()?
}

/// Prints a note if the target is one of several drives.
pub(super) fn note_one_drive(target: &Target, remedy: &str) {
    match target {
        Target::Drive { number, .. } => eprintln!("This covers only drive {number}. {remedy}"),
        Target::Detached(..) => eprintln!("This covers only one drive. {remedy}"),
        _ => {}
    }
}

pub(super) const HAS_FURTHER_DRIVES: &str = "Its node has further drives.";

/// Runs a command on the drives that it is about, by pointing `--root` at each.
pub(super) fn dispatch(
    globals: &Globals,
    command: &Command,
    run: impl Fn(&Globals) -> Result<Exit, OpsError>,
) -> Result<Exit, OpsError> {
    use Command::*;
    let globals = &with_scope(globals, command)?;
    match command {
        // These need no store, or find its drives themselves.
        Config(_) | Completions(_) | Man(_) | Serve(_) | Restore(_) | Backup(_) | Audit(_) | Key(_) => run(globals),
        Ls(_) => {
            note_partial_copy(globals)?;
            run_on_files(&for_listing(globals)?, run)
        }
        Policy(_) => run(&for_listing(globals)?),
        Dump(dump) => {
            note_partial_copy(globals)?;
            run_on_files(&for_dump(globals, dump)?, run)
        }
        Snapshot(SnapshotCommand::Take { .. }) if globals.all_drives => run(&target::for_node(globals)?),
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
        | Orphans(OrphansCommand::Restore { .. } | OrphansCommand::Drop { .. }) => run(&target::for_node(globals)?),
        Du(_)
        | Doctor(_)
        | Verify(_)
        | Repair(_)
        | Sweep(_)
        | Compact(_)
        | Snapshot(_)
        | Orphans(OrphansCommand::List) => on_each_by_default(globals, run),
        MoveBucket | Orphans(OrphansCommand::Confirm(_)) => {
            let target = Target::covering(globals)?;
            if globals.all_drives {
                return on_all(globals, &target, run);
            }
            run(globals).inspect(|_| note_one_drive(&target, HAS_FURTHER_DRIVES))
        }
        Reattach(_) => {
            let exit = run(globals)?;
            // Only now may the root be a store again.
            if let Ok(target) = Target::resolve(globals) {
                note_one_drive(&target, "Each file system has its own lost+found.");
            }
            Ok(exit)
        }
    }
}

/// Extends a command to all drives where that is the default. Fails if it would silently cover only a part of the node.
fn with_scope(globals: &Globals, command: &Command) -> Result<Globals, OpsError> {
    use Command::*;
    if matches!(command, Backup(_) | Verify(_))
        && !globals.this_drive
        && let Ok(Target::Detached(mut error)) = Target::resolve(globals)
    {
        error.message += ". To cover only the drive at --root, add --this-drive";
        return Err(error);
    }
    let is_per_drive = matches!(
        command,
        Backup(_) | MoveBucket | Orphans(OrphansCommand::Confirm(_)) | Snapshot(SnapshotCommand::Take { .. })
    );
    let is_extended = is_per_drive
        && !globals.this_drive
        && matches!(Target::resolve(globals)?, Target::Drive { .. } | Target::Node(_));
    Ok(Globals { all_drives: globals.all_drives || is_extended, ..globals.clone() })
}

/// Runs a command that is about the files of one store.
fn on_each_by_default(globals: &Globals, run: impl Fn(&Globals) -> Result<Exit, OpsError>) -> Result<Exit, OpsError> {
    match Target::covering(globals)? {
        target if globals.all_drives => on_all(globals, &target, run),
        Target::Drive { node, .. } | Target::Node(node) if !globals.this_drive => on_each(globals, &node.drives, run),
        backup @ Target::NodeBackup(_) => on_all(globals, &backup, run),
        target => {
            note_one_drive(&target, HAS_FURTHER_DRIVES);
            run(globals)
        }
    }
}

/// Prints a note if a command that is about the node cannot reach its other drives.
fn note_partial_copy(globals: &Globals) -> Result<(), OpsError> {
    // A server answers for all drives, of which one may hang.
    let is_served = globals.root.as_deref().is_some_and(|root| Client::find(root).is_some());
    if is_served || globals.this_drive {
        return Ok(());
    }
    match Target::covering(globals)? {
        Target::NodeBackup(_) if !globals.all_drives => {}
        Target::NodeBackup(_) | Target::Detached(_) => {
            eprintln!("In a backup or a copy, this command covers only the drive at --root.");
        }
        _ => {}
    }
    Ok(())
}

/// Runs a command that shows records. A stopped store may have its latest ones only in a journal, so that is checked.
fn run_on_files(globals: &Globals, run: impl Fn(&Globals) -> Result<Exit, OpsError>) -> Result<Exit, OpsError> {
    let exit = run(globals)?;
    let root = globals.root()?;
    if Client::find(root).is_some() {
        return Ok(exit);
    }
    let damage = crate::metadata::journal_damage(root)?.into_iter();
    Ok(report_damage(&Vec::from_iter(damage.map(|line| format!("{line}, so the latest records may be absent"))), exit))
}

/// [`target::for_node`], for a command that also reads the backup of one drive.
fn for_listing(globals: &Globals) -> Result<Globals, OpsError> {
    if globals.root.as_deref().is_some_and(|root| check_store(root).is_err()) {
        Target::resolve(globals)?.refuse_node_backup(globals)?;
    }
    target::for_node(globals)
}

/// Points `--root` at the drive that has the partition or segment.
fn for_dump(globals: &Globals, dump: &super::dump::Dump) -> Result<Globals, OpsError> {
    let target = Target::resolve(globals)?;
    target.refuse_node_backup(globals)?;
    if globals.this_drive {
        return Ok(globals.clone());
    }
    if let Ok(topic) = service::topic(&dump.what)
        && let Some(drive) = target.drive_of(&topic, dump.range.unwrap_or(0))
    {
        return Ok(at(globals, drive.require()?));
    }
    let globals = if matches!(target, Target::Node(_)) { target.for_node(globals) } else { globals.clone() };
    if let Ok(segment) = service::segment(&dump.what)
        && !globals.root()?.join(&dump.what).exists()
        && let Some(drive) = target.drive_of(&segment.log.topic, segment.log.partition.get())
    {
        return Ok(at(&globals, drive.require()?));
    }
    Ok(globals)
}

/// Runs a command with `--all-drives`. Its JSON has the same form for any number of drives.
pub(super) fn on_all(
    globals: &Globals,
    target: &Target,
    run: impl Fn(&Globals) -> Result<Exit, OpsError>,
) -> Result<Exit, OpsError> {
    let exit = on_each(globals, &target.drives()?, run)?;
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
fn on_each(
    globals: &Globals,
    drives: &[DriveRoot],
    run: impl Fn(&Globals) -> Result<Exit, OpsError>,
) -> Result<Exit, OpsError> {
    let mut exits = Vec::new();
    let mut documents = Vec::new();
    for drive in drives {
        let run = || run(&at(globals, drive.require()?));
        let (result, output) = match globals.json {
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
            _ if globals.json => {}
            Err(error) if error.code == "no_such_topic" => print_text("The topic has no partition here.\n")?,
            Err(error) => _ = error.tell(false),
            Ok(_) => {}
        }
        exits.extend(not_applicable.is_none().then(|| result.as_ref().map_or_else(|error| error.exit, |exit| *exit)));
        let output = Vec::from_iter(output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
        documents.push(OnDrive::new(drive.number, &drive.path, result.map(|_| output)));
    }
    if globals.json {
        print_json(&json!({ "drives": documents }))?;
    }
    Ok(exits.into_iter().max_by_key(|exit| *exit as u8).unwrap_or(Exit::Refused))
}
