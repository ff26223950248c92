//! Lists topics and opens partitions, from a node's only drive or else from the published view of its drives.

use super::Controller;
use super::topics::Wanted;
use crate::node::catalog::{Catalog, TopicEntry};
use crate::node::drive::{Drive, Topics};
use crate::node::error::Result;
use crate::node::topic::no_such_topic;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use strandline::id::StoreId;
use strandline::outlined;
use strandline::pending::block_on;
use strandline::{Inventory, Log, LogId, LogInfo, OperationError, Policies, PolicyName, RangeNumber, Topic};

impl Controller {
    /// The ID of the node's first store.
    pub(crate) fn id(&self) -> StoreId {
        self.only()
            .map_or_else(|| StoreId(self.layout.lock().first_store().unwrap_or_default()), |drive| drive.store.id())
    }

    /// The version of the current catalog.
    pub(crate) fn version(&self) -> [u64; 2] {
        self.only().map_or_else(|| self.view().catalog.version.unwrap_or_default(), Drive::version)
    }

    pub(crate) fn catalog(&self) -> Result<Arc<Catalog>> {
        self.only().map_or_else(|| Ok(self.view().catalog.clone()), Drive::catalog)
    }

    /// The topics that have changed since `catalog`, or `None` if any may have.
    pub(crate) fn changed_since(&self, catalog: &Catalog) -> Option<BTreeSet<Topic>> {
        match self.only() {
            Some(drive) => drive.changed_since(catalog),
            None => self.changes.since(catalog.version.filter(|[_, base]| *base == self.view().base)?[0]),
        }
    }

    pub(crate) fn topic(&self, topic: &Topic) -> Result<Option<Arc<TopicEntry>>> {
        self.only().map_or_else(|| Ok(self.view().catalog.get(topic).cloned()), |drive| drive.topic(topic))
    }

    pub(crate) async fn topics(&self) -> Result<Topics> {
        if let Some(drive) = self.only() {
            return drive.topics().await;
        }
        let numbers = |entry: &TopicEntry| entry.partitions.keys().copied().collect();
        Ok(outlined::collect(self.view().catalog.topics().map(|(topic, entry)| (topic.clone(), numbers(entry)))))
    }

    pub(crate) async fn open_partitions(&self, topic: &Topic) -> Result<Vec<Log>> {
        match self.only() {
            Some(drive) => drive.open_partitions(topic).await,
            None => self.logs_of(topic),
        }
    }

    pub(crate) fn partitions(&self, topic: &Topic) -> Result<Vec<RangeNumber>> {
        match self.only() {
            Some(drive) => block_on(drive.partitions(topic)),
            None => Ok(self.topic(topic)?.iter().flat_map(|entry| entry.partitions.keys().copied()).collect()),
        }
    }

    pub(crate) fn log_count(&self) -> usize {
        let count = |drive: &Drive| self.count_on(drive);
        self.drives().iter().map(count).sum::<usize>() + self.view().internal.len()
    }

    /// The number of a drive's partitions.
    pub(crate) fn count_on(&self, drive: &Drive) -> usize {
        self.only().map_or_else(|| self.layout.lock().count_on(drive.number), |drive| drive.store.log_count())
    }

    /// Whether a drive's log is the current one for its partition, rather than a stale copy.
    pub(crate) fn serves(&self, log: &Log) -> bool {
        self.only().is_some() || self.view().catalog.log(log.id()).is_some_and(|listed| listed.is_same(log))
    }

    pub(crate) fn stored_policies(&self) -> Arc<Policies> {
        self.only().map_or_else(|| self.layout.lock().policies.clone(), |drive| drive.store.policies().stored())
    }

    /// All policies, with the application's bindings, if it manages them.
    pub(crate) fn policies(&self) -> Result<Arc<Policies>> {
        self.only().map_or_else(|| Ok(self.stored_policies()), |drive| Ok(drive.store.policies().list()?))
    }

    pub(crate) fn bound_to(&self, name: &PolicyName) -> Vec<Topic> {
        self.only()
            .map_or_else(|| self.layout.lock().bound_to(name).cloned().collect(), |drive| drive.store.bound_to(name))
    }

    pub(crate) fn find_all(&self, ids: impl IntoIterator<Item = LogId>) -> Result<Vec<Log>> {
        let view = self.view();
        match self.only() {
            Some(drive) => drive.find_all(ids),
            None => ids.into_iter().filter_map(|id| view.open(&id).transpose()).collect(),
        }
    }

    /// Opens a partition if it exists. While its topic is being changed, this waits for the outcome.
    pub(crate) async fn find(&self, id: LogId) -> Result<Option<Log>> {
        let Some(drive) = self.only() else { return self.view().open(&id) };
        let found = drive.store.find_async(&id.topic, id.partition).await?;
        if !drive.is_changing(&id.topic) {
            return Ok(found);
        }
        let controller = self.shared();
        self.lookups.run(move || Ok(controller.change(&id.topic)?.find_all([id])?.pop())).await
    }

    /// Like [`Controller::find`], but creates a missing partition.
    pub(crate) async fn log(&self, id: LogId) -> Result<Log> {
        let found = match self.only() {
            Some(drive) if drive.is_changing(&id.topic) || self.is_elsewhere(&id) => None,
            Some(drive) => {
                let log = drive.store.log_async(&id.topic, id.partition).await?;
                // This call may have created it, or one that was cancelled.
                if log.latest().0 == 0 {
                    self.claims.note_topic(&id.topic);
                }
                (!drive.is_changing(&id.topic)).then_some(log)
            }
            None => self.view().open(&id)?,
        };
        match found {
            Some(log) => Ok(log),
            None => self.create_soon(Wanted { id, options: Default::default(), drive: None }).await,
        }
    }

    /// Creates a partition together with the others that were requested by then.
    pub(super) fn create_soon(&self, wanted: Wanted) -> impl Future<Output = Result<Log>> + Send + use<> {
        self.wanted.lock().push(wanted.clone());
        let controller = self.shared();
        self.lookups.run(move || {
            let id = wanted.id.clone();
            let all = std::mem::take(&mut *controller.wanted.lock());
            let mut session = controller.change(&id.topic)?;
            session.create_wanted(all, wanted)?;
            session.find_all([id.clone()])?.pop().ok_or_else(|| no_such_topic(&id.topic))
        })
    }

    /// The segments of all partitions. Those of a drive that cannot list them show as failed.
    pub(crate) fn inventory(&self) -> std::result::Result<Inventory, OperationError> {
        self.only().map_or_else(|| Ok(self.merged_inventory(None)), Drive::inventory)
    }

    pub(crate) fn inventory_of(&self, topic: &Topic) -> Result<Inventory> {
        self.only().map_or_else(|| Ok(self.merged_inventory(Some(topic))), |drive| drive.inventory_of(topic))
    }

    fn merged_inventory(&self, only: Option<&Topic>) -> Inventory {
        let catalog = self.view().catalog.clone();
        let mut listed = HashMap::new();
        for drive in self.online() {
            let only = only.cloned();
            let own =
                drive.call(move |drive| only.map_or_else(|| Ok(drive.inventory()?), |one| drive.inventory_of(&one)));
            let is_served = |log: &LogInfo| catalog.log(&log.id).is_some_and(|log| drive.store.owns(log));
            let served = own.unwrap_or_default().into_values().flatten().filter(is_served);
            listed.extend(served.map(|log| (log.id.clone(), log)));
        }
        let topics = match only {
            Some(topic) => Vec::from_iter(catalog.get(topic).map(|entry| (topic, entry))),
            None => catalog.topics().collect(),
        };
        let mut info = |log: &Log| listed.remove(log.id()).unwrap_or_else(|| log.offline_info());
        outlined::collect(
            topics
                .into_iter()
                .map(|(topic, entry)| (topic.clone(), entry.partitions.values().map(&mut info).collect())),
        )
    }
}
