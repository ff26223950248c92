//! The manifest lists the journals, spill files and rescue files that may hold the only copy of a record, so that an open notices if
//! one is gone. Otherwise its records would vanish, and their offsets would be assigned again.
//!
//! A file is listed before its first frame, and unlisted before its removal.

use super::file::{self, JournalFile};
use super::patch;
use crate::error::ManifestError;
use crate::format::manifest::Edit;
use crate::id::{StoreId, Uid};
use crate::layout::JOURNAL_DIRECTORY;
use crate::manifest::Edits;
use crate::manifest::state::State;
use strandline_disk::{Disk, DiskError, Errno, Name, OpenFile, OperationKind};

/// Lists a file durably.
pub(crate) async fn list(edits: &Edits, name: &Name) -> Result<(), ManifestError> {
    edits.submit(vec![edit(name, true)]).await
}

/// Lists a new file and returns it, or else gives it up.
pub(crate) async fn enlist<D: Disk>(disk: &D, edits: &Edits, journal: JournalFile) -> Result<JournalFile, DiskError> {
    let name = journal.name();
    let Err(error) = list(edits, &name).await else { return Ok(journal) };
    drop(journal);
    // After the other errors, the edit may be durable. The next open removes the file.
    if matches!(error, ManifestError::Full { .. } | ManifestError::ReadOnly(_)) {
        file::remove(disk, &name).await;
    }
    Err(match error {
        ManifestError::Disk(source) | ManifestError::ReadOnly(source) => source,
        ManifestError::Full { .. } => DiskError::new(OperationKind::Allocate, JOURNAL_DIRECTORY, Errno::NOSPC),
        ManifestError::Gone => DiskError::new(OperationKind::Write, JOURNAL_DIRECTORY, Errno::CANCELED),
    })
}

/// Unlists a file whose records are all durable in their segments. Returns whether that is durable.
pub(crate) async fn unlist(edits: &Edits, name: &Name) -> bool {
    edits.submit(vec![edit(name, false)]).await.is_ok()
}

/// Unlists a file and removes it. If the manifest fails, that is left to the next open.
pub(crate) async fn retire<D: Disk>(disk: &D, edits: &Edits, name: &Name) {
    if unlist(edits, name).await {
        file::remove(disk, name).await;
    }
}

/// The edits that unlist every file.
pub(crate) fn unlist_all(state: &State) -> Vec<Edit> {
    state.journals.iter().map(|uid| Edit::Journal { uid: *uid, is_listed: false }).collect()
}

fn edit(name: &Name, is_listed: bool) -> Edit {
    Edit::Journal { uid: file::uid_of(name.as_str()).expect("a journal's name has its uid"), is_listed }
}

/// Whether any log may have records that are only in a listed file.
pub(crate) fn is_needed(state: &State) -> bool {
    !state.journals.is_empty() && !patch::targets(state).is_empty()
}

/// The listed files that are needed and do not exist.
pub(crate) async fn missing<D: Disk>(disk: &D, state: &State) -> Result<Vec<Uid>, DiskError> {
    if !is_needed(state) {
        return Ok(Vec::new());
    }
    let present = Vec::from_iter(file::list(disk).await?.iter().filter_map(|(_, name)| file::uid_of(name.as_str())));
    Ok(state.journals.iter().filter(|uid| !present.contains(uid)).copied().collect())
}

pub(crate) fn describe_missing(uid: Uid) -> String {
    format!("{JOURNAL_DIRECTORY}/*.{uid} is missing")
}

/// Describes a needed file whose records cannot all be found, if there is one.
pub(crate) async fn find_loss<D: Disk>(disk: &D, store: StoreId, state: &State) -> Result<Option<String>, DiskError> {
    if !is_needed(state) {
        return Ok(None);
    }
    if let Some(uid) = missing(disk, state).await?.first() {
        return Ok(Some(describe_missing(*uid)));
    }
    for (_, name) in file::list(disk).await? {
        if file::uid_of(name.as_str()).is_some_and(|uid| state.journals.contains(&uid)) {
            match file::open(disk, store, &name, OpenFile::ToRead).await {
                Ok(None) => return Ok(Some(format!("both headers of {JOURNAL_DIRECTORY}/{name} are invalid"))),
                Ok(Some(journal)) if journal.is_truncated() => {
                    return Ok(Some(format!("{JOURNAL_DIRECTORY}/{name} is truncated")));
                }
                // Replay stops the logs that may need a file which it cannot read.
                _ => {}
            }
        }
    }
    Ok(None)
}
