//! The baseline on blocking system calls. It uses the caller's thread at depth 1, and a thread pool otherwise.

use super::transfer::{Completion, Kind, Transfer};
use antidote::Mutex;
use rustix::fd::OwnedFd;
use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

const THREADS_MAX: usize = 16;

pub(super) struct Threads {
    files: Arc<[OwnedFd]>,
    /// `None` only while this is dropped.
    requests: Option<Sender<Transfer>>,
    /// Transfers that the next wait starts.
    queued: Vec<Transfer>,
    completions: Receiver<Completion>,
    completed: VecDeque<Completion>,
    workers: Vec<JoinHandle<()>>,
}

impl Threads {
    pub(super) fn new(depth: usize, files: Arc<[OwnedFd]>) -> std::io::Result<Threads> {
        let (requests, pending) = channel();
        let (done, completions) = channel();
        let pending = Arc::new(Mutex::new(pending));
        let spawn = |_| {
            let (files, pending, done) = (files.clone(), pending.clone(), done.clone());
            std::thread::Builder::new().name("baseline-io".into()).spawn(move || {
                let next = || pending.lock().recv().ok();
                while let Some(transfer) = next() {
                    let _ = done.send(perform(&files, &transfer));
                }
            })
        };
        let count = if depth == 1 { 0 } else { depth.min(THREADS_MAX) };
        let workers = (0..count).map(spawn).collect::<Result<_, _>>()?;
        let requests = Some(requests);
        Ok(Threads { files, requests, queued: Vec::new(), completions, completed: VecDeque::new(), workers })
    }

    /// # Safety
    /// The transfer's memory must stay mapped and unused until its completion is taken or this is dropped.
    pub(super) unsafe fn start(&mut self, transfer: Transfer) {
        self.queued.push(transfer);
    }

    /// Submits what was started, and waits for `count` completions.
    pub(super) fn wait(&mut self, count: usize) {
        for transfer in self.queued.drain(..) {
            match self.requests.as_ref().filter(|_| !self.workers.is_empty()) {
                Some(requests) => requests.send(transfer).expect("the workers do not panic"),
                None => self.completed.push_back(perform(&self.files, &transfer)),
            }
        }
        let missing = count.saturating_sub(self.completed.len());
        self.completed.extend(self.completions.iter().take(missing));
    }

    pub(super) fn completed(&mut self) -> Option<Completion> {
        self.completed.pop_front()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.requests = None;
        self.workers.drain(..).for_each(|worker| drop(worker.join()));
    }
}

fn perform(files: &[OwnedFd], transfer: &Transfer) -> Completion {
    // SAFETY: guaranteed by the caller of `Threads::start`.
    let memory = unsafe { std::slice::from_raw_parts_mut(transfer.memory, transfer.length) };
    let file = &files[transfer.file as usize];
    let moved = rustix::io::retry_on_intr(|| match transfer.kind {
        Kind::Read => rustix::io::pread(file, &mut *memory, transfer.position),
        kind => rustix::io::pwritev2(file, &[IoSlice::new(memory)], transfer.position, kind.flags()),
    });
    Completion { slot: transfer.slot, result: moved.map_or_else(|errno| -errno.raw_os_error(), |bytes| bytes as i32) }
}
