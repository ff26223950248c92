//! Publishes catalogs, and tracks which objects the bucket's catalog references.

use super::copies::Copies;
use super::input::PassInput;
use super::owner::{CATALOG_DIRECTORY, Owner, PAGES_AT_ONCE, invalid, is_page_key, page_prefix, random};
use super::report::{TierError, TierReport};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeSet, HashMap};
use strandline::LogId;
use strandline::Tiers;
use strandline::format::remote_edit::{Claim, RemoteEdit};
use strandline::id::{StoreId, Uid};
use strandline::manifest::catalog;
use strandline::manifest::state::State;
use strandline::outlined;
use strandline::policy::DefaultRetention;
use strandline::policy::Policies;
use strandline::remote::{Bucket, Condition, RemoteError, RemoteErrorKind};

#[derive(Debug, Default)]
pub(super) struct CatalogPublisher {
    /// The catalog that was last seen or written, and the keys of its pages.
    catalog: State,
    keys: Vec<String>,
    /// The pages that are missing or corrupt.
    damaged: BTreeSet<String>,
    /// All pages as of the last check, and its boot time in ms.
    pages: BTreeSet<String>,
    checked_ms: u64,
    rereads: bool,
    /// This process has written the owner object, which fences copies of the store's directory.
    is_owner: bool,
    /// A later write has an unknown outcome, and may still take effect.
    is_uncertain: bool,
    /// The bucket had no space for the last catalog.
    is_full: bool,
    /// The segments that the catalog or an uncertain write references. `None` before the first write.
    needed: Option<BTreeSet<Uid>>,
    /// Pages that no catalog can name any more.
    pub superseded: BTreeSet<String>,
}

impl CatalogPublisher {
    pub(crate) fn is_owner(&self) -> bool {
        self.is_owner
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(crate) fn catalog(&self) -> &State {
        &self.catalog
    }

    /// The catalog, if a restore can read it.
    pub(crate) fn restorable(&self) -> Option<&State> {
        (self.needed.is_some() && self.damaged.is_empty()).then_some(&self.catalog)
    }

    pub(crate) fn can_delete(&self, uid: &Uid) -> bool {
        self.needed.as_ref().is_some_and(|needed| !needed.contains(uid))
    }

    /// Turns the manifest's state into the next catalog.
    pub(crate) fn draft(
        &self,
        mut state: State,
        policies: &Policies,
        defaults: DefaultRetention,
        copies: &Copies,
    ) -> State {
        for (id, log) in &mut state.logs {
            let log = std::sync::Arc::make_mut(log);
            if policies.is_copied(&id.topic, defaults) {
                *log = copies.entry(id, log, self.catalog.logs.get(id).map(AsRef::as_ref));
                continue;
            }
            // The rewrites of other compacted topics are never uploaded.
            if let Some(published) = self.catalog.logs.get(id).filter(|_| !policies.cleanup(&id.topic).compacts()) {
                log.keep_published(published);
            }
            *log = log.for_catalog();
        }
        state
    }

    pub(crate) fn is_current(&self, store: StoreId, draft: &State) -> bool {
        let mut pages = catalog::pages(store, draft);
        let is_next = |key: &String| pages.next().is_some_and(|page| key.starts_with(&page_prefix(&page)));
        self.is_owner
            && self.damaged.is_empty()
            && !self.is_uncertain
            && self.keys.iter().all(is_next)
            && pages.next().is_none()
    }

    pub(crate) fn is_check_due(&self, input: PassInput<'_>) -> bool {
        (input.boot_ms)() >= self.checked_ms.saturating_add(input.limits.delete_delay.as_millis() as u64)
    }

    /// Makes the next check download the pages instead of only listing them.
    pub(crate) fn reread_pages(&mut self) {
        self.rereads = true;
    }

    /// Loads the catalog that `owner` names, and finds its damaged pages.
    pub(crate) async fn check(
        &mut self,
        input: PassInput<'_>,
        owner: Option<&Owner>,
        report: &mut TierReport,
    ) -> Result<(), RemoteError> {
        self.pages = input.bucket.list(CATALOG_DIRECTORY).map_ok(|object| object.key).try_collect().await?;
        self.pages.retain(|key| is_page_key(key));
        self.checked_ms = (input.boot_ms)();
        let Some(owner) = owner else {
            self.is_uncertain = true;
            return Ok(());
        };
        if owner.catalog != self.keys || self.rereads {
            let (catalog, damaged) = owner.salvage_catalog(input.bucket).await?;
            if owner.catalog != self.keys && (damaged.is_empty() || !self.is_owner) {
                self.catalog = catalog;
            }
            self.keys = owner.catalog.clone();
            self.damaged = damaged;
            self.rereads = false;
        }
        self.damaged.extend(self.keys.iter().filter(|key| !self.pages.contains(*key)).cloned());
        if let Some(key) = self.damaged.first() {
            report.fail(invalid(input.bucket, format_args!("{key} is missing or corrupt, and is uploaded again")));
        }
        Ok(())
    }

    /// Replaces the catalog of `previous`, which was [checked](CatalogPublisher::check).
    pub(crate) async fn publish(
        &mut self,
        tiers: &Tiers,
        bucket: &dyn Bucket,
        store: StoreId,
        draft: State,
        previous: Option<&Owner>,
    ) -> Result<(), TierError> {
        let uids: BTreeSet<_> = outlined::collect(draft.uids());
        self.is_uncertain = true;
        self.needed.iter_mut().for_each(|needed| needed.extend(&uids));
        let mut keys = Vec::new();
        let write = async {
            self.write_pages(bucket, store, &draft, previous, &mut keys).await?;
            write_owner(tiers, bucket, store, &draft, previous, keys.clone()).await
        };
        let owner = match write.await {
            Err(TierError::Remote(error)) if error.kind == RemoteErrorKind::Full => {
                // Allow deletions before the catalog is written, to free space for it. Live records keep their objects.
                let is_merged =
                    |log: &LogId| draft.policies.cleanup(&log.topic).compacts() && draft.logs.contains_key(log);
                let live = self.catalog.records().filter(|(segment, old)| {
                    is_merged(&segment.log) || draft.record(segment).is_some_and(|new| new.opening() == old.opening())
                });
                self.needed = Some(outlined::collect(live.map(|(_, old)| old.uid).chain(uids)));
                self.superseded.extend(keys.into_iter().filter(|key| !self.keys.contains(key)));
                self.is_full = true;
                return Err(error.into());
            }
            owner => owner?,
        };
        if !self.is_owner {
            owner.probe(bucket).await?;
        }
        self.superseded = &self.pages - &outlined::collect::<BTreeSet<_>, _>(owner.catalog.iter().cloned());
        self.catalog = draft;
        self.keys = owner.catalog;
        self.damaged.clear();
        self.needed = Some(uids);
        self.is_owner = true;
        self.is_full = false;
        self.is_uncertain = false;
        Ok(())
    }

    /// Writes the catalog's new pages. Adds the key of every attempted or reused page to `keys`.
    async fn write_pages(
        &self,
        bucket: &dyn Bucket,
        store: StoreId,
        draft: &State,
        previous: Option<&Owner>,
        keys: &mut Vec<String>,
    ) -> Result<(), RemoteError> {
        let intact = previous.iter().flat_map(|owner| &owner.catalog).filter(|key| !self.damaged.contains(*key));
        let reusable: HashMap<_, _> =
            HashMap::from_iter(intact.filter_map(|key| Some((key.split_inclusive('.').next()?, key))));
        let writes = catalog::pages(store, draft).filter_map(|page| {
            let prefix = page_prefix(&page);
            let old = reusable.get(prefix.as_str()).map(|key| (*key).clone());
            let key = old.clone().unwrap_or_else(|| format!("{prefix}{:032x}", random()));
            keys.push(key.clone());
            old.is_none().then(|| bucket.put(&key, page.into(), Condition::Always))
        });
        stream::iter(writes).buffer_unordered(PAGES_AT_ONCE).try_collect().await
    }
}

async fn write_owner(
    tiers: &Tiers,
    bucket: &dyn Bucket,
    store: StoreId,
    draft: &State,
    previous: Option<&Owner>,
    keys: Vec<String>,
) -> Result<Owner, TierError> {
    // A write that timed out may still take effect, so reuse its token until the owner object shows it.
    let Claim { tokens: [_, pending], term, .. } = draft.remote.claim.clone().unwrap_or_default();
    let (seen, term) = previous.map_or((0, term), |owner| (owner.token, owner.term));
    let token = if pending == seen || pending == 0 { random() } else { pending };
    let owner = Owner::new(store, token, term, keys);
    tiers.commit([RemoteEdit::Claim(Claim { tokens: [seen, token], ..owner.claim(bucket) })]).await?;
    owner.write(bucket, previous).await?;
    Ok(owner)
}
