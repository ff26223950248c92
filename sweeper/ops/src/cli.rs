//! Command-line syntax.

use crate::commands::{
    audit::Audit, backup::Backup, clock::Clock, completions::Completions, config::ConfigCommand,
    debug_bundle::DebugBundle, doctor::Doctor, drive::DriveCommand, du::Du, dump::Dump, explain::Explain,
    group::GroupCommand, key::KeyCommand, ls::Ls, man::Man, orphans::OrphansCommand, pass::Compact, pass::Sweep,
    policy::PolicyCommand, reattach::Reattach, repair::Repair, replication::ReplicationCommand, restamp::Restamp,
    restore::Restore, snapshot::SnapshotCommand, topic::Seal, topic::TopicCommand, trim::Trim, upgrade::Upgrade,
    verify::Verify,
};
use crate::error::{Exit, OpsError};
use crate::serve::Serve;
use crate::settings::Settings;
use clap::{Args, Parser, Subcommand};
use std::path::{Path, PathBuf};

/// Footer of the top-level help.
const EXITS: &str = "Exit codes:
  0  success
  1  problem found, such as corruption or a warning
  2  invalid usage or configuration
  3  request rejected; nothing changed
  4  store locked by a process without an admin socket
  5  disk or server failure

Example:
  strandline --root /var/lib/broker ls";

/// Inspect and administer a Strandline store, running or offline.
#[derive(Parser)]
#[command(name = "strandline", version, after_help = EXITS, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub globals: Globals,
    #[command(subcommand)]
    pub command: Command,
}

/// The options that every command takes.
#[derive(Clone, Debug, Args)]
pub(crate) struct Globals {
    /// Store directory.
    #[arg(long, short, global = true, env = "STRANDLINE_ROOT", value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// TOML configuration file.
    #[arg(long, global = true, env = "STRANDLINE_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Print results and errors as JSON.
    #[arg(long, global = true)]
    pub json: bool,
    /// Report by drive even if the node has only one, and extend one drive of a backup to the whole backup.
    #[arg(long, global = true)]
    pub all_drives: bool,
    /// Cover only the drive at --root, with `dump` or a command that runs on each drive of the node.
    #[arg(long, global = true, conflicts_with = "all_drives")]
    pub this_drive: bool,
}

/// Top-level subcommands.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// List topics, or the segments of one topic.
    #[command(after_help = "Example:\n  strandline ls clicks")]
    Ls(Ls),
    /// Show disk usage by topic and purpose.
    #[command(after_help = "Example:\n  strandline du")]
    Du(Du),
    /// Check the kernel, file system and resource limits, and measure flush latency.
    #[command(after_help = "Example:\n  strandline doctor")]
    Doctor(Doctor),
    /// Verify checksums and report corruption.
    #[command(after_help = "Example:\n  strandline verify clicks --jobs 4")]
    Verify(Verify),
    /// Rebuild corrupt segments from their valid batches, keeping the original files.
    #[command(after_help = "Example:\n  strandline repair --plan\n  strandline repair --apply clicks")]
    Repair(Repair),
    /// Print batches and records.
    #[command(
        after_help = "Example:\n  strandline dump clicks --from 1200 --limit 10 --values json\n  strandline dump clicks --follow --from-end"
    )]
    Dump(Dump),
    /// Explain why segments are retained and when they expire.
    #[command(after_help = "Example:\n  strandline explain clicks\n  strandline explain clicks-r0-s4")]
    Explain(Explain),
    /// Manage retention and compaction policies.
    #[command(
        subcommand,
        after_help = "Example:\n  strandline policy define short --set retention.max_age_ms=1h --off retention.max_bytes"
    )]
    Policy(PolicyCommand),
    /// Run a retention pass.
    #[command(after_help = "Example:\n  strandline sweep --dry-run")]
    Sweep(Sweep),
    /// Run a compaction pass.
    #[command(after_help = "Example:\n  strandline compact --dry-run")]
    Compact(Compact),
    /// List, restore, delete or confirm orphan directories.
    #[command(subcommand, after_help = "Example:\n  strandline orphans list")]
    Orphans(OrphansCommand),
    /// Take or list hard-link snapshots.
    #[command(subcommand, after_help = "Example:\n  strandline snapshot take monday")]
    Snapshot(SnapshotCommand),
    /// Create a new store from a snapshot or a bucket.
    #[command(
        after_help = "Example:\n  strandline restore monday --to /var/lib/broker-restored\n  strandline restore s3://archive/broker-1 --to /var/lib/broker --take-over"
    )]
    Restore(Restore),
    /// Validate or show the configuration.
    #[command(subcommand, after_help = "Example:\n  strandline --config store.toml config check")]
    Config(ConfigCommand),
    /// Permanently delete a log's records below an offset.
    #[command(after_help = "Example:\n  strandline trim clicks --before 1200")]
    Trim(Trim),
    /// Reset a segment's seal time to now, if it is in the future.
    #[command(after_help = "Example:\n  strandline restamp clicks-r0-s4")]
    Restamp(Restamp),
    /// Resume age-based expiry after a clock jump.
    #[command(subcommand, after_help = "Example:\n  strandline clock confirm")]
    Clock(Clock),
    /// Migrate a stopped store to the current format. Older releases can then no longer open it.
    #[command(after_help = "Example:\n  strandline upgrade")]
    Upgrade(Upgrade),
    /// Run the store with background maintenance, the HTTP API, metrics and the dashboard.
    #[command(
        after_help = "Example:\n  strandline serve --new-token admin >> /etc/strandline/tokens\n  strandline serve --tokens /etc/strandline/tokens"
    )]
    Serve(Serve),
    /// Print a shell completion script.
    #[command(after_help = "Example:\n  strandline completions bash > /etc/bash_completion.d/strandline")]
    Completions(Completions),
    /// Print a man page.
    #[command(after_help = "Example:\n  strandline man > /usr/local/share/man/man1/strandline.1")]
    Man(Man),
    /// Copy a verified snapshot to another directory, sharing what is unchanged with the previous backup.
    #[command(after_help = "Example:\n  strandline backup /backup/broker-1")]
    Backup(Backup),
    /// Write the store's state and settings to a file for a bug report, without records or secrets.
    #[command(after_help = "Example:\n  strandline debug-bundle bundle.json")]
    DebugBundle(DebugBundle),
    /// List, add, cordon, drain or retire drives.
    #[command(subcommand, after_help = "Example:\n  strandline drive list")]
    Drive(DriveCommand),
    /// Create, change or delete a topic.
    #[command(subcommand, after_help = "Example:\n  strandline topic create clicks --partitions 12")]
    Topic(TopicCommand),
    /// Seal a topic's active segments, so that retention, compaction and uploads apply to them.
    #[command(after_help = "Example:\n  strandline seal clicks --range 3")]
    Seal(Seal),
    /// List the consumer groups of a running broker, reset their offsets or delete one.
    #[command(subcommand, after_help = "Example:\n  strandline group list")]
    Group(GroupCommand),
    /// Show the roles of partitions and the lag of their replicas, or reset a replica.
    #[command(subcommand, after_help = "Example:\n  strandline replication list")]
    Replication(ReplicationCommand),
    /// Generate or rotate the master key for encryption.
    #[command(subcommand, after_help = "Example:\n  strandline key generate master.key")]
    Key(KeyCommand),
    /// Move a stopped store to the empty prefix at remote.url. Copy the objects of evicted segments there first.
    #[command(after_help = "Example:\n  strandline --config new-bucket.toml move-bucket")]
    MoveBucket,
    /// Print the audit log, oldest record first.
    #[command(after_help = "Example:\n  strandline audit --last 20")]
    Audit(Audit),
    /// Move a stopped store's files back from lost+found.
    #[command(after_help = "Example:\n  strandline reattach /mnt/data/lost+found --apply")]
    Reattach(Reattach),
}

impl Globals {
    /// Returns the store directory.
    ///
    /// # Errors
    /// Neither `--root` nor `STRANDLINE_ROOT` is set.
    pub(crate) fn root(&self) -> Result<&Path, OpsError> {
        self.root.as_deref().ok_or_else(|| {
            OpsError::new(Exit::Usage, "no_root", "no store specified: pass --root DIR or set STRANDLINE_ROOT")
        })
    }

    /// Loads settings from the configuration file and the environment.
    ///
    /// # Errors
    /// See [`Settings::load`].
    pub(crate) fn settings(&self) -> Result<Settings, OpsError> {
        let root = self.root.as_deref().unwrap_or(Path::new("."));
        Settings::load(root, self.config.as_deref(), std::env::vars_os())
    }
}
