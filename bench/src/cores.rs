//! The cores that a thread may run on. Threads and processes inherit them from the thread that starts them.

use anyhow::{Context as _, Result};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The calling thread's affinity, or nothing if it is unknown.
pub(crate) fn allowed() -> Vec<usize> {
    let set = sched_getaffinity(None).unwrap_or_default();
    (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect()
}

/// The cores of the process's cpuset, as in a container. They exceed [`allowed`] if the user has set an affinity.
pub(crate) fn permitted() -> Result<Vec<usize>> {
    // The kernel reduces a request for all cores to the cpuset.
    on(&Vec::from_iter(0..CpuSet::MAX_CPU), || Ok(allowed()))
}

/// Confines the calling thread.
pub(crate) fn confine(cores: &[usize]) -> Result<()> {
    let mut set = CpuSet::new();
    for core in cores {
        set.set(*core);
    }
    sched_setaffinity(None, &set).context("cannot set the CPU affinity")
}

/// Runs `work` on these cores. It gets a thread of its own, so that the caller's affinity never changes.
pub(crate) fn on<T: Send>(cores: &[usize], work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || confine(cores).and_then(|()| work()));
        thread.context("cannot start a thread")?.join().expect("the work panicked")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confinement_is_inherited_and_leaves_the_caller_alone() {
        let before = allowed();
        let core = *before.last().expect("a core");
        let status = on(&[core], || {
            assert!(permitted()?.len() >= before.len());
            assert_eq!(allowed(), [core]);
            Ok(std::process::Command::new("cat").arg("/proc/self/status").output()?.stdout)
        });
        let status = String::from_utf8(status.expect("it ran")).expect("text");
        assert!(status.contains(&format!("Cpus_allowed_list:\t{core}\n")), "{status}");
        assert_eq!(allowed(), before);
    }
}
