//! Samples the resource use of the store's process and directory.

use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use strandline_measure::host::proc_number;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// Seconds since the part began.
    pub at_s: f64,
    /// The number of the process within the part.
    pub store_incarnation: u64,
    /// Seconds since that process was started.
    pub age_s: f64,
    /// How often the store had been opened in this part.
    pub opening: u64,
    /// Seconds since the store was last opened.
    pub open_s: f64,
    /// Resident memory in bytes.
    pub resident: u64,
    /// Anonymous resident memory in bytes.
    pub anonymous: u64,
    /// Open descriptors.
    pub descriptors: u64,
    /// Threads, including io_uring's kernel workers.
    pub threads: u64,
    /// Bytes of the store's directory.
    pub bytes: u64,
    /// Files and directories in it.
    pub files: u64,
}

impl Sample {
    /// Samples a process. Returns `None` if it has exited.
    pub(crate) fn of_process(pid: u32) -> Option<Sample> {
        let process = Path::new("/proc").join(pid.to_string());
        let status = process.join("status");
        let descriptors = std::fs::read_dir(process.join("fd")).ok()?.count() as u64;
        Some(Sample {
            resident: proc_number(&status, "VmRSS")? << 10,
            anonymous: proc_number(&status, "RssAnon")? << 10,
            threads: proc_number(&status, "Threads")?,
            descriptors,
            ..Sample::default()
        })
    }
}

/// The number of files and directories below `directory`, and their allocated bytes. Skips entries that vanish
/// meanwhile.
pub(crate) fn extent(directory: &Path) -> (u64, u64) {
    let (mut count, mut bytes) = (0, 0);
    let Ok(entries) = std::fs::read_dir(directory) else { return (0, 0) };
    for entry in entries.flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        count += 1;
        if metadata.is_dir() {
            let (inner, more) = extent(&entry.path());
            (count, bytes) = (count + inner, bytes + more);
        } else {
            bytes += metadata.blocks() * 512;
        }
    }
    (count, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_live_process_can_be_sampled() {
        let sample = Sample::of_process(std::process::id()).expect("it is there");
        assert!(sample.resident > sample.anonymous && sample.anonymous > 0, "{sample:?}");
        assert!(sample.descriptors >= 3 && sample.threads >= 1, "{sample:?}");
        assert_eq!(Sample::of_process(u32::MAX), None);
    }

    #[test]
    fn a_directory_is_counted_with_all_that_is_below_it() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(temp_dir.path().join("inner")).expect("created");
        std::fs::write(temp_dir.path().join("inner/file"), vec![1; 8_192]).expect("written");
        let (count, bytes) = extent(temp_dir.path());
        assert_eq!(count, 2);
        assert!(bytes >= 8_192, "{bytes}");
    }
}
