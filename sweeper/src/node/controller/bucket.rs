//! The node's bucket: a prefix for each drive, so that it can be restored alone, and a copy of the drive layout.

use super::{Controller, SavedLayout, files};
use crate::node::clock;
use crate::node::drive::Drive;
use crate::passes::tiering::{below, erase_prefix, owner_of, owns_prefix};
use antidote::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use strandline::remote::{Bucket, Condition, RemoteErrorKind};

/// How long one attempt may take. Closing waits for it.
const WAIT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Uploads {
    /// Counts the layout commits that matter to a restore, and so need an upload.
    pub revision: AtomicU64,
    uploaded: AtomicU64,
    /// The retired drives whose objects are gone.
    erased: Mutex<BTreeSet<usize>>,
}

impl Controller {
    /// The node's bucket, or `None` in a dry run and while another node may be the bucket's owner.
    async fn own_bucket(&self) -> Option<Arc<dyn Bucket>> {
        if self.is_dry_run() {
            return None;
        }
        let bucket = self.options.lock().clone()?.check().ok()?.bucket().cloned()?;
        let mut owned = Vec::new();
        for drive in self.online().iter().filter(|_| self.is_confirmed()) {
            owned.extend(owns_prefix(&drive.store).await.ok()?);
        }
        // Any new drive can claim a prefix of its own below another node's URL.
        let saved = bucket.get(SavedLayout::FILE, None).await;
        let first = match saved {
            Err(error) if error.kind == RemoteErrorKind::NotFound => None,
            saved => files::decode_layout(&saved.ok()?.bytes).ok().flatten().and_then(|saved| saved.first_store()),
        };
        let is_own = first
            .into_iter()
            .chain(owner_of(&*bucket).await.ok()?)
            .all(|id| self.layout().drives.iter().any(|drive| drive.store == id));
        (is_own && owned.contains(&true) && !owned.contains(&false)).then_some(bucket)
    }

    /// Uploads the layout if it has changed. The next call retries a failure.
    pub(crate) fn upload_layout(&self) {
        let revision = self.uploads.revision.load(SeqCst);
        let upload = async {
            let bucket = self.own_bucket().await?;
            let text = files::encode_layout(&self.layout()).ok()?.text;
            let put = bucket.put(SavedLayout::FILE, text.into_bytes().into(), Condition::Always).await;
            put.inspect_err(|error| tracing::debug!(%error, "cannot upload the layout; retrying")).ok()
        };
        if self.uploads.uploaded.load(SeqCst) != revision && clock::block_for(upload, WAIT).flatten().is_some() {
            self.uploads.uploaded.store(revision, SeqCst);
        }
    }

    /// Deletes the objects of retired drives, once the others have published the partitions that they took over.
    pub(crate) fn erase_retired(&self) {
        let has_published = |drive: &Drive| {
            let report = drive.sweeper().and_then(|sweeper| sweeper.tiering()?.health().last_report);
            report.is_some_and(|report| report.error.is_none())
        };
        let drives = self.layout().drives.clone();
        let is_due = |number: &usize| drives[*number].is_retired && !self.uploads.erased.lock().contains(number);
        let erase = async {
            let number = (0..drives.len()).find(is_due).filter(|_| self.drives().iter().all(has_published))?;
            let prefix = below(self.own_bucket().await?, &drives[number].prefix);
            let erased = erase_prefix(&*prefix, drives[number].store, drives[number].bucket_term).await;
            erased
                .inspect_err(|error| tracing::warn!(%error, "cannot delete a retired drive's objects; retrying"))
                .ok()?;
            Some(self.uploads.erased.lock().insert(number))
        };
        clock::block_for(erase, WAIT);
    }
}
