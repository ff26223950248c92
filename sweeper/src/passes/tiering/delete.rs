//! Deletes segment objects and catalog pages once the catalog has not referenced them for `delete_delay`.

use super::input::{AT_ONCE, PassInput};
use super::objects::assert_deletable;
use super::owner::Owner;
use super::publisher::CatalogPublisher;
use super::report::{TierError, TierReport};
use futures_util::{FutureExt, StreamExt, stream};
use std::collections::BTreeMap;
use strandline::format::remote_edit::RemoteEdit;
use strandline::id::{StoreId, Uid};
use strandline::manifest::state::State;
use strandline::outlined;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Garbage {
    Page(String),
    Segment(Uid),
}

#[derive(Debug, Default)]
pub(super) struct Deleter {
    /// How often each deletion has failed, and the boot time in ms from which it is due.
    waiting: BTreeMap<Garbage, (u32, u64)>,
}

impl Deleter {
    pub(crate) async fn delete(
        &mut self,
        input: PassInput<'_>,
        store: StoreId,
        state: &State,
        publisher: &mut CatalogPublisher,
        report: &mut TierReport,
    ) -> Result<(), TierError> {
        let due = self.choose(input, state, publisher, report);
        if due.is_empty() {
            return Ok(());
        }
        Owner::verify(input.bucket, store, state).await?;
        let keys = |garbage: &Garbage| match garbage {
            Garbage::Page(key) => vec![key.clone()],
            Garbage::Segment(uid) => state.remote.deletions[uid].objects.keys().collect(),
        };
        let all_keys = Vec::from_iter(due.iter().flat_map(keys));
        assert!(publisher.is_owner() || publisher.is_full(), "a catalog precedes deletions, unless the bucket is full");
        // The catalog cannot be asserted on: a full or rolled-back bucket still lists removed segments.
        assert_deletable(&all_keys, state.records().filter(|(_, record)| record.is_remote()));
        let mut deleted = Vec::new();
        if input.bucket.delete(all_keys).await.is_ok() {
            deleted = due;
        } else {
            // One refused key fails a whole batch.
            let requests =
                stream::iter(due).map(|garbage| input.bucket.delete(keys(&garbage)).map(|result| (garbage, result)));
            let mut results = requests.buffer_unordered(AT_ONCE);
            let mut failures = 0;
            while failures < AT_ONCE
                && let Some((garbage, result)) = results.next().await
            {
                if report.note(result).is_some() {
                    deleted.push(garbage);
                } else {
                    self.waiting.entry(garbage).or_default().0 += 1;
                    failures += 1;
                }
            }
        }
        let mut entries = Vec::new();
        for garbage in deleted {
            match garbage {
                Garbage::Page(key) => _ = publisher.superseded.remove(&key),
                Garbage::Segment(uid) => entries.push(RemoteEdit::Deleted(uid)),
            }
        }
        report.deleted = entries.len() as u64;
        Ok(input.tiers.commit(entries).await?)
    }

    fn choose(
        &mut self,
        input: PassInput<'_>,
        state: &State,
        publisher: &CatalogPublisher,
        report: &mut TierReport,
    ) -> Vec<Garbage> {
        let boot_ms = (input.boot_ms)();
        let new = (0, boot_ms.saturating_add(input.limits.delete_delay.as_millis() as u64));
        let segments =
            state.remote.deletions.keys().filter(|uid| publisher.can_delete(uid)).copied().map(Garbage::Segment);
        let all = segments.chain(publisher.superseded.iter().cloned().map(Garbage::Page));
        self.waiting =
            outlined::collect(all.map(|garbage| self.waiting.remove_entry(&garbage).unwrap_or((garbage, new))));
        let (mut due, later): (Vec<_>, Vec<_>) = self.waiting.iter().partition(|(_, (_, due_ms))| *due_ms <= boot_ms);
        later.iter().for_each(|(_, (_, due_ms))| report.note_due(*due_ms));
        outlined::sort_by_key(&mut due, |(_, order)| **order);
        let (pages, segments): (Vec<_>, Vec<_>) =
            due.into_iter().map(|(garbage, _)| garbage).partition(|garbage| matches!(garbage, Garbage::Page(_)));
        let limit = input.limits.segments_per_pass;
        report.has_more |= pages.len().max(segments.len()) > limit;
        let mut chosen = Vec::from_iter(pages.into_iter().take(limit).chain(segments.into_iter().take(limit)).cloned());
        outlined::sort_by_key(&mut chosen, |garbage| self.waiting[garbage]);
        chosen
    }
}
