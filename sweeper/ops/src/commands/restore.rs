//! `restore`: creates a store from a snapshot or a bucket.

use super::bucket::refusal;
use super::expiring::{Expiring, Successor};
use super::restore_node::NodeSource;
use super::verify_segments::{ScanReport, verify_segments};
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::restoring::{Restored, restore};
use crate::settings::{BAD_REMOTE, Settings};
use crate::store_handle::{StoreHandle, sized_for, with_last_run};
use crate::wire::{Damage, DamageKind, RequiredSegments, WithRemote};
use clap::Args;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline::Offset;
use strandline::layout::{SNAPSHOTS_DIRECTORY, directory_name};
use strandline::manifest::state::State;
use strandline::pending::block_on;
use strandline::remote::{Bucket, Location};
use strandline::view::{SegmentItem, View};
use strandline_sweeper::last_run::LastRun;
use strandline_sweeper::node::layout::DriveRecord;
use strandline_sweeper::node::{NodeError, SavedLayout};
use strandline_sweeper::tiering::{self, RestoreMode, TierError};

/// Arguments of `restore`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Restore {
    /// Snapshot name, a path (containing `/`) to a snapshot directory, or a store's remote.url.
    #[arg(value_name = "NAME|DIR|URL")]
    pub(super) snapshot: String,
    /// Directory for the new store. Must be empty or not exist. Repeat it to restore all drives of a node.
    #[arg(long, value_name = "DIR", required = true)]
    pub(super) to: Vec<PathBuf>,
    /// Restore only this drive from the backup or bucket of its node, with the partitions that it has now.
    #[arg(long, value_name = "N")]
    pub(super) drive: Option<usize>,
    /// Become the bucket's owner. The previous owner can no longer write to it.
    #[arg(long)]
    pub(super) take_over: bool,
    /// Take over from a snapshot even if that drops segments that were uploaded after it.
    #[arg(long, requires = "take_over")]
    pub(super) discard_newer: bool,
    /// Leave the bucket to its owner (default). A store restored from a bucket then rejects appends.
    #[arg(long, conflicts_with = "take_over")]
    read_only: bool,
    /// Let nothing expire until `strandline policy delete strandline:hold`.
    #[arg(long)]
    pub(super) hold_retention: bool,
}

/// The restore of one store.
pub(super) struct Part<'a> {
    pub options: &'a Restore,
    pub source: &'a str,
    pub to: &'a Path,
    /// The logs of all drives, if they are restored together. A partition may have moved between them since.
    pub all_logs: Option<&'a State>,
}

#[derive(serde::Serialize)]
pub(super) struct RestoreReport {
    #[serde(flatten)]
    restored: WithRemote<Restored, RequiredSegments>,
    pub not_restored: Vec<String>,
    #[serde(skip)]
    pub is_whole: bool,
    #[serde(skip)]
    pub hint: Option<&'static str>,
    #[serde(flatten)]
    expiring: Expiring,
}

impl std::fmt::Display for RestoreReport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.restored.fmt(f)?;
        self.not_restored.iter().try_for_each(|line| writeln!(f, "not restored: {line}"))?;
        self.expiring.fmt(f)
    }
}

/// Selects the prefix below the node's URL that the snapshot's drive used.
fn with_own_prefix(settings: Settings, snapshot: &Path) -> Settings {
    let Some(base) = settings.remote_url().map(|url| format!("{}/", url.trim_end_matches('/'))) else {
        return settings;
    };
    let claim = crate::metadata::read(snapshot).ok().and_then(|listing| listing.state.remote.claim).unwrap_or_default();
    let prefix = claim.url.strip_prefix(&base).filter(|prefix| prefix.starts_with("drives/"));
    settings.with_prefix(prefix.unwrap_or_default())
}

/// The store that has this snapshot, unless it is a backup.
fn store_of(snapshot: &Path) -> Option<&Path> {
    snapshot.parent().filter(|parent| parent.ends_with(SNAPSHOTS_DIRECTORY)).and_then(Path::parent)
}

/// The manifest of the store that a snapshot was taken of, if that has the snapshot or is at `--root`.
fn later_manifests(globals: &Globals, snapshot: &Path) -> Vec<State> {
    let read = |root: &Path| View::open(root).and_then(|view| view.read()).ok();
    let Some(taken) = read(snapshot) else { return Vec::new() };
    let stores = store_of(snapshot).into_iter().chain(globals.root.as_deref()).filter_map(read);
    stores.filter(|listing| listing.store == taken.store).map(|listing| listing.state).collect()
}

/// The drives that the layout in the node's bucket lists.
pub(super) fn drives_in_bucket(globals: &Globals) -> Result<Vec<DriveRecord>, OpsError> {
    Ok(download(&globals.settings()?.with_prefix(""))?.map(|saved| saved.0.drives).unwrap_or_default())
}

pub(super) fn download(settings: &Settings) -> Result<Option<SavedLayout>, OpsError> {
    Ok(SavedLayout::download(&*bucket_of(settings, "--take-over")?).map_err(NodeError::from)?)
}

pub(super) fn bucket_of(settings: &Settings, option: &str) -> Result<Arc<dyn Bucket>, OpsError> {
    let message = format!("{option} needs the bucket: set remote.url with --config or STRANDLINE_REMOTE_URL");
    settings.bucket().cloned().ok_or(OpsError::new(Exit::Usage, BAD_REMOTE, message))
}

impl Restore {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        if let Some(source) = NodeSource::find(self, globals)? {
            let damage = source.damage.clone();
            return Ok(super::scope::report_damage(&damage, source.restore(self, globals)?));
        }
        let part = Part { options: self, source: &self.snapshot, to: &self.to[0], all_logs: None };
        let checked = part.check(globals)?;
        let report = crate::restoring::while_marked(&self.to, || {
            let mut report = part.restore(globals, &checked, |_| Ok(()))?;
            report.not_restored.extend(super::restore_node::other_drives(&part, globals));
            Ok(report)
        })?;
        report.print(globals)
    }
}

impl RestoreReport {
    pub(crate) fn print(&self, globals: &Globals) -> Result<Exit, OpsError> {
        print(globals, self)?;
        self.hint.filter(|_| !globals.json).inspect(|hint| eprintln!("{hint}"));
        Ok(if self.is_whole { Exit::Well } else { Exit::Found })
    }
}

/// A source that has passed the checks which change nothing.
pub(super) struct Checked {
    settings: Settings,
    from: PathBuf,
    /// The last owner epoch of the drive's prefix, if that was erased after the drive's retirement.
    erased_term: Option<u16>,
    successor: Successor,
}

impl Part<'_> {
    /// Checks the keys, and that a takeover would succeed.
    pub(crate) fn check(&self, globals: &Globals) -> Result<Checked, OpsError> {
        let from = match self.source.contains('/') {
            true => Path::new(self.source).to_owned(),
            false => globals.root()?.join(SNAPSHOTS_DIRECTORY).join(self.source),
        };
        if self.source.contains("://") {
            let settings = globals.settings()?.with("remote.url", self.source)?;
            return Ok(Checked { settings, from, erased_term: None, successor: Successor::default() });
        }
        let settings = with_own_prefix(globals.settings()?, &from);
        if let Some(file) = settings.key_file()
            && let Ok(view) = View::open(&from)
        {
            view.decrypting(Some(&file))?;
        }
        let mut erased_term = None;
        let mut successor = Successor { states: later_manifests(globals, &from), is_unreadable: false };
        if self.options.take_over {
            let bucket = bucket_of(&settings, "--take-over")?;
            tiering::check(&*bucket, None).map_err(TierError::from)?;
            // Copying reports a snapshot that cannot be read.
            if let Ok(snapshot) = crate::metadata::read(&from) {
                let is_retired = |drive: &DriveRecord| drive.is_retired && drive.store == snapshot.store.0;
                if let Some(retired) = drives_in_bucket(globals)?.into_iter().find(is_retired)
                    && tiering::is_erased(&*bucket, &snapshot.state).map_err(refusal)?
                {
                    erased_term = Some(retired.bucket_term);
                } else {
                    let kept = (!self.options.discard_newer).then(|| self.all_logs.unwrap_or(&snapshot.state));
                    tiering::check_take_over(&*bucket, snapshot.store, kept).map_err(refusal)?;
                    match block_on(tiering::restored_state(&*bucket, RestoreMode::ReadOnly)) {
                        Ok((_, catalog)) => successor.states.push(catalog),
                        Err(_) => successor.is_unreadable = true,
                    }
                }
            }
        }
        // One drive gets the latest policies from its node.
        if self.options.drive.is_some() {
            successor = Successor::default();
        }
        Ok(Checked { settings, from, erased_term, successor })
    }

    /// `complete` can add to the store before it is first opened.
    pub(crate) fn restore(
        &self,
        globals: &Globals,
        checked: &Checked,
        complete: impl FnOnce(&Settings) -> Result<(), OpsError>,
    ) -> Result<RestoreReport, OpsError> {
        let Checked { settings, from, .. } = checked;
        let is_url = self.source.contains("://");
        let report = if is_url { self.restore_catalog(settings)? } else { self.restore_snapshot(globals, from)? };
        complete(settings)?;
        let expiring = self.open_once(globals, checked)?;
        let listing = View::open(self.to)?.read()?;
        let report = Restored { segments: listing.logs.iter().map(|log| log.segments.len() as u64).sum(), ..report };
        let remote = RequiredSegments::of(&listing);
        let bucket = settings.bucket().filter(|_| remote.is_some());
        let mut not_restored =
            bucket.map(|bucket| super::bucket::missing(&**bucket, &listing.state)).unwrap_or_default();
        let is_whole = report.damage.is_empty() && report.manifest.is_empty() && not_restored.is_empty();
        if is_url {
            not_restored.extend(super::bucket::omitted(&listing.state, settings.retention()));
        }
        let hint = listing.state.remote.claim.and_then(|claim| match claim.is_read_only {
            true => Some("The store only reads the bucket. To replace a lost store, restore with --take-over."),
            false => is_url.then_some(
                "Logs continue after their last uploaded record. Later offsets of the lost store will be used again.",
            ),
        });
        Ok(RestoreReport { restored: WithRemote { report, remote }, not_restored, is_whole, hint, expiring })
    }

    /// Opening proves that the store works, and rewrites a damaged manifest copy.
    fn open_once(&self, globals: &Globals, checked: &Checked) -> Result<Expiring, OpsError> {
        let Checked { settings, from, erased_term, successor } = checked;
        LastRun::copy(store_of(from).unwrap_or(from), self.to);
        let knows_defaults = globals.config.is_some() || LastRun::read(self.to).is_some();
        let settings = with_last_run(globals, settings.clone(), self.to);
        let handle = StoreHandle::open_restoring(self.to, &sized_for(globals, settings, self.to))?;
        let StoreHandle::Local(service) = &handle else { unreachable!("it was opened here") };
        if self.options.take_over && !self.source.contains("://") {
            match erased_term {
                Some(term) => tiering::take_over_erased(&service.store, *term),
                None if self.options.discard_newer => tiering::take_over_discarding(&service.store),
                None if self.all_logs.is_some() => tiering::take_over_covered(&service.store, self.all_logs),
                None => tiering::take_over(&service.store),
            }?;
        }
        handle.note_restored(from)?;
        let expiring = Expiring::check(service, successor, self.options.hold_retention, knows_defaults)?;
        handle.close().map(|()| expiring)
    }

    fn restore_catalog(&self, settings: &Settings) -> Result<Restored, OpsError> {
        let mode = if self.options.take_over { RestoreMode::TakeOver } else { RestoreMode::ReadOnly };
        tiering::restore(settings.options().configure(|config| config.root = self.to.to_owned()), mode)?;
        Ok(Restored { root: self.to.to_owned(), segments: 0, bytes: 0, damage: Vec::new(), manifest: Vec::new() })
    }

    fn restore_snapshot(&self, globals: &Globals, from: &Path) -> Result<Restored, OpsError> {
        let mut restored = restore(from, self.to)?;
        // Verify the copy rather than the source, and do so before recovery can change it.
        let ScanReport { damage, mut keys, .. } = verify_segments(globals, self.to, &[], None, None)?;
        keys.retain(|problem| !restored.manifest.contains(problem));
        restored.manifest.extend(keys);
        restored.damage = damage;
        check_trailing_markers(self.to, &mut restored.damage)?;
        Ok(restored)
    }
}

/// Checks the durability markers that follow each segment's last record, where verification stops.
fn check_trailing_markers(root: &Path, damage: &mut Vec<Damage>) -> Result<(), OpsError> {
    let view = View::open(root)?;
    for segment in view.read()?.logs.iter().flat_map(|log| &log.segments) {
        let (name, Offset(end)) = (directory_name(&segment.id).to_string(), segment.end.unwrap_or(segment.base));
        if segment.location == Location::Remote || damage.iter().any(|known| known.segment == name) {
            continue;
        }
        view.batches(segment, Offset(end), |item| {
            if let SegmentItem::Damage(from, to) = item {
                damage.push(Damage {
                    segment: name.clone(),
                    kind: DamageKind::Stretch,
                    position: Some(from.0),
                    until: Some(to.0),
                    from_offset: end,
                    to_offset: end,
                    reason: "corrupt durability marker; no records are lost".to_owned(),
                });
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(())
}
