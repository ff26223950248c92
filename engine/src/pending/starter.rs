//! Starts threads for callers that must not block. At the process's limit on threads no further one can do that
//! waiting, so each store keeps one for it from the start.

use crate::outlined::{spawn, try_spawn};
use antidote::{Mutex, MutexGuard};
use std::sync::mpsc::{Sender, channel};
use std::thread::{JoinHandle, ThreadId};
use std::time::Duration;
use strandline_disk::host::since_thread_shortage;

/// The pause between attempts to start a thread.
const SPAWN_PAUSE: Duration = Duration::from_millis(10);

static STARTERS: Mutex<Vec<Registered>> = Mutex::new(Vec::new());

struct Registered {
    /// A forked child inherits the entry, but not the thread.
    process: u32,
    thread: ThreadId,
    requests: Sender<Request>,
}

struct Request {
    name: &'static str,
    run: Box<dyn FnOnce() + Send>,
}

impl Request {
    fn start_when_possible(mut self) {
        while let Err(returned) = try_spawn(self.name, self.run, |run| run()) {
            self.run = returned;
            std::thread::sleep(SPAWN_PAUSE);
        }
    }
}

/// A store's idle thread. Once this is dropped, the thread ends after the requests that it has accepted.
#[derive(Debug)]
pub(crate) struct Starter {
    process: u32,
    thread: Option<JoinHandle<()>>,
}

impl Starter {
    pub(crate) fn new() -> std::io::Result<Starter> {
        let (requests, received) = channel::<Request>();
        let serve = move || {
            for request in received {
                request.start_when_possible();
            }
        };
        let thread = spawn("strandline-wait", Box::new(serve))?;
        let process = std::process::id();
        starters().push(Registered { process, thread: thread.thread().id(), requests });
        Ok(Starter { process, thread: Some(thread) })
    }
}

impl Drop for Starter {
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        if self.process != std::process::id() {
            return std::mem::forget(thread);
        }
        let mut starters = starters();
        let index = starters.iter().position(|starter| starter.thread == thread.thread().id());
        let registered = index.map(|index| starters.remove(index));
        drop(starters);
        drop(registered);
        // While it waits, each of its attempts records a shortage.
        if since_thread_shortage().is_none_or(|age| age > Duration::from_secs(60)) {
            _ = thread.join();
        }
    }
}

fn starters() -> MutexGuard<'static, Vec<Registered>> {
    STARTERS.lock()
}

/// Starts a detached thread, now or as soon as the limit on threads allows. It blocks only if the process is at that
/// limit and has no store open.
pub fn spawn_when_possible(name: &'static str, run: Box<dyn FnOnce() + Send>) {
    let Err(run) = try_spawn(name, run, |run| run()) else { return };
    let request = Request { name, run };
    let process = std::process::id();
    let unsent = match starters().iter().find(|starter| starter.process == process) {
        Some(starter) => starter.requests.send(request).err().map(|error| error.0),
        None => Some(request),
    };
    if let Some(request) = unsent {
        request.start_when_possible();
    }
}
