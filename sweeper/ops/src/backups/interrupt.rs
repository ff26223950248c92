//! Removes a backup's snapshots when a signal ends it. They would keep deleted data on the store's disk.

use antidote::{Mutex, MutexGuard};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use std::path::PathBuf;
use std::time::Duration;

/// Bounds the cleanup, because the store's drive may hang.
const CLEANUP_MAX: Duration = Duration::from_secs(30);

static SNAPSHOTS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Locks the list of snapshots to remove. Signal handling waits for this lock, and then holds it until exit.
pub(crate) fn snapshots() -> MutexGuard<'static, Vec<PathBuf>> {
    SNAPSHOTS.lock()
}

/// Further signals are ignored, since `timeout` sends two.
pub(crate) fn catch_signals() -> std::io::Result<()> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])?;
    let watch = move || {
        let signal = signals.forever().next().expect("nothing closes the iterator");
        let clean_up = move || {
            let all = snapshots();
            all.iter().for_each(|snapshot| _ = super::remove_snapshot(snapshot));
            emulate_default_handler(signal)
        };
        if std::thread::Builder::new().spawn(clean_up).is_err() {
            return clean_up();
        }
        std::thread::sleep(CLEANUP_MAX);
        emulate_default_handler(signal)
    };
    std::thread::Builder::new().spawn(watch).map(drop)
}
