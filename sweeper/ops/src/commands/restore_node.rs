//! `restore` for a node with several drives: all of them, or one that has to join the others.

use super::bucket::refusal;
use super::restore::{Part, Restore, bucket_of, download, drives_in_bucket};
use crate::backups::{NodeBackup, latest_layout, remove};
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::{print, print_json, print_text};
use crate::restoring::{is_unused, restore, while_marked};
use crate::service::OnDrive;
use crate::settings::Settings;
use crate::store_handle::{StoreHandle, sized_for};
use crate::target::{Target, for_node};
use crate::text::{count, escaped};
use crate::wire::Done;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use strandline::id::StoreId;
use strandline::layout::{SNAPSHOT_FILE, SNAPSHOTS_DIRECTORY};
use strandline::manifest::state::State;
use strandline::{LogId, Store};
use strandline_sweeper::node::layout::{DriveRecord, Layout};
use strandline_sweeper::node::{Discovery, NodeError, SavedLayout, create_empty};
use strandline_sweeper::tiering;

/// The temporary directory to which another drive's backup is restored, so that partitions can be copied from it.
const DONOR_DIRECTORY: &str = "strandline.donor";

/// A backup, a snapshot or the bucket of a whole node.
pub(super) struct NodeSource {
    layout: SavedLayout,
    /// The directory or URL of each drive in the source, by drive number.
    parts: BTreeMap<usize, String>,
    /// The copies of the layout that could not be used.
    pub damage: Vec<String>,
}

fn usage(message: String) -> OpsError {
    OpsError::new(Exit::Usage, "bad_usage", message)
}

fn layout_at(globals: &Globals, url: &str) -> Result<Option<SavedLayout>, OpsError> {
    download(&globals.settings()?.with("remote.url", url)?)
}

/// The URL of the node that a drive's URL belongs to.
fn node_url(url: &str) -> &str {
    let url = url.trim_end_matches('/');
    let is_id = |id: &str| id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    url.rsplit_once("/drives/").filter(|(_, id)| is_id(id)).map_or(url, |(node, _)| node)
}

/// Describes the missing drives if the restored store is one drive of several. Also saves the drive layout (the
/// assignment of partitions to drives) from the bucket.
pub(super) fn other_drives(part: &Part<'_>, globals: &Globals) -> Option<String> {
    let store = Store::id_at(part.to).ok()??.0;
    let remedy = "Restore all with one --to for each, or give this one to `strandline drive add`";
    if part.source.contains("://") {
        match layout_at(globals, node_url(part.source)).ok()?.filter(|saved| saved.0.find(store).is_some()) {
            Some(saved) => {
                _ = saved.write(part.to).inspect_err(|error| eprintln!("warning: cannot keep the layout: {error}"))
            }
            None => {
                let bucket =
                    bucket_of(&globals.settings().and_then(|all| all.with("remote.url", part.source)).ok()?, "restore")
                        .ok()?;
                let message =
                    format!("the node's other drives, which are below {}/drives", part.source.trim_end_matches('/'));
                return SavedLayout::has_drives_below(&*bucket).then_some(message);
            }
        }
    }
    Some(format!("the other drives. This is {}. {remedy}", SavedLayout::read(part.to).ok()??.lacking(store)?))
}

impl NodeSource {
    /// `None` if one store is to be restored as it is.
    pub(crate) fn find(options: &Restore, globals: &Globals) -> Result<Option<NodeSource>, OpsError> {
        let source = &options.snapshot;

        let is_directory = source.contains('/') && !source.contains("://");
        let backup = if is_directory { NodeBackup::read(Path::new(source)).map_err(NodeError::from)? } else { None };
        if backup.is_none() && options.to.len() == 1 && options.drive.is_none() {
            return Ok(None);
        }
        if is_directory && !Path::new(source).exists() {
            return Err(OpsError::new(Exit::Refused, "no_snapshot", format!("{source} does not exist")));
        }
        let mut directories = BTreeMap::new();
        let mut parts = BTreeMap::new();
        let layout = if source.contains("://") {
            let saved = layout_at(globals, source)?;
            let url = |drive: &DriveRecord| {
                format!("{}/{}", source.trim_end_matches('/'), drive.prefix).trim_end_matches('/').to_owned()
            };
            parts.extend(saved.iter().flat_map(|saved| saved.0.active()).map(|(number, drive)| (number, url(drive))));
            saved.map(|saved| (saved, Vec::new()))
        } else if is_directory {
            directories.extend(backup.iter().flat_map(NodeBackup::parts));
            backup.map(|backup| (backup.layout, backup.damage))
        } else {
            let found = Discovery::of(for_node(globals)?.root()?)?;
            let drives = found.iter().flat_map(Discovery::drives);
            directories.extend(drives.map(|(number, root, _)| (number, root.join(SNAPSHOTS_DIRECTORY).join(source))));
            let taken = Vec::from_iter(directories.values().filter(|directory| directory.exists()).cloned());
            latest_layout(&taken).map_err(NodeError::from)?
        };
        directories.retain(|_, directory: &mut PathBuf| directory.join(SNAPSHOT_FILE).exists());
        parts.extend(directories.iter().map(|(number, directory)| (*number, directory.to_string_lossy().into_owned())));
        let missing = || {
            usage(format!(
                "{source} does not record a node with several drives: restore each drive with one --to, without --drive"
            ))
        };
        let (layout, damage) = layout.ok_or_else(missing)?;
        Ok(Some(NodeSource { layout, parts, damage }))
    }

    pub(crate) fn restore(self, options: &Restore, globals: &Globals) -> Result<Exit, OpsError> {
        let needed = if options.drive.is_some() { 1 } else { self.parts.len() };
        let targets = Vec::from_iter(options.to.iter().map(|to| Discovery::resolve(to)));
        for (index, one) in targets.iter().enumerate() {
            if let Some(other) = targets[..index].iter().find(|other| other.starts_with(one) || one.starts_with(other))
            {
                let (one, other) = (one.display(), other.display());
                return Err(usage(format!(
                    "--to {other} and --to {one} overlap: each drive needs a directory of its own"
                )));
            }
        }
        if options.drive.is_some() && targets.len() > 1 {
            return Err(usage("--drive restores one drive, and takes one --to".to_owned()));
        }
        if targets.len() != needed {
            let drives = Vec::from_iter(self.parts.keys().map(usize::to_string)).join(", ");
            return Err(usage(format!(
                "{} holds drives {drives}: give each its own --to, in this order, or choose one with --drive",
                options.snapshot
            )));
        }
        if let Some(to) = options.to.iter().find(|to| is_unused(to).is_ok_and(|is_unused| !is_unused)) {
            let advice = match to.join(SavedLayout::INCOMPLETE_FILE).exists() {
                true => "an unfinished restore has left files in it; empty all of its directories first",
                false => "directory is not empty; use a new or empty directory",
            };
            return Err(OpsError::new(Exit::Refused, "taken", format!("--to {}: {advice}", to.display())));
        }
        while_marked(&options.to, || match options.drive {
            Some(number) => self.restore_drive(options, globals, number),
            None => self.restore_all(options, globals),
        })
    }

    fn restore_all(self, options: &Restore, globals: &Globals) -> Result<Exit, OpsError> {
        // A takeover fences the running node, so none begins unless all can.
        let is_url = options.snapshot.contains("://");
        if is_url {
            self.check_prefixes(options, globals)?;
        }
        let all_logs = (options.take_over && !is_url).then(|| self.all_logs());
        let all_logs = all_logs.as_ref();
        let left = all_logs.map_or(Ok(Vec::new()), |logs| self.check_later_drives(options, globals, logs))?;
        let targets = self.parts.values().zip(&options.to);
        let parts = Vec::from_iter(targets.map(|(source, to)| Part { options, source, to, all_logs }));
        let checked = parts.iter().map(|part| part.check(globals)).collect::<Result<Vec<_>, _>>()?;
        let mut drives = Vec::new();

        for ((number, part), checked) in self.parts.keys().zip(&parts).zip(&checked) {
            let to = part.to;
            let report = part.restore(globals, checked, |_| Ok(()))?;
            if !globals.json {
                print_text(&format!("== drive {number}: {}\n", escaped(&to.to_string_lossy())))?;
                report.print(globals)?;
            }
            drives.push(OnDrive::new(*number, to, Ok(report)));
        }
        let absent = Vec::from_iter(
            self.layout.0.active().map(|(number, _)| number).filter(|number| !self.parts.contains_key(number)),
        );

        self.layout.assemble(&options.to)?;
        for url in left {
            eprintln!("warning: {} belongs to a drive that was added after the backup; delete it", escaped(&url));
        }
        match globals.json {
            true => print_json(&serde_json::json!({ "drives": drives, "missing_drives": absent })),
            false => absent
                .iter()
                .try_for_each(|number| print_text(&format!("not restored: drive {number}, which stays offline\n"))),
        }?;
        let is_whole = absent.is_empty() && drives.iter().flat_map(|drive| &drive.result).all(|report| report.is_whole);
        Ok(if is_whole { Exit::Well } else { Exit::Found })
    }

    /// Checks that each drive's prefix in the bucket holds that drive, and can be restored.
    fn check_prefixes(&self, options: &Restore, globals: &Globals) -> Result<(), OpsError> {
        for ((number, url), to) in self.parts.iter().zip(&options.to) {
            let check = || {
                let settings = globals.settings()?.with("remote.url", url)?;
                let store = tiering::check_restore(settings.options().configure(|config| config.root.clone_from(to)))?;
                let other = || OpsError::new(Exit::Failed, "remote", format!("{url} holds another store, {store}"));
                (store.0 == self.layout.0.drives[*number].store).then_some(()).ok_or_else(other)
            };
            check().map_err(|error| {
                let advice = "If that drive's objects are lost, restore each of the others with --drive";
                OpsError { message: format!("drive {number}: {}. {advice}", error.message), ..error }
            })?;
        }
        Ok(())
    }

    /// The logs of all parts in one manifest. Copying reports a part that cannot be read.
    fn all_logs(&self) -> State {
        let SavedLayout(layout) = &self.layout;
        let mut all = State { policies: layout.policies.clone(), ..State::default() };
        for (number, source) in &self.parts {
            let logs = crate::metadata::read(Path::new(source)).into_iter().flat_map(|listing| listing.state.logs);
            all.logs.extend(logs.filter(|(id, _)| layout.drive_of(id).is_none_or(|placed| placed == *number)));
        }
        all
    }

    /// Checks that the drives which were added after the backup have uploaded no records that it lacks. Returns their
    /// URLs, which the restored node does not use.
    fn check_later_drives(&self, options: &Restore, globals: &Globals, logs: &State) -> Result<Vec<String>, OpsError> {
        let mut urls = Vec::new();
        for drive in drives_in_bucket(globals)? {
            let bucket = bucket_of(&globals.settings()?.with_prefix(&drive.prefix), "--take-over")?;
            let is_later = !drive.is_retired && self.layout.0.find(drive.store).is_none();
            if is_later && !tiering::is_erased(&*bucket, &State::default()).map_err(refusal)? {
                let kept = (!options.discard_newer).then_some(logs);
                tiering::check_take_over(&*bucket, StoreId(drive.store), kept).map_err(refusal)?;
                urls.push(bucket.url().to_owned());
            }
        }
        Ok(urls)
    }

    /// Restores one drive. The node at `--root`, if any, records which partitions have moved to it since the backup.
    fn restore_drive(&self, options: &Restore, globals: &Globals, number: usize) -> Result<Exit, OpsError> {
        let saved = &self.layout.0;
        // Beside a configured node, a path that was never one of its drives is a mistake.
        if let Ok(Target::Other(root)) = Target::resolve(globals)
            && globals.settings()?.drives().iter().any(|drive| crate::store_handle::check_store(drive).is_ok())
            && saved.drives.iter().all(|drive| drive.path != Discovery::resolve(&root))
            && root != options.to[0]
        {
            crate::store_handle::check_store(&root)?;
        }
        let running =
            for_node(globals).ok().and_then(|globals| super::scope::layout(&globals)).map(|found| found.layout);
        let current = running.as_ref().filter(|current| current.first_store() == saved.first_store()).unwrap_or(saved);
        let record = current.active().find(|(own, _)| *own == number).map(|(_, record)| record);
        let record =
            record.ok_or_else(|| usage(format!("the node has no drive {number}: see `strandline drive list`")))?;
        let own = saved.find(record.store).and_then(|own| self.parts.get(&own));
        let moved = self.moved_to(current, number);
        let to = &options.to[0];
        let has_bucket = options.snapshot.contains("://") || globals.settings()?.remote_url().is_some();
        let import = |settings: &Settings| {
            moved.iter().try_for_each(|(source, logs)| import(globals, settings, source, to, logs))
        };
        if let Some(source) = own {
            let part = Part { options, source, to, all_logs: None };
            let mut report =
                part.restore(
                    globals,
                    &part.check(globals)?,
                    |settings| if has_bucket { Ok(()) } else { import(settings) },
                )?;
            if !matches!(SavedLayout::read(to), Ok(Some(_))) {
                // A bucket's drive brings none. Without one, a node that starts here would not know what it lacks.
                self.layout.write(to).map_err(NodeError::from)?;
            }
            let left = moved.values().flatten().filter(|_| has_bucket);
            report.not_restored.extend(
                left.map(|log| format!("{log}, which has moved to this drive since: restore from the bucket instead")),
            );
            if std::ptr::eq(current, saved) {
                let moved = "any partitions that have moved to this drive since: name a drive of the node with --root";
                report.not_restored.push(moved.to_owned());
            }
            return report.print(globals);
        }
        if moved.is_empty() || has_bucket {
            let message = format!("{} has nothing that can be restored to drive {number}", options.snapshot);
            return Err(OpsError::new(Exit::Refused, "no_snapshot", message));
        }
        let settings = globals.settings()?;
        create_empty(settings.options().configure(|config| config.root.clone_from(to)), record.store)?;
        import(&settings)?;
        let handle = StoreHandle::open_restoring(to, &sized_for(globals, settings, to))?;
        if options.hold_retention {
            handle.request::<Done>(crate::request::AdminRequest::DefinePolicy {
                name: strandline::policy::RETENTION_HOLD.to_owned(),
                fields: Default::default(),
                force: false,
            })?;
        }
        handle.note_restored(Path::new(&options.snapshot))?;
        let partitions = count(moved.values().map(Vec::len).sum::<usize>() as u64, "partition");
        print(
            globals,
            &Done { done: format!("restored {partitions} of drive {number} to {}", to.display()), unaudited: None },
        )?;
        handle.close().map(|()| Exit::Well)
    }

    /// The partitions that are now on drive `number` but on other drives in this source, keyed by the source's part.
    fn moved_to(&self, current: &Layout, number: usize) -> BTreeMap<&str, Vec<LogId>> {
        let saved = &self.layout.0;
        let mut moved = BTreeMap::<&str, Vec<LogId>>::new();
        for log in current.logs_on(number).filter(|log| saved.incarnation_of(log) == current.incarnation_of(log)) {
            if let Some(part) =
                saved.drive_of(&log).filter(|then| *then != number).and_then(|then| self.parts.get(&then))
            {
                moved.entry(part).or_default().push(log);
            }
        }
        moved
    }
}

/// Copies partitions from another drive's snapshot into the store at `to`.
fn import(globals: &Globals, settings: &Settings, source: &str, to: &Path, logs: &[LogId]) -> Result<(), OpsError> {
    let donor = to.join(DONOR_DIRECTORY);
    let open = |root: &Path| StoreHandle::open_restoring(root, &sized_for(globals, settings.clone(), root));
    let copy = || {
        let target = open(to)?;
        let source = restore(Path::new(source), &donor).and_then(|_| open(&donor))?;
        if let (StoreHandle::Local(target), StoreHandle::Local(source)) = (&target, &source) {
            target.node().import(source.node(), logs)?;
        }
        source.close().and(target.close())
    };
    let result = copy();
    result.and(remove(&donor).map_err(|error| NodeError::from(error).into()))
}
