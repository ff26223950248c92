//! CLI subcommands and their dispatch.

mod audit;
mod backup;
mod bucket;
pub mod clock;
pub mod completions;
pub mod config;
mod confirm;
mod debug_bundle;
pub mod doctor;
mod drive;
pub mod du;
pub mod dump;
mod expiring;
pub mod explain;
mod follow;
mod group;
mod key;
mod key_usage;
pub mod ls;
pub mod man;
pub mod orphans;
pub mod pass;
pub mod policy;
mod prompt;
mod reattach;
pub mod repair;
mod repair_from;
mod replication;
pub mod restamp;
pub mod restore;
mod restore_node;
mod scope;
pub mod snapshot;
mod topic;
pub mod trim;
pub mod upgrade;
pub mod verify;
mod verify_segments;

use crate::ask::AdminRequest;
use crate::cli::{Cli, Command};
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::store_handle::StoreHandle;
use crate::target::{Target, for_node};
use clap::{Args, CommandFactory, FromArgMatches, Subcommand};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Display;

/// The subcommands added since the release of [`Command`], where new variants would break callers.
#[derive(Subcommand)]
enum ExtraCommand {
    /// Copy a verified snapshot to another directory, sharing what is unchanged with the previous backup.
    #[command(after_help = "Example:\n  strandline backup /backup/broker-1")]
    Backup(backup::Backup),
    /// Write the store's state and settings to a file for a bug report, without records or secrets.
    #[command(after_help = "Example:\n  strandline debug-bundle bundle.json")]
    DebugBundle(debug_bundle::DebugBundle),
    /// List, add, cordon, drain or retire drives.
    #[command(subcommand, after_help = "Example:\n  strandline drive list")]
    Drive(drive::DriveCommand),
    /// Create, change or delete a topic.
    #[command(subcommand, after_help = "Example:\n  strandline topic create clicks --partitions 12")]
    Topic(topic::TopicCommand),
    /// Seal a topic's active segments, so that retention, compaction and uploads apply to them.
    #[command(after_help = "Example:\n  strandline seal clicks --range 3")]
    Seal(topic::Seal),
    /// List the consumer groups of a running broker, reset their offsets or delete one.
    #[command(subcommand, after_help = "Example:\n  strandline group list")]
    Group(group::GroupCommand),
    /// Show the roles of partitions and the lag of their replicas, or reset a replica.
    #[command(subcommand, after_help = "Example:\n  strandline replication list")]
    Replication(replication::ReplicationCommand),
    /// Generate or rotate the master key for encryption.
    #[command(subcommand, after_help = "Example:\n  strandline key generate master.key")]
    Key(key::KeyCommand),
    /// Move a stopped store to the empty prefix at remote.url. Copy the objects of evicted segments there first.
    #[command(after_help = "Example:\n  strandline --config new-bucket.toml move-bucket")]
    MoveBucket,
}

/// The whole command line: [`Cli`], whose enums cannot grow, and the subcommands added since.
#[must_use]
pub fn syntax() -> clap::Command {
    let extra = ExtraCommand::augment_subcommands(clap::Command::new("added"));
    Cli::command()
        .arg(
            clap::arg!(--"all-drives" "Cover all drives of the node, with a command that covers only that of --root")
                .global(true),
        )
        .subcommands(extra.get_subcommands().cloned())
        .subcommand(audit::Audit::augment_args(clap::Command::new("audit")))
        .subcommand(reattach::Reattach::augment_args(clap::Command::new("reattach")))
        .mut_subcommand("policy", |policy| {
            let force = clap::arg!(--force "Do it even if the topic is compacted and would no longer be");
            policy.mut_subcommand("bind", |bind| bind.arg(&force)).mut_subcommand("unbind", |unbind| unbind.arg(&force))
        })
        .mut_subcommand("orphans", |orphans| {
            orphans.subcommand(confirm::Confirm::augment_args(clap::Command::new("confirm")))
        })
}

/// Runs a command line, whose first argument is the program's name, and prints its result or its error.
#[must_use]
pub fn main(arguments: &[std::ffi::OsString]) -> Exit {
    let matches = match syntax().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() && arguments.iter().any(|argument| argument == "--json") => {
            return OpsError::new(Exit::Usage, "bad_usage", error.to_string().trim_end()).tell(true);
        }
        Err(error) => error.exit(),
    };
    catch_signals(&matches);
    run_matches(&matches).unwrap_or_else(|error| error.tell(matches.get_flag("json")))
}

/// Runs a command that [`syntax`] has parsed.
///
/// # Errors
/// As [`run`].
pub fn run_matches(matches: &clap::ArgMatches) -> Result<Exit, OpsError> {
    let usage = |error: clap::Error| OpsError::new(Exit::Usage, "bad_usage", error.to_string());
    // The extra commands read only the global options of `Cli`, so any `command` will do.
    let (root, config) = (matches.get_one("root").cloned(), matches.get_one("config").cloned());
    let cli = &Cli { root, config, json: matches.get_flag("json"), command: Command::Doctor(doctor::Doctor {}) };
    let all_drives = matches.try_get_one("all-drives").is_ok_and(|flag| flag == Some(&true));
    let per_drive = |run: &dyn Fn(&Cli) -> Result<Exit, OpsError>| {
        let target = Target::covering(cli, all_drives)?;
        if all_drives {
            return scope::on_all(cli, &target, run);
        }
        run(cli).inspect(|_| scope::note_one_drive(&target, scope::USE_ALL_DRIVES))
    };
    match matches.subcommand().map(|(name, args)| (name, args, args.subcommand())) {
        Some(("audit", args, _)) => {
            let audit = audit::Audit::from_arg_matches(args).map_err(usage)?;
            audit.run(cli, &Target::covering(cli, all_drives)?, all_drives)
        }
        Some(("reattach", args, _)) => {
            let exit = reattach::Reattach::from_arg_matches(args).map_err(usage)?.run(cli.root()?, cli.json);
            if exit.is_ok()
                && let Ok(target) = Target::resolve(cli)
            {
                scope::note_one_drive(&target, "Each file system has its own lost+found.");
            }
            exit
        }
        Some(("orphans", _, Some(("confirm", args)))) => {
            let confirm = confirm::Confirm::from_arg_matches(args).map_err(usage)?;
            per_drive(&|cli| confirm.run(cli.root()?, cli.json))
        }
        Some(("policy", _, Some(("bind" | "unbind", args)))) if args.get_flag("force") => {
            let text = |name| args.try_get_one::<String>(name).ok().flatten().cloned();
            let binding = crate::desk::Operation::ForceBinding {
                topic: text("topic").unwrap_or_default(),
                policy: text("policy"),
            };
            topic::perform(&for_node(cli)?, binding)
        }
        Some((name, ..)) if ExtraCommand::has_subcommand(name) => {
            match ExtraCommand::from_arg_matches(matches).map_err(usage)? {
                ExtraCommand::Backup(backup) => backup.run(cli, &Target::resolve(cli)?, all_drives),
                ExtraCommand::Drive(drive) => drive.run(&for_node(cli)?),
                ExtraCommand::DebugBundle(bundle) => bundle.run(&for_node(cli)?),
                ExtraCommand::Topic(topic) => topic.run(&for_node(cli)?),
                ExtraCommand::Seal(seal) => seal.run(&for_node(cli)?),
                ExtraCommand::Group(group) => group.run(&for_node(cli)?),
                ExtraCommand::Replication(replication) => replication.run(&for_node(cli)?),
                ExtraCommand::Key(key) => key.run(cli),
                ExtraCommand::MoveBucket => per_drive(&bucket::move_bucket),
            }
        }
        _ => match &Cli::from_arg_matches(matches).map_err(usage)? {
            Cli { command: Command::Snapshot(snapshot::SnapshotCommand::Take { name }), .. } if all_drives => {
                snapshot::take_all(&for_node(cli)?, name)
            }
            cli if all_drives && scope::is_per_drive(&cli.command) => {
                scope::on_all(cli, &Target::covering(cli, true)?, run_at_root)
            }
            cli @ Cli { command: Command::Ls(_) | Command::Dump(_), .. } if all_drives => {
                if let Target::NodeBackup(_) | Target::Detached(_) = Target::covering(cli, true)? {
                    eprintln!("In a backup or a copy, this command covers only the drive at --root.");
                }
                run(cli)
            }
            cli => run(cli),
        },
    }
}

/// Runs the parsed command.
///
/// # Errors
/// The command was rejected or failed; the [`OpsError`] carries the exit code.
pub fn run(cli: &Cli) -> Result<Exit, OpsError> {
    scope::dispatch(cli, run_at_root)
}

fn run_at_root(cli: &Cli) -> Result<Exit, OpsError> {
    match &cli.command {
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
    }
}

/// Sends one request to the store and prints the response.
fn run_request<T: Serialize + DeserializeOwned + Display>(cli: &Cli, request: AdminRequest) -> Result<T, OpsError> {
    let handle = StoreHandle::open(cli)?;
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

/// Installs signal handlers that clean up after a command. An application that embeds the commands keeps its own.
#[doc(hidden)]
pub fn catch_signals(matches: &clap::ArgMatches) {
    if matches.subcommand_name() == Some("backup")
        && let Err(error) = crate::backups::catch_signals()
    {
        eprintln!("warning: an interruption would leave the backup's snapshot: {error}");
    }
}
