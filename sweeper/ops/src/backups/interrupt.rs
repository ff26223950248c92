//! Removes a backup's snapshots when a signal ends it. They would keep deleted data on the store's disk.

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

static SNAPSHOTS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// The snapshots to remove. A signal has no effect while this is locked, and never releases it.
pub(crate) fn snapshots() -> MutexGuard<'static, Vec<PathBuf>> {
    SNAPSHOTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A second signal ends the process at once.
pub(crate) fn catch_signals() -> std::io::Result<()> {
    let (caught, is_ending) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        flag::register_conditional_default(signal, is_ending.clone())?;
        flag::register(signal, is_ending.clone())?;
        flag::register_usize(signal, caught.clone(), signal as usize)?;
    }
    let watch = move || {
        while caught.load(SeqCst) == 0 {
            std::thread::sleep(Duration::from_millis(50));
        }
        let all = snapshots();
        all.iter().for_each(|snapshot| _ = super::remove(snapshot));
        _ = signal_hook::low_level::emulate_default_handler(caught.load(SeqCst) as i32);
    };
    std::thread::Builder::new().spawn(watch).map(drop)
}
