//! `backup`: takes a snapshot, copies it to a new directory, verifies the copy and deletes the snapshot.

use super::key_usage;
use super::scope;
use super::verify_segments::{ScanReport, verify_segments};
use crate::backups::{Copier, Destination, Pruned, Source, part_name, remove, snapshots};
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::request::AdminRequest;
use crate::restoring::sync;
use crate::service::OnDrive;
use crate::store_handle::{StoreHandle, check_store};
use crate::target::{self, DriveRoot, Target};
use crate::text::read_duration;
use crate::text::{bytes, count, read_bytes};
use crate::wire::{DamageKind, Done, RequiredSegments, SnapshotTaken, WithRemote};
use clap::Args;
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::num::NonZeroUsize;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline::layout::{SNAPSHOT_FILE, SNAPSHOTS_DIRECTORY};
use strandline_sweeper::node::SavedLayout;
use strandline_sweeper::{backups, clock};

#[derive(Clone, Debug, Args)]
pub(crate) struct Backup {
    /// The directory that holds this store's backups. Each run adds one, named by its time.
    #[arg(value_name = "DEST")]
    destination: PathBuf,
    /// The most to copy per second, or 0 for no limit.
    #[arg(long, default_value = "200MiB", value_name = "SIZE", value_parser = read_bytes)]
    rate: u64,
    /// After a complete backup, delete those that are older than the last N complete ones.
    #[arg(long, value_name = "N")]
    keep: Option<NonZeroUsize>,
    /// Take no backup, and only delete those before the last --keep that verify. This makes space in a full destination.
    #[arg(long, requires = "keep")]
    prune_only: bool,
    /// How long to wait for a store that is locked without an admin socket, as while its broker starts.
    #[arg(long, default_value = "1min", value_name = "TIME", value_parser = read_duration)]
    wait: u64,
    /// Do not copy the segments that are only in the bucket. The backup loses them once retention deletes them there.
    #[arg(long)]
    leave_in_bucket: bool,
}

#[derive(Default, Serialize)]
struct BackupReport {
    path: PathBuf,
    is_complete: bool,
    segments: u64,
    copied_bytes: u64,
    /// Bytes in files that are hard-linked with an earlier backup.
    shared_bytes: u64,
    problems: Vec<String>,
    /// Earlier backups that are known to be corrupt.
    corrupt: Vec<PathBuf>,
    /// Earlier backups that `--keep` has deleted.
    pruned: Vec<PathBuf>,
}

impl fmt::Display for BackupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.problems.iter().try_for_each(|problem| writeln!(f, "{problem}"))?;
        for path in &self.corrupt {
            writeln!(f, "warning: the earlier backup {} is corrupt: check its drive", path.display())?;
        }
        self.pruned.iter().try_for_each(|path| writeln!(f, "deleted {}", path.display()))?;
        let (segments, copied, shared) =
            (count(self.segments, "segment"), bytes(self.copied_bytes), bytes(self.shared_bytes));
        writeln!(f, "backed up to {}: {segments}, {copied} copied, {shared} unchanged", self.path.display())?;
        if !self.is_complete {
            writeln!(
                f,
                "the backup is incomplete: run `strandline repair --plan` on a damaged store, or bring an offline drive back, and repeat it"
            )?;
        }
        Ok(())
    }
}

#[derive(Serialize)]
struct PruneReport {
    #[serde(flatten)]
    done: Done,
    #[serde(flatten)]
    pruned: Pruned,
}

impl fmt::Display for PruneReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for path in &self.pruned.corrupt {
            writeln!(
                f,
                "warning: the backup {} is corrupt or unreadable, and does not count for --keep: run `strandline verify` \
                 on it, check its drive and take a new backup",
                path.display()
            )?;
        }
        self.done.fmt(f)
    }
}

/// One run, from before its snapshots until they are removed.
struct Run<'a> {
    options: &'a Backup,
    roots: Vec<&'a Path>,
    destination: Destination,
    /// The snapshot name. It is derived from the destination, so that a run deletes what a killed run left behind.
    snapshot: String,
    /// The free space to leave, if a drive is on the destination's file system.
    reserve: Option<u64>,
    started_ms: u64,
    /// Shared locks that show each drive's store that a backup is running.
    _announced: Vec<File>,
}

impl Backup {
    fn failed(&self, error: io::Error) -> OpsError {
        let mut message =
            format!("cannot back up to {}: {error}; earlier backups are intact", self.destination.display());
        if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            message += ". The destination needs space for one backup more than it keeps. To delete all but the latest, run \
                this command once with `--prune-only --keep 1`, and then with a lower --keep. If that frees too little, \
                delete all but the latest of the backups named *.incomplete, or enlarge the destination";
        }
        OpsError::new(Exit::Failed, "not_backed_up", message)
    }

    pub(super) fn run(&self, globals: &Globals, target: &Target) -> Result<Exit, OpsError> {
        let globals = &if globals.all_drives { target.for_node(globals) } else { globals.clone() };
        check_store(globals.root()?)?;
        let drives = if globals.all_drives { target.drives()? } else { target.drives().unwrap_or_default() };
        let node =
            globals.all_drives.then(|| scope::layout(globals)).flatten().and_then(|node| node.layout.first_store());
        if let Some(keep) = self.keep.filter(|_| self.prune_only) {
            if !globals.all_drives {
                scope::note_one_drive(target, scope::HAS_FURTHER_DRIVES);
            }
            return self.prune(globals, node, keep.get());
        }
        // From now on the age grows on every drive, even on one that is never backed up.
        for root in target::present(&drives).filter(|root| backups::last_ms(root).is_none()) {
            _ = backups::record(root, clock::read().wall_ms);
        }
        if node.is_some() {
            return self.run_on_all(globals, target, &drives);
        }
        self.run_on_one(globals).inspect(|_| scope::note_one_drive(target, scope::HAS_FURTHER_DRIVES))
    }

    /// Deletes old backups of the `node` with this ID, or else of the store at `--root`.
    fn prune(&self, globals: &Globals, node: Option<u128>, keep: usize) -> Result<Exit, OpsError> {
        let root = globals.root()?;
        self.destination.metadata().map_err(|error| self.failed(error))?;
        let destination = self.lock(&[root])?;
        // Unlike after a backup, none of those that stay has just been verified.
        let is_intact = |backup: &Path| {
            let verify = |part: &DriveRoot| verify_segments(globals, part.require()?, &[], None, None);
            let parts = match Target::resolve(&target::at(globals, backup)) {
                Ok(Target::NodeBackup(node)) if !node.damage.is_empty() => return false,
                target => target.and_then(|target| target.drives()),
            };
            parts.is_ok_and(|parts| parts.iter().all(|part| verify(part).is_ok_and(|found| found.is_intact())))
        };
        let id = node.or(strandline::Store::id_at(root).map_err(|error| self.failed(error))?.map(|id| id.0));
        let pruned = remove(&destination.partial())
            .and_then(|()| destination.prune(id.map(|id| (id, node.is_some())), keep, is_intact));
        let pruned = pruned.map_err(|error| self.failed(error))?;
        let done = format!("deleted {}", count(pruned.pruned.len() as u64, "backup"));
        print(globals, &PruneReport { done: Done { done, unaudited: None }, pruned }).map(|()| Exit::Well)
    }

    /// Retries while a process that is starting or stopping has the store.
    fn connect(&self, open: impl Fn() -> Result<StoreHandle, OpsError>) -> Result<StoreHandle, OpsError> {
        let started = Instant::now();
        let mut has_waited = false;
        loop {
            let error = match open() {
                Ok(handle) => return Ok(handle),
                Err(error) => error,
            };
            // The drives of a node begin to listen one after another.
            let is_locked = error.exit == Exit::InUse;
            let is_busy =
                is_locked || (error.code == "drive_offline" && (has_waited || started.elapsed().as_secs() < 2));
            if !is_busy || started.elapsed() >= Duration::from_millis(self.wait) {
                return Err(error);
            }
            if is_locked && !has_waited {
                eprintln!("The store is locked. Waiting for its process to start or exit (see --wait).");
            }
            has_waited |= is_locked;
            std::thread::sleep(Duration::from_millis(250));
        }
    }

    fn run_on_one(&self, globals: &Globals) -> Result<Exit, OpsError> {
        let root = globals.root()?;
        let run = self.begin(globals, vec![root])?;
        let taken = run.take_snapshots(self.connect(|| StoreHandle::open(globals)), |handle, name| {
            handle.request::<SnapshotTaken>(AdminRequest::TakeSnapshot { name })
        });
        let report = run.finish(taken.and_then(|taken| run.copy(globals, &run.source(root)?, "", &taken)))?;
        let remote = crate::metadata::read(&report.path).ok().as_ref().and_then(RequiredSegments::of);
        print(globals, &WithRemote { report: &report, remote })?;
        Ok(if report.is_complete { Exit::Well } else { Exit::Found })
    }

    /// Backs up every drive into a directory each, with the same assignment of partitions to drives. An offline drive
    /// leaves the backup incomplete.
    fn run_on_all(&self, globals: &Globals, target: &Target, drives: &[DriveRoot]) -> Result<Exit, OpsError> {
        let run = self.begin(globals, target::present(drives).collect())?;
        let taken = run
            .take_snapshots(self.connect(|| StoreHandle::open(&target.for_node(globals))), |handle, name| {
                handle.request(AdminRequest::SnapshotNode { name })
            });
        let report = run.finish(taken.and_then(|taken| run.copy_all(globals, drives, taken)))?;
        print(globals, &report)?;
        Ok(if report.is_complete { Exit::Well } else { Exit::Found })
    }

    fn begin<'a>(&'a self, globals: &Globals, roots: Vec<&'a Path>) -> Result<Run<'a>, OpsError> {
        let failed = |error| self.failed(error);
        let started_ms = clock::read().wall_ms;
        let destination = self.lock(&roots)?;
        let hash = Sha256::digest(destination.path.as_os_str().as_bytes());
        let id = String::from_iter(hash[..6].iter().map(|byte| format!("{byte:02x}")));
        let device = destination.lock.metadata().map_err(failed)?.dev();
        let space = rustix::fs::fstatvfs(&destination.lock).map_err(|error| failed(error.into()))?;
        let shares_space = roots.iter().any(|root| root.metadata().is_ok_and(|root| root.dev() == device));
        let reserve =
            shares_space.then(|| space_to_leave(globals, space.f_blocks.saturating_mul(space.f_frsize))).transpose()?;
        let _announced = roots.iter().map(|root| backups::announce(root)).collect::<Result<_, _>>().map_err(failed)?;
        let snapshot = format!("{}{id}", backups::SNAPSHOT_PREFIX);
        let run = Run { options: self, roots, destination, snapshot, reserve, started_ms, _announced };
        run.remove_snapshots().map(|()| run)
    }

    /// Creates the destination, but not its parents, which may be a missing mount.
    fn lock(&self, roots: &[&Path]) -> Result<Destination, OpsError> {
        let failed = |error| self.failed(error);
        let refused = |code, why| OpsError::new(Exit::Refused, code, format!("{}: {why}", self.destination.display()));
        let absolute = std::path::absolute(&self.destination).map_err(failed)?;
        let existing = absolute.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
        let roots = roots.iter().map(|root| root.canonicalize()).collect::<io::Result<Vec<_>>>().map_err(failed)?;
        let is_backup = [SNAPSHOT_FILE, SavedLayout::FILE].iter().any(|name| existing.join(name).exists());
        if is_backup || roots.iter().any(|root| existing.starts_with(root)) {
            return Err(refused("taken", "it is inside the store or a backup: choose a directory for all backups"));
        }
        if !absolute.is_dir() {
            DirBuilder::new().mode(0o700).create(&absolute).and_then(|()| sync(&existing)).map_err(failed)?;
        }
        let lock = File::open(&absolute).map_err(failed)?;
        match lock.try_lock() {
            Err(fs::TryLockError::WouldBlock) => Err(refused("busy", "another backup is writing to it")),
            Err(fs::TryLockError::Error(error)) => Err(failed(error)),
            Ok(()) => Ok(Destination { path: absolute.canonicalize().map_err(failed)?, lock }),
        }
    }
}

/// The free space that a store needs on a file system of this size: at least its soft watermark.
fn space_to_leave(globals: &Globals, total_bytes: u64) -> Result<u64, OpsError> {
    let config = globals.settings()?.options().check().map_err(strandline::OpenError::from)?;
    let marks = strandline::WatermarkConfig::of(&config).marks(total_bytes);
    Ok(marks.soft.max(marks.hard).max(config.segment_bytes.min(total_bytes / 16)))
}

impl Run<'_> {
    fn path_in(&self, root: &Path) -> PathBuf {
        root.join(SNAPSHOTS_DIRECTORY).join(&self.snapshot)
    }

    fn source(&self, root: &Path) -> Result<Source, OpsError> {
        Source::read(self.path_in(root)).map_err(|error| self.options.failed(error))
    }

    fn take_snapshots<T>(
        &self,
        handle: Result<StoreHandle, OpsError>,
        take: impl FnOnce(&StoreHandle, String) -> Result<T, OpsError>,
    ) -> Result<T, OpsError> {
        let (handle, mut registered) = (handle?, snapshots());
        registered.extend(self.roots.iter().map(|root| self.path_in(root)));
        let taken = take(&handle, self.snapshot.clone());
        handle.close().and(taken)
    }

    fn remove_snapshots(&self) -> Result<(), OpsError> {
        let paths = Vec::from_iter(self.roots.iter().map(|root| self.path_in(root)));
        let mut registered = snapshots();
        registered.retain(|path| !paths.contains(path));
        let results = Vec::from_iter(paths.iter().map(|path| crate::backups::remove_snapshot(path)));
        results.into_iter().collect::<io::Result<()>>().map_err(|error| self.options.failed(error))
    }

    /// Removes the snapshots, names the copy, and prunes.
    fn finish(&self, copied: Result<BackupReport, OpsError>) -> Result<BackupReport, OpsError> {
        let failed = |error| self.options.failed(error);
        let removed = self.remove_snapshots();
        // Keep a partial copy for the next run to resume, unless it uses space on the store's file system.
        let mut report = copied.inspect_err(|_| _ = self.reserve.map(|_| remove(&self.destination.partial())))?;
        report.path = self.destination.finish(clock::read().wall_ms, report.is_complete).map_err(failed)?;
        if report.is_complete {
            for error in self.roots.iter().filter_map(|root| backups::record(root, self.started_ms).err()) {
                eprintln!("warning: cannot record the backup's time for the metrics: {error}");
            }
            let pruned = self
                .options
                .keep
                .map(|keep| self.destination.prune(crate::backups::origin(&report.path), keep.get(), |_| true));
            report.pruned = pruned.transpose().map_err(failed)?.unwrap_or_default().pruned;
        }
        removed.map(|()| report)
    }

    fn copy_all(
        &self,
        globals: &Globals,
        drives: &[DriveRoot],
        taken: Vec<OnDrive<SnapshotTaken>>,
    ) -> Result<BackupReport, OpsError> {
        let failed = |error| self.options.failed(error);
        let partial = self.destination.partial();
        let mut all = BackupReport { is_complete: true, ..BackupReport::default() };
        let mut sources = Vec::new();
        for OnDrive { number, result, error, .. } in taken {
            let root = drives.iter().find(|drive| drive.number == number).and_then(|drive| drive.require().ok());
            let Some((root, taken)) = root.zip(result) else {
                let cause = error.filter(|_| root.is_some()).map_or("it is offline".to_owned(), |error| error.message);
                all.problems.push(format!("drive {number} is not included: {cause}; see `strandline drive list`"));
                all.is_complete = false;
                continue;
            };
            sources.push((number, root, self.source(root)?, taken));
        }
        let mut parts = Vec::new();
        for (number, root, source, taken) in sources {
            let report = self.copy(&target::at(globals, root), &source, &part_name(number), &taken)?;
            all.is_complete &= report.is_complete;
            all.segments += report.segments;
            all.copied_bytes += report.copied_bytes;
            all.shared_bytes += report.shared_bytes;
            all.problems.extend(report.problems.iter().map(|problem| format!("drive {number}: {problem}")));
            all.corrupt.extend(report.corrupt);
            parts.push(report.path);
        }
        let layout = parts.first().and_then(|part| SavedLayout::read(part).transpose());
        let layout = layout.unwrap_or_else(|| Err(io::Error::other(all.problems.join("; ")))).map_err(failed)?;
        // An interrupted run may have left other drives.
        for entry in fs::read_dir(&partial).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if !parts.contains(&path) {
                remove(&path).map_err(failed)?;
            }
        }
        layout.write(&partial).map(|()| all).map_err(failed)
    }

    /// Copies and verifies one drive's snapshot. `part` is its directory within the backup, or empty.
    fn copy(
        &self,
        globals: &Globals,
        source: &Source,
        part: &str,
        taken: &SnapshotTaken,
    ) -> Result<BackupReport, OpsError> {
        let failed = |error| self.options.failed(error);
        let path: PathBuf = self.destination.partial().join(part).components().collect();
        let listing = crate::metadata::read(&source.path)?;
        let settings = globals.settings()?;
        let mut copier = Copier::new(source, &path, self.reserve, self.options.rate, !globals.json);
        copier.bucket = settings.bucket().filter(|_| !self.options.leave_in_bucket).map(|bucket| &**bucket);
        if copier.bucket.is_none()
            && !self.options.leave_in_bucket
            && let Some(evicted) = RequiredSegments::of(&listing)
        {
            let segments = count(evicted.segments, "segment");
            copier.problems.push(format!(
                "cannot copy {segments} from the bucket: set remote.url with --config, or add --leave-in-bucket"
            ));
        }
        copier.mirror(&listing, self.destination.latest(part).map_err(failed)?.as_deref()).map_err(failed)?;
        let mut found = verify_segments(globals, &path, &[], None, None)?;
        // The damage may be in a file of an earlier run.
        if !found.damage.is_empty() && copier.shared_bytes > 0 {
            let is_damaged = |name: &str| found.damage.iter().any(|damage| damage.segment == name);
            copier.copy_again(&listing, is_damaged).map_err(failed)?;
            found = verify_segments(globals, &path, &[], None, None)?;
        }
        let corrupt = self.destination.find_corrupt(part, &copier.unshared).map_err(failed)?;
        let mut problems = key_usage::problems(globals, &path, &[]).unwrap_or_default();
        problems.retain(|problem| !found.keys.contains(problem));
        let ScanReport { segments, damage, manifest, keys, .. } = &found;
        problems.extend(damage.iter().map(ToString::to_string).chain(manifest.iter().chain(keys).cloned()));
        problems.append(&mut copier.problems);
        problems.extend((!taken.is_complete()).then(|| taken.to_string().trim_end().to_owned()));
        // An index is rebuilt from the records.
        let is_complete = problems.len() == damage.iter().filter(|damage| damage.kind == DamageKind::Index).count();
        strandline_sweeper::last_run::LastRun::copy(globals.root()?, &path);
        let Copier { copied_bytes, shared_bytes, .. } = copier;
        let segments = *segments;
        Ok(BackupReport {
            path,
            is_complete,
            segments,
            copied_bytes,
            shared_bytes,
            problems,
            corrupt,
            pruned: Vec::new(),
        })
    }
}
