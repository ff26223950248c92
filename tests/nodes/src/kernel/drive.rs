//! A drive whose file system promises little. A change to names is atomic, and is durable once all its directories are
//! synced. A power cut keeps any of the others, in the order of each name.

use super::calls::wall_time;
use super::file::{BLOCK, File};
use super::scheduler::{self, Event, random};
use super::{Global, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

const ROOT: usize = 1;

/// How a drive responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Health {
    /// It works.
    #[default]
    Good,
    /// Every change and sync fails.
    Failing,
    /// One in this many changes and syncs fails, with this error.
    Flaky(u64, i32),
    /// Every call waits.
    Hung,
    /// Its paths do not exist, and its descriptors fail.
    Absent,
}

/// An inode, for as long as its drive stays mounted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    pub drive: usize,
    pub mount: usize,
    pub inode: usize,
}

#[derive(Clone, Default)]
pub(super) struct Inode {
    pub is_directory: bool,
    pub file: File,
    pub links: usize,
    pub opens: usize,
    pub changed_at: Duration,
}

/// A directory's inode, and a name in it.
pub(super) type Name = (usize, String);
/// What some names refer to. `None` removes one.
type Edit = Vec<(Name, Option<usize>)>;

/// A change to names that may not be durable.
#[derive(Clone)]
struct Unsynced {
    undo: Edit,
    /// The directories that still need a sync.
    directories: BTreeSet<usize>,
}

/// A simulated drive. A clone is an image of it.
#[derive(Clone, Default)]
pub(crate) struct Drive {
    /// How it responds.
    pub health: Health,
    /// Its size in bytes.
    pub capacity: usize,
    /// The bytes that other programs use.
    pub foreign_bytes: usize,
    /// The usual time of a request.
    pub latency: Duration,
    /// Whether it makes the [further promises](super::xfs) of XFS.
    pub(super) is_xfs: bool,
    mount: usize,
    inodes: BTreeMap<usize, Inode>,
    last_inode: usize,
    names: BTreeMap<Name, usize>,
    /// Oldest first.
    unsynced: Vec<Unsynced>,
}

static DRIVES: Global<Vec<Drive>> = Global::new(Vec::new());

/// Adds an empty drive, and returns its number. Drive 7 has the path `/7`.
pub(crate) fn mount(capacity: usize, latency: Duration) -> usize {
    DRIVES.with(|drives| {
        let mut drive = Drive { capacity, latency, last_inode: ROOT, ..Drive::default() };
        drive.erase();
        drives.push(drive);
        drives.len() - 1
    })
}

/// Inspects or changes a drive.
pub(crate) fn with_drive<R>(number: usize, access: impl FnOnce(&mut Drive) -> R) -> R {
    scheduler::wake(Event::Drive(number), usize::MAX);
    DRIVES.with(|drives| access(&mut drives[number]))
}

pub(super) fn root(name: &str) -> Result<Place> {
    let drive: usize = name.parse().map_err(|_| libc::ENOENT)?;
    DRIVES.with(|drives| match drives.get(drive) {
        Some(found) if found.health != Health::Absent => Ok(Place { drive, mount: found.mount, inode: ROOT }),
        _ => Err(libc::ENOENT),
    })
}

pub(super) fn release(place: Place) {
    DRIVES.with(|drives| {
        if drives[place.drive].mount == place.mount {
            drives[place.drive].inode(place.inode).opens -= 1;
        }
    });
}

impl Place {
    /// Waits while the drive hangs.
    pub(crate) fn access<R>(self, access: impl FnOnce(&mut Drive) -> Result<R>) -> Result<R> {
        while DRIVES.with(|drives| drives[self.drive].health) == Health::Hung {
            scheduler::wait(&[Event::Drive(self.drive)], None);
        }
        DRIVES.with(|drives| {
            let drive = &mut drives[self.drive];
            if drive.mount != self.mount || drive.health == Health::Absent { Err(libc::EIO) } else { access(drive) }
        })
    }

    /// Takes the time of one request, which is sometimes much longer than usual.
    pub(crate) fn delay(self) {
        let tenths = if random(50) == 0 { random(300) } else { random(20) };
        scheduler::sleep(DRIVES.with(|drives| drives[self.drive].latency) * tenths as u32 / 10);
    }

    pub(crate) fn change<R>(self, change: impl FnOnce(&mut Drive) -> Result<R>) -> Result<R> {
        self.delay();
        self.access(|drive| match drive.health {
            Health::Failing => Err(libc::EIO),
            Health::Flaky(one_in, errno) if random(one_in) == 0 => Err(errno),
            _ => change(drive),
        })
    }

    /// Reads from the page cache, which may have evicted anything. The thread may be preempted on the way.
    pub(super) fn read_cached(self, buffer: &mut [u8], position: usize) -> Result {
        self.delay();
        if random(4) == 0 || DRIVES.with(|drives| drives[self.drive].health) == Health::Hung {
            return Err(libc::EAGAIN);
        }
        self.access(|drive| Ok(drive.inode(self.inode).file.read(position, buffer) as i64))
    }
}

impl Drive {
    /// The bytes of the files that have a name or are open.
    pub(crate) fn used_bytes(&self) -> usize {
        self.inodes.values().filter(|inode| inode.links + inode.opens > 0).map(|inode| inode.file.allocated()).sum()
    }

    /// The bytes that can still be allocated.
    pub(crate) fn free_bytes(&self) -> usize {
        self.capacity.saturating_sub(self.used_bytes() + self.foreign_bytes)
    }

    /// Keeps what is durable and a random part of the rest. Descriptors that are open fail from then on.
    pub(crate) fn cut_power(&mut self) {
        let kept_of_4 = random(5);
        self.make_durable(|_| random(4) < kept_of_4);
        for change in std::mem::take(&mut self.unsynced).into_iter().rev() {
            self.edit(change.undo);
        }
        // A directory that is lost takes its entries along.
        while let Some(name) = self.names.keys().find(|(parent, _)| self.inodes[parent].links == 0) {
            self.edit(vec![(name.clone(), None)]);
        }
        for inode in self.inodes.values_mut() {
            inode.file.cut_power();
            inode.opens = 0;
        }
        self.make_durable(|_| true);
        self.mount += 1;
    }

    /// Removes everything.
    pub(crate) fn erase(&mut self) {
        let inodes = BTreeMap::from([(ROOT, Inode { is_directory: true, links: 1, ..Inode::default() })]);
        self.restore(&Drive { inodes, ..Drive::default() });
    }

    /// Takes the contents that an image would have after a power cut.
    pub(crate) fn restore(&mut self, image: &Drive) {
        self.inodes.clone_from(&image.inodes);
        self.names.clone_from(&image.names);
        self.unsynced.clone_from(&image.unsynced);
        self.cut_power();
    }

    pub(super) fn inode(&mut self, number: usize) -> &mut Inode {
        self.inodes.get_mut(&number).expect("it has a name or is open")
    }

    pub(super) fn find(&self, directory: usize, path: &str) -> Result<usize> {
        let mut parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
        parts.try_fold(directory, |at, part| self.names.get(&(at, part.to_owned())).copied().ok_or(libc::ENOENT))
    }

    /// The name that a path has or would have.
    pub(super) fn name(&self, directory: usize, path: &str) -> Result<Name> {
        let (parent, last) = path.rsplit_once('/').unwrap_or(("", path));
        let parent = self.find(directory, parent)?;
        if self.inodes[&parent].links == 0 { Err(libc::ENOENT) } else { Ok((parent, last.to_owned())) }
    }

    /// The first entry of a directory whose name is greater than `previous`.
    pub(super) fn next_entry(&self, directory: usize, previous: &str) -> Option<(String, usize)> {
        let ((parent, name), inode) = self.names.range((directory, format!("{previous}\0"))..).next()?;
        (*parent == directory).then(|| (name.clone(), *inode))
    }

    pub(super) fn create(&mut self, directory: usize, path: &str, is_directory: bool) -> Result<usize> {
        if self.find(directory, path).is_ok() {
            return Err(libc::EEXIST);
        }
        let name = self.name(directory, path)?;
        if self.free_bytes() < BLOCK {
            return Err(libc::ENOSPC);
        }
        self.last_inode += 1;
        self.inodes.insert(self.last_inode, Inode { is_directory, ..Inode::default() });
        self.edit(vec![(name, Some(self.last_inode))]);
        Ok(self.last_inode)
    }

    /// Changes names atomically.
    pub(super) fn edit(&mut self, mut edit: Edit) {
        for (name, target) in &mut edit {
            let old = self.names.remove(name);
            if let Some(old) = old {
                self.inode(old).links -= 1;
            }
            if let Some(new) = *target {
                self.names.insert(name.clone(), new);
                self.inode(new).links += 1;
                self.inode(new).changed_at = wall_time();
            }
            self.inode(name.0).changed_at = wall_time();
            *target = old;
        }
        edit.reverse();
        let directories = edit.iter().map(|((directory, _), _)| *directory).collect();
        self.unsynced.push(Unsynced { undo: edit, directories });
    }

    pub(super) fn allocate(&mut self, number: usize, range: Range<usize>) -> Result<()> {
        let more = self.inode(number).file.missing(&range);
        if more > 0 && more > self.free_bytes() {
            return Err(libc::ENOSPC);
        }
        let inode = self.inode(number);
        inode.changed_at = wall_time();
        inode.file.allocate(&range);
        Ok(())
    }

    pub(super) fn sync_directory(&mut self, directory: usize) {
        for change in &mut self.unsynced {
            change.directories.remove(&directory);
        }
        self.make_durable(|change| change.directories.is_empty());
    }

    /// Makes the chosen changes durable, with the earlier changes to their names.
    fn make_durable(&mut self, mut is_chosen: impl FnMut(&Unsynced) -> bool) {
        let mut fixed = BTreeSet::new();
        let mut needed = BTreeSet::new();
        for change in std::mem::take(&mut self.unsynced).into_iter().rev() {
            if is_chosen(&change) || change.undo.iter().any(|(name, _)| fixed.contains(name)) {
                fixed.extend(change.undo.into_iter().map(|(name, _)| name));
            } else {
                needed.extend(change.undo.iter().flat_map(|((directory, _), inode)| [Some(*directory), *inode]));
                self.unsynced.push(change);
            }
        }
        self.unsynced.reverse();
        needed.extend(self.names.keys().map(|(directory, _)| Some(*directory)));
        self.inodes.retain(|number, inode| inode.links + inode.opens > 0 || needed.contains(&Some(*number)));
    }

    pub(super) fn files(&mut self) -> impl Iterator<Item = &mut File> {
        self.inodes.values_mut().map(|inode| &mut inode.file)
    }

    pub(super) fn sync_names(&mut self) {
        self.make_durable(|_| true);
    }

    /// Makes everything durable, like `syncfs`.
    pub(crate) fn sync_all(&mut self) {
        self.make_durable(|_| true);
        for inode in self.inodes.values_mut() {
            inode.file.sync(0..usize::MAX);
        }
    }
}
