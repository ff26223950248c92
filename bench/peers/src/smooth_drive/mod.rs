//! A drive with even bandwidth, one queue and a fixed latency, which shows latency under load. A cgroup's limit cannot,
//! since it works in slices of 100 ms.
//!
//! It is a file system on a loop device on a FUSE file in memory. A child process sets it up, serves it, and removes it when its
//! stdin closes, so the drive is removed even if the benchmark is killed.

mod image;
mod queue;

use crate::loop_drive::{FileSystem, LoopDrive, run};
use anyhow::{Context as _, Result, ensure};
use image::Image;
use memmap2::{Advice, MmapMut};
pub use queue::Speed;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use strandline_measure::child::{Child, send};
use strandline_measure::{Interrupt, host};

/// Dropping it waits until the drive is removed.
pub struct SmoothDrive {
    server: Child,
    path: PathBuf,
}

impl SmoothDrive {
    pub fn mount(speed: Speed, file_system: FileSystem, gib: usize) -> Result<SmoothDrive> {
        ensure!(rustix::process::geteuid().is_root(), "a simulated drive needs root");
        let mut command = Command::new(std::env::current_exe()?);
        // Its own process group keeps Ctrl-C from it.
        command
            .arg("smooth-drive")
            .arg(speed.to_string())
            .arg(file_system.name())
            .arg(gib.to_string())
            .process_group(0);
        let mut server = Child::spawn("the smooth drive", &mut command)?;
        let path = server.receive()?;
        Ok(SmoothDrive { server, path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SmoothDrive {
    fn drop(&mut self) {
        let _ = self.server.process().wait(); // This closes its stdin first.
    }
}

/// The child process. It prints the mount point, and serves until its stdin closes.
pub fn serve(speed: Speed, file_system: FileSystem, gib: usize) -> Result<()> {
    Interrupt::listen_without_exit()?;
    let memory = allocate(gib)?;
    // The server's threads inherit both settings. They must neither wait for memory that only their own writes can
    // free, nor for a core.
    let _ = rustix::process::configure_io_flusher_behavior(true);
    if let Err(error) = run(&["chrt", "--fifo", "--pid", "2", &std::process::id().to_string()]) {
        eprintln!("strandline-peers: warning: without real-time priority, the drive's latency is uneven: {error}");
    }
    let mut drive = LoopDrive::new()?;
    let image = drive.image();
    std::fs::File::create_new(&image)?;
    let session = fuser::spawn_mount(Image::start(memory, speed), &image, &fuser::Config::default())
        .context("cannot mount a FUSE file system")?;
    drive.undo_with(&["umount", "-l", &image]);
    let served =
        drive.attach(&["--direct-io=on", "--sector-size=512"], file_system, speed.has_write_cache()).and_then(|_| {
            send(io::stdout(), &drive.path())?;
            io::copy(&mut io::stdin(), &mut io::sink())?;
            Ok(())
        });
    // Unmounting still writes. The session ends once the loop device has released the file.
    drop(drive);
    served.and(session.join().context("the FUSE server failed"))
}

/// Faults in all pages, so that no write waits for one.
fn allocate(gib: usize) -> Result<MmapMut> {
    if let Some(kib) = host::proc_number("/proc/meminfo", "MemAvailable") {
        ensure!(kib >> 20 > gib as u64, "a simulated drive needs {} GiB of available memory", gib + 1);
    }
    let memory = MmapMut::map_anon(gib << 30).context("cannot map the drive's memory")?;
    let _ = memory.advise(Advice::HugePage);
    memory.advise(Advice::PopulateWrite).context("cannot allocate the drive's memory")?;
    Ok(memory)
}
