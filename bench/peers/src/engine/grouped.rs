//! The `naive-grouped` engine, a minimal group commit to one prewritten file. Records collect in a buffer, and the
//! first waiting thread writes and syncs it for all. There are no checksums, recovery or reads.

use super::{Engine, Setting};
use anyhow::{Context as _, Result, ensure};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// The file size in a normal run and in a smoke run.
const FILE_BYTES: [u64; 2] = [256 << 20, 4 << 20];

/// The file and its group commit state.
pub struct Grouped {
    file: File,
    file_bytes: u64,
    state: Mutex<CommitState>,
    committed: Condvar,
    synced: bool,
}

/// Records that wait for the next commit.
#[derive(Default)]
struct CommitState {
    bytes: Vec<u8>,
    spare: Vec<u8>,
    position: u64,
    /// The number of the commit that will include the buffered records.
    next: u64,
    /// The number of the last durable commit.
    durable: u64,
    is_committing: bool,
    failed: bool,
}

impl Grouped {
    /// Creates and prewrites the file.
    pub fn open(directory: &Path, setting: Setting) -> Result<Grouped> {
        let file = File::create_new(directory.join("log")).context("cannot create the log file")?;
        let (file_bytes, zeros) = (FILE_BYTES[usize::from(setting.small)], vec![0; 1 << 20]);
        for position in (0..file_bytes).step_by(zeros.len()) {
            file.write_all_at(&zeros, position).context("cannot write the log file")?;
        }
        file.sync_all().context("cannot sync the log file")?;
        let state = Mutex::new(CommitState { next: 1, ..CommitState::default() });
        Ok(Grouped { file, file_bytes, state, committed: Condvar::new(), synced: setting.synced })
    }

    fn lock(&self) -> MutexGuard<'_, CommitState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Releases the lock, writes and syncs the buffered records, and reacquires the lock.
    fn commit<'a>(&'a self, mut state: MutexGuard<'a, CommitState>) -> Result<MutexGuard<'a, CommitState>> {
        state.is_committing = true;
        let (commit, spare) = (state.next, std::mem::take(&mut state.spare));
        state.next += 1;
        let bytes = std::mem::replace(&mut state.bytes, spare);
        if state.position + bytes.len() as u64 > self.file_bytes {
            state.position = 0;
        }
        let position = state.position;
        state.position += bytes.len() as u64;
        drop(state);
        let written = self.file.write_all_at(&bytes, position);
        let written = written.and_then(|()| if self.synced { self.file.sync_data() } else { Ok(()) });
        let mut state = self.lock();
        state.spare = bytes;
        state.spare.clear();
        state.durable = commit;
        state.is_committing = false;
        state.failed |= written.is_err();
        self.committed.notify_all();
        written.map(|()| state).context("cannot write and sync")
    }
}

impl Engine for Grouped {
    fn append(&self, _producer: usize, value: &[u8]) -> Result<()> {
        let mut state = self.lock();
        state.bytes.extend_from_slice(value);
        let mine = state.next;
        while state.durable < mine {
            state = match state.is_committing {
                true => self.committed.wait(state).unwrap_or_else(PoisonError::into_inner),
                false => self.commit(state)?,
            };
        }
        ensure!(!state.failed, "a group commit failed");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_many_threads_are_all_there() {
        let directory = tempfile::tempdir().expect("a directory");
        let engine = Grouped::open(directory.path(), Setting::small()).expect("opened");
        std::thread::scope(|scope| {
            for producer in 1..=8_u8 {
                let engine = &engine;
                scope.spawn(move || (0..50).try_for_each(|_| engine.append(0, &[producer; 64])).expect("appended"));
            }
        });
        let bytes = std::fs::read(directory.path().join("log")).expect("read");
        for producer in 1..=8_u8 {
            assert_eq!(bytes.iter().filter(|byte| **byte == producer).count(), 50 * 64, "of {producer}");
        }
    }
}
