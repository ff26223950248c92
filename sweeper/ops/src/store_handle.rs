//! Connects a command to a store, either through the admin socket or by opening the store temporarily.

use crate::admin::{REQUEST_ROUTE, SOCKET};
use crate::cli::Globals;
use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::request::{AdminRequest, Effect};
use crate::service::{AdminService, actor};
use crate::settings::Settings;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::layout::{FORMAT_FILE, ID_FILE, SNAPSHOT_FILE};
use strandline::{AuditEvent, Audited, Config, OpenError, OperationError, Store, needs_migration};
use strandline_disk::DiskError;
use strandline_sweeper::last_run::LastRun;
use strandline_sweeper::node::{Discovery, Node, NodeError, SavedLayout, TopicLimits};

/// How long to wait for the store lock. A process that has just exited releases it within this time.
const LOCK_WAIT: Duration = Duration::from_secs(1);

/// The smallest valid sizes, since the CLI appends nothing. A writer discards a preallocated file that was prepared for
/// smaller writes than its own.
const COMMIT_BYTES: u32 = 12 << 10;
const FLUSH_BYTES: u32 = 4 << 10;

/// The largest valid `logs_max`, since the application may have allowed more logs than our settings do.
const LOGS_MAX: usize = 1 << 20;

/// Removal is polled at this interval. The wait ends after `IDLE` with nothing pending, or `STUCK` without progress.
const REMOVAL_POLL: Duration = Duration::from_millis(5);
const IDLE: Duration = Duration::from_millis(20);
const STUCK: Duration = Duration::from_secs(1);

/// A connection to a store.
#[derive(Debug)]
pub(crate) enum StoreHandle {
    /// Another process has it open.
    Socket(Client),
    /// This process has opened it.
    Local(Box<AdminService>),
}

/// How this process opens a stopped store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Recovery and the migration happen in memory, and only snapshots are written.
    DryRun,
    Write,
    Restore,
}

impl StoreHandle {
    /// Connects to the store at `--root` in order to read it or back it up. A stopped store of an older format stays
    /// unchanged.
    ///
    /// # Errors
    /// There is no store, or another process has it open and has no admin socket.
    pub(crate) fn open(globals: &Globals) -> Result<StoreHandle, OpsError> {
        if let Some(client) = StoreHandle::find_server(globals)? {
            return Ok(StoreHandle::Socket(client));
        }
        StoreHandle::open_files(globals, if would_migrate(globals)? { Mode::DryRun } else { Mode::Write })
    }

    /// Like [`StoreHandle::open`], but migrates a stopped store of an older format.
    pub(crate) fn open_for_writing(globals: &Globals) -> Result<StoreHandle, OpsError> {
        match StoreHandle::find_server(globals)? {
            Some(client) => Ok(StoreHandle::Socket(client)),
            None => StoreHandle::open_files(globals, Mode::Write),
        }
    }

    /// Connects in the way that `request` needs. An edit that the store refuses does not migrate it.
    pub(crate) fn open_for(globals: &Globals, request: &AdminRequest) -> Result<StoreHandle, OpsError> {
        match request.effect() {
            Effect::Reads => StoreHandle::open(globals),
            Effect::Edits => StoreHandle::open_for_edit(globals, request),
            Effect::Writes => StoreHandle::open_for_writing(globals),
        }
    }

    fn open_for_edit(globals: &Globals, request: &AdminRequest) -> Result<StoreHandle, OpsError> {
        if let Some(client) = StoreHandle::find_server(globals)? {
            return Ok(StoreHandle::Socket(client));
        }
        // Any failure but a refusal is left for the real attempt to report.
        if would_migrate(globals)?
            && let Ok(StoreHandle::Local(service)) = StoreHandle::open_files(globals, Mode::DryRun)
        {
            let error = service.execute(request.clone(), &actor("cli")).err();
            StoreHandle::Local(service).close()?;
            if let Some(refusal) = error.filter(|error| matches!(error.exit, Exit::Usage | Exit::Refused)) {
                return Err(refusal);
            }
        }
        StoreHandle::open_files(globals, Mode::Write)
    }

    /// The server of the store at `--root`, or `None` if the store is stopped.
    fn find_server(globals: &Globals) -> Result<Option<Client>, OpsError> {
        let root = globals.root()?;
        if let Some(client) = Client::find(root) {
            return Ok(Some(client));
        }
        if other_drive(root).is_some() {
            let message = format!("the drive at {} is offline: use the --root of another drive", root.display());
            return Err(OpsError::new(Exit::Failed, "drive_offline", message));
        }
        check_store(root).map(|()| None)
    }

    fn open_files(globals: &Globals, mode: Mode) -> Result<StoreHandle, OpsError> {
        let root = globals.root()?;
        StoreHandle::open_stopped(root, &sized_for(globals, offline_settings(globals)?, root), mode)
    }

    /// Recovers the stopped or offline drive at `--root` without the journals that it has lost.
    pub(crate) fn accept_journal_loss(globals: &Globals) -> Result<(), OpsError> {
        let root = globals.root()?;
        let mut settings = offline(root, sized_for(globals, offline_settings(globals)?, root));
        settings.config.accepts_journal_loss = true;
        let store = Store::open(with_kafka_layout(&settings)).map_err(|error| open_error(root, error, ""))?;
        store.close().map_err(|error| OpsError::new(Exit::Failed, "unclean", error.to_string()))
    }

    /// Opens a store that this process is restoring.
    pub(crate) fn open_restoring(root: &Path, settings: &Settings) -> Result<StoreHandle, OpsError> {
        StoreHandle::open_stopped(root, settings, Mode::Restore)
    }

    fn open_stopped(root: &Path, settings: &Settings, mode: Mode) -> Result<StoreHandle, OpsError> {
        let logs_max = settings.config.logs_max;
        let settings = offline(root, settings.clone());
        let advice = format!(
            " that does not listen on {SOCKET}: stop it, or enable its admin socket (docs/guides/embedding.md). `ls`, `du`, `dump` and `verify` still work"
        );
        let node = open_node(root, &settings, mode).map_err(|error| match error {
            NodeError::Open(error) => open_error(root, error, &advice),
            error => error.into(),
        })?;
        // The application enforces the policies when it runs.
        let drives = node.all_drives();
        drives.iter().for_each(|drive| drive.store().policies().note_enforced());
        let own = drives.iter().find(|drive| Store::id_at(root).is_ok_and(|id| id == Some(drive.store().id())));
        let service = AdminService::new(node.store().clone(), None, settings.schedule()).with_settings(settings);
        let retired = format!("the drive at {} is retired: use the --root of another drive", root.display());
        let service = service.on(own.ok_or(OpsError::new(Exit::Failed, "drive_offline", retired))?);
        let mut limits = TopicLimits::default();
        limits.logs = Some(logs_max);
        service.node().set_limits(limits);
        service.node().recover();
        Ok(StoreHandle::Local(Box::new(service)))
    }

    /// Sends a request on behalf of the CLI user.
    ///
    /// # Errors
    /// The request was rejected or failed.
    pub(crate) fn request<T: DeserializeOwned>(&self, request: AdminRequest) -> Result<T, OpsError> {
        let response = match self {
            StoreHandle::Local(service) => {
                let is_snapshot =
                    matches!(request, AdminRequest::TakeSnapshot { .. } | AdminRequest::SnapshotNode { .. });
                let is_kept = is_snapshot || !service.store.config().is_dry_run();
                assert!(is_kept || request.effect() == Effect::Reads, "a dry run would drop {request:?}");
                crate::service::json(&service.execute(request, &actor("cli"))?)?
            }
            StoreHandle::Socket(client) => match client.call(&format!("POST {REQUEST_ROUTE}"), &request) {
                Err(mut error) if error.code == "bad_body" => {
                    error.message += ". If the server runs a different release, use the matching CLI";
                    return Err(error);
                }
                response => response?,
            },
        };
        serde_json::from_value(response).map_err(another_release)
    }

    /// Records the source snapshot in the audit log of a store that this process has opened.
    ///
    /// # Errors
    /// The store has closed, or its audit log cannot be written.
    pub(crate) fn note_restored(&self, from: &Path) -> Result<(), OpsError> {
        let StoreHandle::Local(service) = self else { return Ok(()) };
        if let Err(error) = service.node().rewind_offsets() {
            eprintln!("warning: consumer offsets are not restored yet: {}", crate::text::escaped(&error.to_string()));
        }
        let event = |_: Option<&()>| AuditEvent::StoreRestored { from: from.to_string_lossy().into_owned() };
        let Audited { unaudited, .. } = service.store.audited(
            &actor("cli"),
            || Ok::<(), OperationError>(()),
            |done, base| event(done).record(base),
        )?;
        let failed = |error: DiskError| {
            let message = format!("the store was restored, but its audit log cannot be written: {error}");
            OpsError::new(Exit::Failed, "unaudited", message)
        };
        unaudited.map_or(Ok(()), |error| Err(failed(error)))
    }

    /// If this process opened the store, waits for pending removals while they make progress. Any remaining files are
    /// removed after the next open.
    pub(crate) fn wait_for_removal(&self) {
        let StoreHandle::Local(service) = self else { return };
        service.node().all_drives().iter().for_each(|drive| StoreHandle::wait_for_removal_in(drive.store()));
    }

    fn wait_for_removal_in(store: &Store) {
        let (mut previous, mut since) = (None, Instant::now());
        loop {
            let removed = store.counters().removal;
            let leaving = store.listed_segments().map_or(0, |listed| listed.leaving.len());
            let now = (removed.files, removed.bytes, removed.waiting, leaving);
            if previous != Some(now) {
                (previous, since) = (Some(now), Instant::now());
            }
            // While a file is handed to the removal thread, neither count includes it. `IDLE` covers that gap.
            let is_idle = removed.waiting <= removed.resting && leaving == 0;
            if since.elapsed() > if is_idle { IDLE } else { STUCK } {
                return;
            }
            std::thread::sleep(REMOVAL_POLL);
        }
    }

    /// Closes the store if this process opened it.
    ///
    /// # Errors
    /// It did not close cleanly.
    pub(crate) fn close(self) -> Result<(), OpsError> {
        let StoreHandle::Local(service) = self else { return Ok(()) };
        let store = service.store.clone();
        drop(service);
        let Some(store) = Arc::into_inner(store) else { return Ok(()) };
        store.close().map_err(|error| OpsError::new(Exit::Failed, "unclean", error.to_string()))
    }
}

/// The settings with which this process opens the stopped store at `root`.
fn offline(root: &Path, mut settings: Settings) -> Settings {
    settings.config = Config {
        root: root.to_owned(),
        lock_wait: settings.config.lock_wait.min(LOCK_WAIT),
        tail_cache_bytes: 0,
        shards: settings.origin_of("shards").map_or(1, |_| settings.config.shards),
        logs_max: LOGS_MAX,
        batch_bytes_max: 1,
        commit_bytes_max: COMMIT_BYTES,
        flush_bytes: FLUSH_BYTES,
        ..settings.config
    };
    settings
}

/// Whether the store at `root`, or another drive of its node, has an older format.
fn would_migrate(globals: &Globals) -> Result<bool, OpsError> {
    let root = globals.root()?;
    let mut drives = BTreeSet::from([root.to_owned()]);
    // A drive that has moved is known only to the settings.
    drives.extend(globals.settings()?.drives().iter().cloned());
    if let Ok(Some(node)) = Discovery::of(root) {
        drives.extend(node.drives().map(|(_, path, _)| path.to_owned()));
    }
    Ok(drives.iter().any(|drive| needs_migration(drive)))
}

/// The server of another drive of the same node.
fn other_drive(root: &Path) -> Option<Client> {
    Discovery::of(root)
        .ok()??
        .drives()
        .filter(|(.., is_present)| *is_present)
        .find_map(|(_, path, _)| Client::find(path))
}

/// Opens the store at `root` and the other drives of its node. Configured directories that are not drives yet are
/// ignored.
fn open_node(root: &Path, settings: &Settings, mode: Mode) -> Result<Node, NodeError> {
    let options = with_kafka_layout(settings).restoring(mode == Mode::Restore).dry_run(mode == Mode::DryRun);
    if matches!(Discovery::of(root), Ok(None)) {
        return Ok(Node::attach(Arc::new(Store::open(options)?), None));
    }
    let mut drives = settings.drives().to_vec();
    drives.retain(|path| !matches!(Discovery::of(path), Ok(None)));
    Node::open_drives(options, &drives)
}

fn another_release(why: impl std::fmt::Display) -> OpsError {
    let message = format!("the server runs a different release ({why}): use the matching CLI");
    OpsError::new(Exit::Failed, "another_release", message)
}

/// The settings for a stopped store, completed from those that its application last ran with.
pub(crate) fn offline_settings(globals: &Globals) -> Result<Settings, OpsError> {
    Ok(with_last_run(globals, globals.settings()?, globals.root()?))
}

pub(crate) fn with_last_run(globals: &Globals, settings: Settings, root: &Path) -> Settings {
    let Some(LastRun { mut retention, segment_max_age_ms, .. }) = LastRun::read(root) else {
        return settings;
    };
    // A configuration file replaces the recorded limits, which may have come from an older version of that file.
    if globals.config.is_some() {
        (retention.max_age_ms, retention.max_bytes, retention.tiering, retention.rules) = Default::default();
    }
    let mut settings = settings.or_retention(retention);
    if globals.config.is_none() && settings.origin_of("segment_max_age").is_none() {
        settings.config.segment_max_age = segment_max_age_ms.map(Duration::from_millis);
    }
    settings
}

/// Without `--config`, the sizes that the application uses are unknown, so those of the files are kept.
pub(crate) fn sized_for(globals: &Globals, settings: Settings, root: &Path) -> Settings {
    if globals.config.is_some() { settings } else { settings.with_stored_sizes(root) }
}

/// Fails if `root` is not a store. Otherwise opening a mistyped path would create one.
pub(crate) fn check_store(root: &Path) -> Result<(), OpsError> {
    for name in [FORMAT_FILE, ID_FILE] {
        std::fs::symlink_metadata(root.join(name)).map_err(|error| {
            let why = if root.join(SNAPSHOT_FILE).exists() || root.join(SavedLayout::FILE).exists() {
                "it is a backup or snapshot, which `strandline restore` makes a store of".to_owned()
            } else {
                format!("{name}: {error}")
            };
            let message = format!("{} is not a store ({why}): pass the store directory with --root", root.display());
            OpsError::new(Exit::Usage, "no_store", message)
        })?;
    }
    Ok(())
}

/// Lets compaction read a broker's batches. It leaves batches in other layouts alone.
pub(crate) fn with_kafka_layout(settings: &Settings) -> strandline::Config {
    settings.options().configure(|config| {
        config.layout = Some(strandline::SharedLayout(Arc::new(strandline_kafka::layout::KafkaLayout)))
    })
}

/// Reports a held lock as `in_use`, with the holder's pid followed by `advice`.
pub(crate) fn open_error(root: &Path, error: OpenError, advice: &str) -> OpsError {
    if !error.is_lock_held() {
        return error.into();
    }
    let pid = crate::startup::lock_holder(root).map(|pid| format!(" (pid {pid})")).unwrap_or_default();
    OpsError::new(Exit::InUse, "in_use", format!("{} is locked by a process{pid}{advice}", root.display()))
}
