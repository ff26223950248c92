//! Deletes, on request, a directory that belongs to no known segment. Any file that the store did not create stops it.

use super::quarantine::claim_directory;
use super::{Catalog, CatalogCompletion};
use crate::error::{OperationError, OrphanError};
use crate::layout;
use crate::manifest::state::ListedFiles;
use crate::pending::Answer;
use crate::removal::reclaim::evidence;
use crate::shard::context::Context;
use crate::shard::protocol::OperationResult;
use strandline_disk::files;
use strandline_disk::{Access, Disk, EntryKind, Name, transfer};

impl<D: Disk> Catalog<D> {
    pub(super) fn delete_stray(&self, cx: &Context<D>, name: String, reply: Answer<OperationResult<()>>) {
        let claimed = match claim_directory(cx, &name, |id| self.occupies_directory(id)) {
            Ok(claimed) => claimed,
            Err(OrphanError::Known { name, segment }) => {
                return reply.give(Err(OperationError::Known { name, segment }));
            }
            Err(_) => {
                return reply
                    .give(Err(OperationError::Foreign { name, reason: "its name is not a segment name".to_owned() }));
            }
        };
        let disk = cx.disk.clone();
        let listed = ListedFiles::of(self.manifest().state());
        cx.spawn(&self.mailbox, async move {
            let result = remove(&disk, &claimed.name, &name, &listed).await;
            drop(claimed);
            CatalogCompletion::StrayDeleted(result, reply)
        });
    }
}

async fn remove<D: Disk>(disk: &D, plain: &Name, name: &str, listed: &ListedFiles) -> OperationResult<()> {
    let root = disk.root();
    let directory = match transfer::open_directory(disk, &root, plain).await {
        Err(error) if error.is_absent() => return Ok(()), // Already gone.
        opened => opened?,
    };
    let entries = disk.list(&directory)?;
    let ours = |entry: &&strandline_disk::Entry| {
        let text = entry.name.to_str().unwrap_or_default();
        let is_ours = layout::data_file_generation(text).is_some() || layout::torn_file_incarnation(text).is_some();
        entry.kind == EntryKind::File && is_ours
    };
    if let Some(other) = entries.iter().find(|entry| !ours(entry)) {
        let reason = format!("it contains unexpected entry {:?}", other.name);
        return Err(OperationError::Foreign { name: name.to_owned(), reason });
    }
    if evidence::read(disk, &directory, Access::Auto).await?.uids.iter().any(|uid| listed.contains(uid)) {
        let reason = "it contains a file that the manifest lists under another name".to_owned();
        return Err(OperationError::Foreign { name: name.to_owned(), reason });
    }
    for entry in &entries {
        let file = entry.name.to_str().and_then(|name| Name::new(name).ok());
        if let Some(file) = file {
            files::remove(disk, &directory, &file).await?;
        }
    }
    transfer::remove_directory(disk, &root, plain).await?;
    Ok(transfer::sync_directory(disk, &root).await?)
}
