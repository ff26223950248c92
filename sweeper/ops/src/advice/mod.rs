//! Derives configuration advice from the capability report. Apart from `flushes`, this does no I/O.

pub(crate) mod flushes;

use flushes::Flushes;
use serde::Serialize;
use std::fmt;
use strandline::{Capabilities, Limits};

/// Below this descriptor limit, a store with a few hundred busy logs constantly reopens files.
const OPEN_FILES_RECOMMENDED: u64 = 4_096;
/// Below this memory limit, a store shrinks its default buffers.
const MEMORY_RECOMMENDED: u64 = 512 << 20;

/// A problem with the host and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Advice {
    /// The problem.
    found: String,
    /// The remedy, unless `found` includes it.
    change: Option<String>,
    /// Whether it is about losing records, rather than about speed or limits.
    #[serde(skip)]
    pub risks_records: bool,
}

impl Advice {
    fn new(found: String, change: impl Into<String>) -> Advice {
        Advice { found, change: Some(change.into()), risks_records: false }
    }

    /// The finding and its remedy on one line.
    pub(crate) fn line(&self) -> String {
        self.change.iter().fold(self.found.clone(), |found, change| format!("{found} {change}"))
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.found)?;
        self.change.iter().try_for_each(|change| write!(f, "\n  {change}"))
    }
}

/// The advice that needs no measurement.
pub(crate) fn for_host(capabilities: &Capabilities) -> Vec<Advice> {
    let mut advice = Vec::new();
    if capabilities.filesystem.kind == "tmpfs" {
        let found = "The directory is in memory (tmpfs): nothing survives a restart.".to_owned();
        advice.push(Advice { risks_records: true, ..Advice::new(found, "Use a directory on a disk.") });
    }
    if !capabilities.direct.effective {
        advice.push(Advice::new(
            format!("Direct I/O is not in use: {}.", capabilities.direct.reason),
            "Use ext4 or XFS. Buffered I/O caches data twice and makes writeback unpredictable.",
        ));
    }
    // These messages already include a remedy.
    let messages = capabilities.warnings.iter().chain(&capabilities.ring.reasons);
    let data_loss = capabilities.filesystem.data_loss_warning();
    for found in messages {
        advice.push(Advice { found: found.clone(), change: None, risks_records: data_loss.as_ref() == Some(found) });
    }
    advice.extend(for_limits(&capabilities.limits));
    advice
}

pub(crate) fn for_flushes(capabilities: &Capabilities, flushes: &Flushes) -> Vec<Advice> {
    let mut advice = Vec::new();
    let mut add = |found: String, change: &str| advice.push(Advice::new(found, change));
    if flushes.is_implausibly_fast() && capabilities.filesystem.kind != "tmpfs" {
        add(
            format!(
                "A durable write takes {} us, which is implausibly fast: flushes are probably being ignored.",
                flushes.p50_us
            ),
            "Check for a virtual disk with cache=unsafe, a nobarrier mount or eatmydata. A power failure could lose acknowledged records.",
        );
    }
    if flushes.is_slow() {
        add(
            format!(
                "A durable write takes {} ms: every durable append will take at least that long.",
                flushes.p50_us / 1_000
            ),
            "Use an SSD, or check for other processes writing to this drive.",
        );
    }
    advice
}

fn for_limits(limits: &Limits) -> Vec<Advice> {
    let mut advice = Vec::new();
    if let Some(bytes) = limits.file_bytes {
        advice.push(Advice::new(
            format!("The file size limit is {bytes} bytes: a store with larger segments cannot open."),
            "Remove the limit (`ulimit -f unlimited`, LimitFSIZE=infinity) for the store's process.",
        ));
    }
    if let Some(files) = limits.open_files.filter(|files| *files < OPEN_FILES_RECOMMENDED) {
        advice.push(Advice::new(
            format!("The process may open {files} files, and each active log needs several."),
            format!("Raise the soft limit to {OPEN_FILES_RECOMMENDED} or more (`ulimit -n`, LimitNOFILE=) for the store's process."),
        ));
    }
    if let Some(bytes) = limits.memory_bytes.filter(|bytes| *bytes < MEMORY_RECOMMENDED) {
        advice.push(Advice::new(
            format!(
                "The cgroup memory limit is {bytes} bytes: the store shrinks its buffers to use at most half of it."
            ),
            format!("Raise it to {MEMORY_RECOMMENDED} bytes or more (memory.max, MemoryMax=)."),
        ));
    }
    advice
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flushes(p50_us: u64) -> Flushes {
        Flushes { writes: 1, p50_us, p99_us: p50_us }
    }

    #[test]
    fn only_a_disk_that_ignores_flushes_gets_advice_about_them() {
        let mut capabilities = Capabilities::default();
        capabilities.direct.effective = true;
        assert_eq!(for_flushes(&capabilities, &flushes(100)), []);
        let lying = for_flushes(&capabilities, &flushes(3));
        assert!(lying[0].found.contains("takes 3 us"), "{lying:?}");
        capabilities.filesystem.kind = "tmpfs".to_owned();
        assert!(
            for_host(&capabilities)[0].found.contains("in memory")
                && for_flushes(&capabilities, &flushes(3)).is_empty()
        );
    }

    #[test]
    fn a_low_limit_is_reported_with_the_recommended_value() {
        assert_eq!(for_limits(&Limits::default()), []);
        let limits = |open_files, memory_bytes| Limits { open_files, memory_bytes, ..Limits::default() };
        assert_eq!(for_limits(&limits(Some(4_096), Some(512 << 20))), []);
        let tight = Limits { file_bytes: Some(5), ..limits(Some(1_024), Some(1 << 20)) };
        let messages = for_limits(&tight).iter().map(ToString::to_string).collect::<String>();
        assert!(
            messages.contains("1024 files") && messages.contains("4096 or more") && messages.contains("MemoryMax="),
            "{messages}"
        );
        assert!(messages.contains("limit is 5 bytes"), "{messages}");
    }
}
