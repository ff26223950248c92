//! A stand-in for NVMe, which shows CPU cost: default XFS on a write-through loop device in memory.

use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// Dropping it unmounts and frees it.
pub struct FastDrive {
    directory: TempDir,
    /// The commands that undo its setup, oldest first.
    undo: Vec<Vec<String>>,
}

fn run(command: &[impl AsRef<str>]) -> Result<String> {
    let (program, arguments) = (command[0].as_ref(), command[1..].iter().map(AsRef::as_ref));
    let output = Command::new(program).args(arguments).output().with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} failed (--fast needs root): {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

impl FastDrive {
    pub fn mount() -> Result<FastDrive> {
        let mut drive = FastDrive { directory: tempfile::tempdir()?, undo: Vec::new() };
        let [top, point] = [drive.directory.path(), &drive.path()].map(|path| path.display().to_string());
        let image = format!("{top}/image");
        run(&["mount", "-t", "tmpfs", "-o", "size=17g", "tmpfs", &top])?;
        drive.undo_with(&["umount", "-l", &top]);
        run(&["fallocate", "-l", "16G", &image])?;
        let device = run(&["losetup", "-f", "--show", &image])?;
        drive.undo_with(&["losetup", "-d", &device]);
        // The setting outlives the attachment.
        let cache = format!("/sys/block/{}/queue/write_cache", device.trim_start_matches("/dev/"));
        std::fs::write(&cache, "write through").with_context(|| format!("cannot write {cache}"))?;
        drive.undo_with(&["sh", "-c", r#"echo "write back" >"$0""#, &cache]);
        run(&["mkfs.xfs", "-qK", &device])?;
        std::fs::create_dir(Path::new(&point))?;
        run(&["mount", &device, &point])?;
        drive.undo_with(&["umount", "-l", &point]);
        Ok(drive)
    }

    pub fn path(&self) -> PathBuf {
        self.directory.path().join("mount")
    }

    fn undo_with(&mut self, command: &[&str]) {
        self.undo.push(command.iter().map(|word| (*word).to_owned()).collect());
    }
}

impl Drop for FastDrive {
    fn drop(&mut self) {
        for error in self.undo.iter().rev().filter_map(|command| run(command).err()) {
            eprintln!("strandline-peers: {error}");
        }
    }
}
