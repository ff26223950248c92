//! Finds the core that takes a disk's interrupts, from files that need no privileges.

use rustix::fs::{major, minor};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Counts by core.
type Counts = BTreeMap<usize, u64>;

/// How the core was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    /// The disk's lines in `/proc/interrupts`.
    Interrupts,
    /// The `BLOCK` line in `/proc/softirqs`. A container may hide the disk or its interrupts, and LVM has none.
    Softirqs,
    /// No allowed core took any, as with a drive in memory.
    Guess,
}

/// The interrupts since boot.
#[derive(Debug, Default)]
pub(crate) struct Interrupts {
    of_disk: Counts,
    of_any_disk: Counts,
}

impl Interrupts {
    pub(crate) fn of(directory: &Path) -> Interrupts {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        Interrupts {
            of_disk: counts(&read("/proc/interrupts"), &lines_of_disk(directory).unwrap_or_default()),
            of_any_disk: counts(&read("/proc/softirqs"), &["BLOCK".to_owned()]),
        }
    }

    /// The allowed core that has taken the most since `before`.
    pub(crate) fn busiest_since(&self, before: &Interrupts, allowed: &[usize]) -> Option<(usize, Source)> {
        if let Some(core) = busiest(&before.of_disk, &self.of_disk, allowed) {
            return Some((core, Source::Interrupts));
        }
        if let Some(core) = busiest(&before.of_any_disk, &self.of_any_disk, allowed) {
            return Some((core, Source::Softirqs));
        }
        // The first core usually has the most other work.
        Some((*allowed.last()?, Source::Guess))
    }
}

fn busiest(before: &Counts, after: &Counts, allowed: &[usize]) -> Option<usize> {
    let taken = |core: &usize| after.get(core).unwrap_or(&0).saturating_sub(*before.get(core).unwrap_or(&0));
    allowed.iter().copied().filter(|core| taken(core) > 0).max_by_key(taken)
}

/// The interrupt numbers of the disk's controller, which is the nearest parent in sysfs that has any.
fn lines_of_disk(directory: &Path) -> Option<Vec<String>> {
    let device = directory.metadata().ok()?.dev();
    let disk = fs::canonicalize(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()?;
    for parent in disk.ancestors() {
        if let Ok(entries) = fs::read_dir(parent.join("msi_irqs")) {
            return Some(entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect());
        }
        if let Ok(number) = fs::read_to_string(parent.join("irq")) {
            return Some(vec![number.trim().to_owned()]);
        }
    }
    None
}

/// Sums the named lines of a table whose heading is `CPU0 CPU1 ..`. Offline cores may have no column.
fn counts(table: &str, names: &[String]) -> Counts {
    let mut lines = table.lines();
    let heading = lines.next().unwrap_or_default().split_whitespace();
    let cores: Vec<usize> = heading.filter_map(|title| title.strip_prefix("CPU")?.parse().ok()).collect();
    let mut counts = Counts::new();
    for (name, values) in lines.filter_map(|line| line.split_once(':')) {
        if names.iter().any(|wanted| wanted == name.trim()) {
            for (core, value) in cores.iter().zip(values.split_whitespace()) {
                *counts.entry(*core).or_default() += value.parse::<u64>().unwrap_or(0);
            }
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_the_disk_are_counted() {
        let table = "      CPU0  CPU2\n 35:  1  2  PCI-MSIX-0000:00:02.0 0-edge virtio1-config\n \
                     36:  0  700  PCI-MSIX-0000:00:02.0 1-edge virtio1-req.0\n 38:  9000  0  virtio2-input.0\nERR: 0\n";
        assert_eq!(counts(table, &["35".to_owned(), "36".to_owned()]), [(0, 1), (2, 702)].into());
        assert_eq!(counts("", &["36".to_owned()]), Counts::new());
    }

    #[test]
    fn the_core_is_an_allowed_one_that_took_interrupts_during_the_trial() {
        let before = Interrupts { of_disk: [(0, 9_000), (1, 10)].into(), of_any_disk: Counts::new() };
        let after = Interrupts { of_disk: [(0, 9_001), (1, 500)].into(), of_any_disk: [(2, 40), (3, 7)].into() };
        assert_eq!(after.busiest_since(&before, &[0, 1, 2]), Some((1, Source::Interrupts)));
        assert_eq!(after.busiest_since(&before, &[2, 3]), Some((2, Source::Softirqs)));
        assert_eq!(after.busiest_since(&before, &[4, 5]), Some((5, Source::Guess)));
    }
}
