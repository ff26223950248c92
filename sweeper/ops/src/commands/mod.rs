//! CLI subcommands and their dispatch.

pub(crate) mod audit;
pub(crate) mod backup;
mod bucket;
pub(crate) mod clock;
pub(crate) mod completions;
pub(crate) mod config;
mod confirm;
pub(crate) mod debug_bundle;
pub(crate) mod doctor;
pub(crate) mod drive;
pub(crate) mod du;
pub(crate) mod dump;
mod expiring;
pub(crate) mod explain;
mod follow;
pub(crate) mod group;
pub(crate) mod key;
mod key_usage;
pub(crate) mod ls;
pub(crate) mod man;
pub(crate) mod orphans;
pub(crate) mod pass;
pub(crate) mod policy;
mod prompt;
pub(crate) mod reattach;
pub(crate) mod repair;
mod repair_from;
pub(crate) mod replication;
pub(crate) mod restamp;
pub(crate) mod restore;
mod restore_node;
mod scope;
pub(crate) mod snapshot;
pub(crate) mod topic;
pub(crate) mod trim;
pub(crate) mod upgrade;
pub(crate) mod verify;
mod verify_segments;

use crate::cli::{Cli, Command, Globals};
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::request::AdminRequest;
use crate::store_handle::StoreHandle;
use crate::target::Target;
use clap::{CommandFactory, FromArgMatches};
use serde::Serialize;
use serde::de::DeserializeOwned;
use snapshot::SnapshotCommand;
use std::fmt::Display;

/// The syntax of the command line.
#[must_use]
pub fn syntax() -> clap::Command {
    Cli::command()
}

/// Runs a command line, whose first argument is the program's name, and prints its result or its error. Unlike
/// [`run_matches`], it installs signal handlers that clean up after a backup.
#[must_use]
pub fn main(arguments: &[std::ffi::OsString]) -> Exit {
    let matches = match syntax().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() && arguments.iter().any(|argument| argument == "--json") => {
            return bad_usage(error).tell(true);
        }
        Err(error) => error.exit(),
    };
    if matches.subcommand_name() == Some("backup")
        && let Err(error) = crate::backups::catch_signals()
    {
        eprintln!("warning: an interruption would leave the backup's snapshot: {error}");
    }
    run_matches(&matches).unwrap_or_else(|error| error.tell(matches.get_flag("json")))
}

/// Runs a command that [`syntax`] has parsed.
///
/// # Errors
/// The command was rejected or failed; the [`OpsError`] carries the exit code.
pub fn run_matches(matches: &clap::ArgMatches) -> Result<Exit, OpsError> {
    let Cli { globals, command } = Cli::from_arg_matches(matches).map_err(bad_usage)?;
    scope::dispatch(&globals, &command, |globals| run_at_root(globals, &command))
}

fn bad_usage(error: clap::Error) -> OpsError {
    OpsError::new(Exit::Usage, "bad_usage", error.to_string().trim_end())
}

fn run_at_root(globals: &Globals, command: &Command) -> Result<Exit, OpsError> {
    match command {
        Command::Ls(ls) => ls.run(globals),
        Command::Du(du) => du.run(globals),
        Command::Doctor(doctor) => doctor.run(globals),
        Command::Verify(verify) => verify.run(globals),
        Command::Repair(repair) => repair.run(globals),
        Command::Dump(dump) => dump.run(globals),
        Command::Explain(explain) => explain.run(globals),
        Command::Policy(policy) => policy.run(globals),
        Command::Sweep(sweep) => sweep.run(globals),
        Command::Compact(compact) => compact.run(globals),
        Command::Orphans(orphans) => orphans.run(globals),
        Command::Snapshot(SnapshotCommand::Take { name }) if globals.all_drives => snapshot::take_all(globals, name),
        Command::Snapshot(snapshot) => snapshot.run(globals),
        Command::Restore(restore) => restore.run(globals),
        Command::Config(config) => config.run(globals),
        Command::Trim(trim) => trim.run(globals),
        Command::Restamp(restamp) => restamp.run(globals),
        Command::Clock(clock) => clock.run(globals),
        Command::Upgrade(upgrade) => upgrade.run(globals),
        Command::Serve(serve) => serve.run(globals),
        Command::Completions(completions) => completions.run(),
        Command::Man(man) => man.run(),
        Command::Backup(backup) => backup.run(globals, &Target::resolve(globals)?),
        Command::DebugBundle(bundle) => bundle.run(globals),
        Command::Drive(drive) => drive.clone().run(globals),
        Command::Topic(topic) => topic.clone().run(globals),
        Command::Seal(seal) => seal.clone().run(globals),
        Command::Group(group) => group.clone().run(globals),
        Command::Replication(replication) => replication.clone().run(globals),
        Command::Key(key) => key.run(globals),
        Command::MoveBucket => bucket::move_bucket(globals),
        Command::Audit(audit) => audit.run(globals, &Target::covering(globals)?),
        Command::Reattach(reattach) => reattach.run(globals.root()?, globals.json),
    }
}

/// Sends one request to the store and prints the response.
fn run_request<T: Serialize + DeserializeOwned + Display>(
    globals: &Globals,
    request: AdminRequest,
) -> Result<T, OpsError> {
    let handle = StoreHandle::open_for(globals, &request)?;
    let frees = matches!(
        request,
        AdminRequest::Sweep { dry_run: false } | AdminRequest::Compact { dry_run: false } | AdminRequest::Trim { .. }
    );
    let response = handle.request(request)?;
    // Print before closing: the response is valid even if closing fails.
    print(globals, &response)?;
    if frees {
        handle.wait_for_removal();
    }
    handle.close()?;
    Ok(response)
}
