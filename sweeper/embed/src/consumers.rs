//! Consumer lag, from the offsets that the application reports.

use crate::{Log, Result, Strandline};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use strandline::{LogId, Topic};

/// How far a consumer group is behind in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lag {
    /// The consumer group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The next offset that the group will read.
    pub offset: u64,
    /// The readable offsets from there to the end of the log. Expired offsets do not count.
    pub lag: u64,
}

pub(crate) fn lag(log: &strandline::Log, offset: u64) -> u64 {
    let readable = Log::from(log.clone()).offsets();
    readable.end.saturating_sub(offset.max(readable.start))
}

type Offsets = BTreeMap<(String, LogId), (strandline::Log, u64)>;

/// Each group's next offset in each log. It holds the engine's logs, which do not keep the store open.
#[derive(Clone, Debug, Default)]
pub(crate) struct Consumers(Arc<Mutex<Offsets>>);

impl Consumers {
    fn offsets(&self) -> MutexGuard<'_, Offsets> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `convert` with each group, log and offset.
    pub fn map<T>(&self, convert: impl Fn(&str, &strandline::Log, u64) -> T) -> Vec<T> {
        self.offsets().iter().map(|((group, _), (log, offset))| convert(group, log, *offset)).collect()
    }

    pub fn remove_topic(&self, topic: &Topic) {
        self.offsets().retain(|(_, log), _| log.topic != *topic);
    }
}

impl Strandline {
    /// Reports the next offset that a consumer group will read, for [`Strandline::consumer_lag`], the metrics and the
    /// dashboard. Does not block. **The offset is not stored**, and does not hold back retention.
    pub fn report_consumer_offset(&self, group: &str, log: &Log, offset: u64) -> Result<()> {
        let key = (group.to_owned(), log.inner.id().clone());
        self.services()?.consumers.offsets().insert(key, (log.inner.clone(), offset));
        Ok(())
    }

    /// Forgets the offsets that a consumer group has reported.
    pub fn forget_consumer_group(&self, group: &str) -> Result<()> {
        self.services()?.consumers.offsets().retain(|(other, _), _| other != group);
        Ok(())
    }

    /// The current lag behind each reported offset, ordered by group, topic and partition. Does not block.
    pub fn consumer_lag(&self) -> Result<Vec<Lag>> {
        Ok(self.services()?.consumers.map(|group, log, offset| {
            let (lag, log) = (lag(log, offset), Log::from(log.clone()));
            Lag { group: group.to_owned(), topic: log.topic(), partition: log.partition(), offset, lag }
        }))
    }
}
