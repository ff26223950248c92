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

use crate::ask::AdminRequest;
use crate::cli::{Cli, Command, CommandLine};
use crate::error::{Exit, OpsError};
use crate::print::print;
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
    CommandLine::command()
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
    let CommandLine { cli, command } = CommandLine::from_arg_matches(matches).map_err(bad_usage)?;
    scope::dispatch(&cli, &command, |cli| run_at_root(cli, &command))
}

fn bad_usage(error: clap::Error) -> OpsError {
    OpsError::new(Exit::Usage, "bad_usage", error.to_string().trim_end())
}

fn run_at_root(cli: &Cli, command: &Command) -> Result<Exit, OpsError> {
    match command {
        Command::Ls(ls) => ls.run(cli),
        Command::Du(du) => du.run(cli),
        Command::Doctor(doctor) => doctor.run(cli),
        Command::Verify(verify) => verify.run(cli),
        Command::Repair(repair) => repair.run(cli),
        Command::Dump(dump) => dump.run(cli),
        Command::Explain(explain) => explain.run(cli),
        Command::Policy(policy) => policy.run(cli),
        Command::Sweep(sweep) => sweep.run(cli),
        Command::Compact(compact) => compact.run(cli),
        Command::Orphans(orphans) => orphans.run(cli),
        Command::Snapshot(SnapshotCommand::Take { name }) if cli.all_drives => snapshot::take_all(cli, name),
        Command::Snapshot(snapshot) => snapshot.run(cli),
        Command::Restore(restore) => restore.run(cli),
        Command::Config(config) => config.run(cli),
        Command::Trim(trim) => trim.run(cli),
        Command::Restamp(restamp) => restamp.run(cli),
        Command::Clock(clock) => clock.run(cli),
        Command::Upgrade(upgrade) => upgrade.run(cli),
        Command::Serve(serve) => serve.run(cli),
        Command::Completions(completions) => completions.run(),
        Command::Man(man) => man.run(),
        Command::Backup(backup) => backup.run(cli, &Target::resolve(cli)?),
        Command::DebugBundle(bundle) => bundle.run(cli),
        Command::Drive(drive) => drive.clone().run(cli),
        Command::Topic(topic) => topic.clone().run(cli),
        Command::Seal(seal) => seal.clone().run(cli),
        Command::Group(group) => group.clone().run(cli),
        Command::Replication(replication) => replication.clone().run(cli),
        Command::Key(key) => key.run(cli),
        Command::MoveBucket => bucket::move_bucket(cli),
        Command::Audit(audit) => audit.run(cli, &Target::covering(cli)?),
        Command::Reattach(reattach) => reattach.run(cli.root()?, cli.json),
    }
}

/// Sends one request to the store and prints the response.
fn run_request<T: Serialize + DeserializeOwned + Display>(cli: &Cli, request: AdminRequest) -> Result<T, OpsError> {
    let handle = StoreHandle::open_for(cli, &request)?;
    let frees = matches!(
        request,
        AdminRequest::Sweep { dry_run: false } | AdminRequest::Compact { dry_run: false } | AdminRequest::Trim { .. }
    );
    let response = handle.request(request)?;
    // Print before closing: the response is valid even if closing fails.
    print(cli, &response)?;
    if frees {
        handle.wait_for_removal();
    }
    handle.close()?;
    Ok(response)
}
