//! Two drives, of which the second can hang, vanish or fill up.

use crate::mounted::Mounted;
use std::path::PathBuf;
use std::process::Command;

/// What happens to the second drive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriveFault {
    /// Its file system is frozen, so writes block.
    Hung,
    /// Its directory is renamed.
    Offline,
    /// A file takes all free space.
    Full,
    /// Its file system has had an error, and refuses writes from then on.
    ReadOnly,
    /// An empty directory has taken the place of its own.
    Replaced,
}

/// Two file systems of equal size.
pub struct TwoDrives([Mounted; 2]);

/// Ends the fault when it is dropped.
pub struct Faulty<'a>(&'a Mounted, DriveFault);

impl TwoDrives {
    /// `None`, and the test is skipped, where nothing can be mounted.
    #[must_use]
    pub fn new() -> Option<TwoDrives> {
        let mount = || Mounted::new(512, &["mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "0"], &[], "defaults");
        Some(TwoDrives([mount()?, mount()?]))
    }

    /// The data directories.
    #[must_use]
    pub fn roots(&self) -> [PathBuf; 2] {
        self.0.each_ref().map(Mounted::root)
    }

    /// Which of a topic's two partitions is on the second drive. Both must have records.
    #[must_use]
    pub fn second_partition(&self, topic: &str) -> u32 {
        let names = std::fs::read_dir(self.0[1].root()).expect("a store").flatten().map(|entry| entry.file_name());
        let mut own = names.filter_map(|name| name.to_str()?.strip_prefix(&format!("{topic}-r"))?[..1].parse().ok());
        own.next().expect("a partition on each drive")
    }

    /// Starts a fault.
    #[must_use]
    pub fn inject(&self, fault: DriveFault) -> Faulty<'_> {
        let drive = &self.0[1];
        match fault {
            DriveFault::Hung => assert!(freeze(drive, "--freeze")),
            DriveFault::Offline => std::fs::rename(drive.root(), drive.at("away")).expect("renamed"),
            DriveFault::ReadOnly => {
                let remounted = Command::new("mount").args(["-o", "remount,abort"]).arg(drive.at("")).output();
                assert!(remounted.is_ok() && std::fs::write(drive.at("probe"), "x").is_err());
            }
            DriveFault::Replaced => {
                std::fs::rename(drive.root(), drive.at("away")).expect("renamed");
                std::fs::create_dir(drive.root()).expect("created");
            }
            DriveFault::Full => {
                let file = std::fs::File::create(drive.at("filler")).expect("created");
                let filled = rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, 1 << 30);
                assert_eq!(filled, Err(rustix::io::Errno::NOSPC));
            }
        }
        Faulty(drive, fault)
    }
}

impl Drop for Faulty<'_> {
    fn drop(&mut self) {
        let Faulty(drive, fault) = *self;
        match fault {
            DriveFault::Hung => _ = freeze(drive, "--unfreeze"),
            DriveFault::ReadOnly => {}
            DriveFault::Offline | DriveFault::Replaced => _ = std::fs::rename(drive.at("away"), drive.root()),
            DriveFault::Full => _ = std::fs::remove_file(drive.at("filler")),
        }
    }
}

fn freeze(drive: &Mounted, flag: &str) -> bool {
    Command::new("fsfreeze").arg(flag).arg(drive.at("")).status().is_ok_and(|status| status.success())
}
