//! Makes a shard's background writes durable together.
//!
//! Every flush of a write cache delays the commits around it. So write-back, seals and new files write plainly, and
//! wait here. A checkpoint is one commit of the file system, or else the syncs of all these files and directories,
//! started together. Neither writes the cached data of other programs.

use crate::journal::filesystem_commit::FilesystemCommit;
use crate::outlined::boxed;
use crate::scheduler::Scheduler;
use crate::shard::protocol::LogNumber;
use futures_channel::oneshot;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_disk::{Directory, Disk, DiskError, File, transfer};

type Answer = oneshot::Sender<Result<(), DiskError>>;

/// Which checkpoint a file waits for.
#[derive(Clone, Copy, PartialEq)]
pub enum Turn {
    /// The next, even if that only frees memory.
    Any,
    /// The next full one. What follows the sync, such as a manifest edit, is then shared by more files.
    Full,
}

/// What waits for one checkpoint.
#[derive(Default)]
pub(crate) struct Members {
    files: Vec<(File, Turn, Answer)>,
    /// By path, since many new segments share the store's root.
    directories: BTreeMap<Arc<str>, (Directory, Vec<Answer>)>,
    since_ns: u64,
    is_hurried: bool,
    is_full: bool,
}

impl Members {
    fn is_empty(&self) -> bool {
        self.files.is_empty() && self.directories.is_empty()
    }
}

#[derive(Default)]
struct State {
    next: Option<Members>,
    is_running: bool,
    /// Logs whose background tasks hold up a caller.
    awaited: BTreeSet<LogNumber>,
}

#[derive(Default)]
pub(crate) struct Checkpoint {
    state: RefCell<State>,
    filesystem: FilesystemCommit,
}

impl Checkpoint {
    /// Syncs `file` in a checkpoint. As after [`transfer::sync`], the caller has to check for the failed flushes
    /// of other files.
    pub(crate) async fn sync(&self, disk: &impl Disk, file: &File, turn: Turn) -> Result<(), DiskError> {
        self.join(disk, |members, reply| members.files.push((file.clone(), turn, reply))).await
    }

    /// Syncs `directory` in the next full checkpoint.
    pub(crate) async fn sync_directory(&self, disk: &impl Disk, directory: &Directory) -> Result<(), DiskError> {
        let add = |members: &mut Members, reply| {
            let entry = members.directories.entry(directory.path().clone());
            entry.or_insert_with(|| (directory.clone(), Vec::new())).1.push(reply);
        };
        self.join(disk, add).await
    }

    async fn join(&self, disk: &impl Disk, add: impl FnOnce(&mut Members, Answer)) -> Result<(), DiskError> {
        let (reply, result) = oneshot::channel();
        let open = || Members { since_ns: disk.now().boot_ns, ..Members::default() };
        add(self.state.borrow_mut().next.get_or_insert_with(open), reply);
        result.await.expect("a checkpoint responds to all its members")
    }

    /// Syncs the files that wait for [`Turn::Any`] as soon as possible. The others keep waiting.
    pub(crate) fn hurry(&self) {
        if let Some(members) = &mut self.state.borrow_mut().next {
            members.is_hurried = members.files.iter().any(|(_, turn, _)| *turn == Turn::Any);
        }
    }

    /// Starts full checkpoints at once until [`Checkpoint::relax`]. A task may not have joined one yet, or may need several.
    pub(crate) fn hurry_for(&self, number: LogNumber) {
        self.state.borrow_mut().awaited.insert(number);
    }

    pub(crate) fn relax(&self, number: LogNumber) {
        self.state.borrow_mut().awaited.remove(&number);
    }

    /// When the next checkpoint starts. `schedule` returns that for a full one, given since when its members wait.
    #[inline]
    pub(crate) fn due_ns(&self, schedule: impl FnOnce(u64) -> u64) -> u64 {
        let state = self.state.borrow();
        match &state.next {
            Some(_) if state.is_running => u64::MAX,
            Some(members) if members.is_hurried || !state.awaited.is_empty() => 0,
            Some(members) => schedule(members.since_ns),
            None => u64::MAX,
        }
    }

    /// Closes the checkpoint that is due. Writes that complete from now on wait for a later one.
    pub(crate) fn begin(&self, now_ns: u64, schedule: impl FnOnce(u64) -> u64) -> Members {
        let mut state = self.state.borrow_mut();
        assert!(!state.is_running, "one checkpoint runs at a time");
        state.is_running = true;
        let mut members = state.next.take().unwrap_or_default();
        if !state.awaited.is_empty() || schedule(members.since_ns) <= now_ns {
            return Members { is_full: true, ..members };
        }
        let files = members.files.extract_if(.., |(_, turn, _)| *turn == Turn::Any).collect();
        members.is_hurried = false;
        state.next = Some(members).filter(|members| !members.is_empty());
        Members { files, ..Members::default() }
    }

    /// Runs a checkpoint from [`Checkpoint::begin`]. If the commit fails, each member gets the result of its
    /// own sync, and treats the failure as that of another file.
    pub(crate) async fn run<D: Disk>(&self, disk: &D, scheduler: &Scheduler, members: Members) {
        let is_shared = members.files.len() + members.directories.len() > 1;
        let started_ns = disk.now().boot_ns;
        if members.is_full {
            scheduler.note_checkpoint(started_ns);
        }
        let is_durable = is_shared && self.filesystem.run(disk).await == Ok(true);
        if is_durable {
            scheduler.note_filesystem_commit(started_ns);
        }
        let syncs = FuturesUnordered::new();
        for (file, _, reply) in members.files {
            syncs.push(boxed(async move {
                let is_covered = is_durable && file.is_direct();
                let _ = reply.send(if is_covered { Ok(()) } else { transfer::sync(disk, &file).await });
            }));
        }
        for (directory, replies) in members.directories.into_values() {
            syncs.push(boxed(async move {
                let result = if is_durable { Ok(()) } else { transfer::sync_directory(disk, &directory).await };
                for reply in replies {
                    let _ = reply.send(result.clone());
                }
            }));
        }
        syncs.collect::<()>().await;
        self.state.borrow_mut().is_running = false;
    }
}
