//! The host limits, such as locked memory, that this process has run into, each with its effect and its remedy.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::{Mutex, PoisonError};
use strandline_disk::Capabilities;
use strandline_disk::bare::BareRing;
use strandline_disk::host::{BACKEND_VARIABLE, Backend, DiskOptions};

const LOCKED_MEMORY: &str = "locked memory";
const RAISE_LOCKED_MEMORY: &str = "Raise the limit to 256 MiB: `memlock` in /etc/security/limits.conf, LimitMEMLOCK= \
                                   in systemd, or `--ulimit memlock=-1` in Docker.";
pub(crate) const RAISE_OPEN_FILES: &str =
    "`nofile` in /etc/security/limits.conf, LimitNOFILE= in systemd, or `--ulimit nofile=` in Docker";

/// Global, because stores are opened deep inside scenarios, and any of them can hit a per-user io_uring limit.
static MET: Mutex<Vec<Limit>> = Mutex::new(Vec::new());

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Limit {
    pub name: String,
    pub effect: String,
    pub remedy: String,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "limit: {}: {} {}", self.name, self.effect, self.remedy)
    }
}

/// The limits hit so far, in order.
pub(crate) fn met() -> Vec<Limit> {
    MET.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Keeps the first report of each limit.
pub(crate) fn note(limit: Limit) {
    let mut met = MET.lock().unwrap_or_else(PoisonError::into_inner);
    if met.iter().all(|known| known.name != limit.name) {
        met.push(limit);
    }
}

pub(crate) fn note_store(capabilities: &Capabilities, arena_bytes: usize) {
    of_store(capabilities, arena_bytes).into_iter().for_each(note);
}

pub(crate) fn note_baseline(ring: &BareRing) {
    match ring.backend() {
        Backend::Uring if !ring.has_registered_buffer() => {
            let effect = "A raw baseline could not register its buffer, which slows it down a little.";
            note(limit("locked memory for baselines", effect, RAISE_LOCKED_MEMORY));
        }
        // If stores have no ring either, their reason was noted first.
        Backend::Posix if !is_posix_chosen() => {
            note(limit("io_uring", "A raw baseline got no ring, and used blocking calls.", RAISE_LOCKED_MEMORY));
        }
        _ => {}
    }
}

/// Whether the environment selects the POSIX backend for every store.
pub(crate) fn is_posix_chosen() -> bool {
    Backend::Auto.unless_overruled() == Ok(Backend::Posix)
}

/// The line that names the backend.
pub(crate) fn backend_line(backend: &str) -> String {
    match backend {
        "uring" => "backend: io_uring".to_owned(),
        _ if is_posix_chosen() => format!("backend: POSIX (blocking calls on threads), as {BACKEND_VARIABLE} says"),
        _ => "backend: POSIX (blocking calls on threads)".to_owned(),
    }
}

fn limit(name: &str, effect: impl Into<String>, remedy: impl Into<String>) -> Limit {
    Limit { name: name.to_owned(), effect: effect.into(), remedy: remedy.into() }
}

fn of_store(Capabilities { backend, fallback, ring, direct, limits, .. }: &Capabilities, wanted: usize) -> Vec<Limit> {
    let mib = |bytes: u64| strandline_measure::mib(bytes);
    let mut met = Vec::new();
    if let Some(reason) = fallback {
        let (cause, remedy) = reason.rsplit_once("; ").unwrap_or((reason, "run on a host that has it"));
        let effect = format!("Stores and baselines use the POSIX backend, because {cause}.");
        met.push(limit("io_uring", effect, format!("To lift it, {remedy}.")));
    }
    let allowed = limits.memory_bytes.map_or(wanted as u64, |bytes| (bytes / 4).min(wanted as u64));
    if let Some(bytes) = limits.memory_bytes.filter(|_| allowed < wanted as u64) {
        let effect = format!("The control group allows {} MiB, so the store has smaller buffers.", mib(bytes));
        met.push(limit("memory", effect, "Raise MemoryMax= in systemd, or `--memory` in Docker."));
    }
    if backend == "uring" && (!ring.buffers_registered || ring.arena_bytes * 2 <= allowed) {
        let registered = if ring.buffers_registered { mib(ring.arena_bytes) } else { 0.0 };
        let cap = limits.memlock_bytes.map(|bytes| format!("This user may lock {} MiB. ", mib(bytes)));
        let (cap, allowed) = (cap.unwrap_or_default(), mib(allowed));
        let effect = format!("{cap}The store registered {registered} of {allowed} MiB of buffers.");
        met.push(limit(LOCKED_MEMORY, effect, RAISE_LOCKED_MEMORY));
    }
    if let Some(files) = limits.open_files.filter(|&files| files < u64::from(DiskOptions::default().files_max)) {
        let effect = format!("The limit is {files}, so the store reopens files more often.");
        met.push(limit("open files", effect, format!("Raise the hard limit to 8192: {RAISE_OPEN_FILES}.")));
    }
    if let Some(bytes) = limits.file_bytes {
        let effect = format!("Cases that need a file above {} MiB cannot run.", mib(bytes));
        met.push(limit("file size", effect, "Raise `ulimit -f`, or LimitFSIZE= in systemd."));
    }
    if !direct.effective {
        let effect = format!("The store writes through the page cache ({}).", direct.reason);
        met.push(limit("direct I/O", effect, "Choose a directory on XFS or ext4 with --dir."));
    }
    met
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(change: impl FnOnce(&mut Capabilities)) -> Vec<String> {
        let mut found = Capabilities { backend: "uring".into(), ..Capabilities::default() };
        found.ring.arena_bytes = 64 << 20;
        found.ring.buffers_registered = true;
        found.direct.effective = true;
        change(&mut found);
        of_store(&found, 64 << 20).into_iter().map(|limit| limit.name).collect()
    }

    #[test]
    fn only_limits_that_had_an_effect_are_named() {
        assert_eq!(names(|found| found.limits.memory_bytes = Some(1 << 30)), [""; 0]);
        assert_eq!(names(|found| found.ring.arena_bytes = 4 << 20), [LOCKED_MEMORY]);
        assert_eq!(names(|found| found.ring.buffers_registered = false), [LOCKED_MEMORY]);
        assert_eq!(names(|found| found.limits.open_files = Some(1_024)), ["open files"]);
        assert_eq!(names(|found| found.direct.effective = false), ["direct I/O"]);
        let in_a_small_group = |found: &mut Capabilities| {
            found.limits.memory_bytes = Some(200 << 20);
            found.ring.arena_bytes = 32 << 20;
        };
        assert_eq!(names(in_a_small_group), ["memory"]);
        let in_a_container = |found: &mut Capabilities| {
            found.backend = "posix".into();
            found.fallback = Some("io_uring is blocked; allow it".into());
            found.ring.buffers_registered = false;
        };
        assert_eq!(names(in_a_container), ["io_uring"]);
    }
}
