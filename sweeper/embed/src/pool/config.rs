//! The settings of a queue with workers.

use crate::{Error, Policy, Result};
use std::time::Duration;
use strandline::JOBS_PREFIX;
use strandline_sweeper::node::{check_group_name, jobs};

/// A group begins no further job while it has this many that are unfinished.
pub(super) const BEGUN_MAX: usize = 100_000;

/// The settings of a [`Queue`](crate::Queue). Those of its workers are not stored, so a program passes them at every start.
///
/// ```
/// # use std::time::Duration;
/// # use strandline_embed::{Policy, QueueConfig};
/// let config = QueueConfig::new(["resize"])
///     .with_policy(Policy::default().with_backlog_max_bytes(1 << 30))
///     .with_lease(Duration::from_secs(120))
///     .with_attempts(3);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueConfig {
    /// The groups of workers. Each group gets every job once.
    pub groups: Vec<String>,
    /// The number of partitions, by default 1. Workers share even a single one.
    pub partitions: u32,
    /// The topic's policy, such as its [backlog limit](Policy::with_backlog_max_bytes).
    pub policy: Policy,
    /// How long a worker holds a job, unless it [extends](crate::Job::extend) that. The default is 30 s.
    pub lease: Duration,
    /// How often a job is tried before it becomes a dead letter. The default is 5.
    pub attempts: u32,
    /// The delays after the first, second and later failures. The last one repeats. The default is 1 s, 10 s, 1 min and 10 min.
    pub backoff: Vec<Duration>,
    /// The topic of the dead letters, by default `NAME.dead`. It is created as a queue with one partition.
    pub dead_letters: Option<String>,
    /// Whether the jobs with the same key run one at a time and in order. By default they do not.
    pub has_ordered_keys: bool,
    /// How many jobs of a group can be leased at once. The default is 1,000, and the most is 100,000.
    pub in_flight_max: usize,
    /// How long [`Queue::send`](crate::Queue::send) waits for room. The default is 30 s.
    pub send_timeout: Duration,
    /// In a cluster: the placement group of the queue and its dead letters, by default one with the queue's name.
    pub placement: Option<String>,
}

impl QueueConfig {
    /// A queue that keeps each job until these groups have finished it.
    #[must_use]
    pub fn new<'a>(groups: impl IntoIterator<Item = &'a str>) -> QueueConfig {
        QueueConfig {
            groups: groups.into_iter().map(str::to_owned).collect(),
            partitions: 1,
            policy: Policy::default(),
            lease: Duration::from_secs(30),
            attempts: 5,
            backoff: [1, 10, 60, 600].map(Duration::from_secs).to_vec(),
            dead_letters: None,
            has_ordered_keys: false,
            in_flight_max: 1_000,
            send_timeout: Duration::from_secs(30),
            placement: None,
        }
    }

    /// Sets the number of [partitions](QueueConfig::partitions).
    #[must_use]
    pub fn with_partitions(self, partitions: u32) -> QueueConfig {
        QueueConfig { partitions, ..self }
    }

    /// Sets the [policy](QueueConfig::policy).
    #[must_use]
    pub fn with_policy(self, policy: Policy) -> QueueConfig {
        QueueConfig { policy, ..self }
    }

    /// Sets the [lease](QueueConfig::lease).
    #[must_use]
    pub fn with_lease(self, lease: Duration) -> QueueConfig {
        QueueConfig { lease, ..self }
    }

    /// Sets the number of [attempts](QueueConfig::attempts).
    #[must_use]
    pub fn with_attempts(self, attempts: u32) -> QueueConfig {
        QueueConfig { attempts, ..self }
    }

    /// Sets the [backoff](QueueConfig::backoff). Without any delay, a job is retried at once.
    #[must_use]
    pub fn with_backoff(self, delays: impl IntoIterator<Item = Duration>) -> QueueConfig {
        QueueConfig { backoff: delays.into_iter().collect(), ..self }
    }

    /// Names the topic of the [dead letters](QueueConfig::dead_letters).
    #[must_use]
    pub fn with_dead_letters(self, topic: &str) -> QueueConfig {
        QueueConfig { dead_letters: Some(topic.to_owned()), ..self }
    }

    /// Sets whether it [has ordered keys](QueueConfig::has_ordered_keys).
    #[must_use]
    pub fn with_ordered_keys(self, has_ordered_keys: bool) -> QueueConfig {
        QueueConfig { has_ordered_keys, ..self }
    }

    /// Sets the [limit on jobs in flight](QueueConfig::in_flight_max).
    #[must_use]
    pub fn with_in_flight_max(self, in_flight_max: usize) -> QueueConfig {
        QueueConfig { in_flight_max, ..self }
    }

    /// Sets the [timeout of `send`](QueueConfig::send_timeout).
    #[must_use]
    pub fn with_send_timeout(self, send_timeout: Duration) -> QueueConfig {
        QueueConfig { send_timeout, ..self }
    }

    /// Sets the [placement group](QueueConfig::placement).
    #[must_use]
    pub fn with_placement(self, placement: &str) -> QueueConfig {
        QueueConfig { placement: Some(placement.to_owned()), ..self }
    }

    /// Checks the settings for a queue of this name, and returns the name of its dead letters.
    #[doc(hidden)]
    pub fn check(&self, queue: &str) -> Result<String> {
        let dead_letters = self.dead_letters.clone().unwrap_or_else(|| format!("{queue}.dead"));
        let rules = [
            (!self.groups.is_empty(), "needs a group of workers"),
            (self.partitions > 0, "needs a partition"),
            (!self.lease.is_zero(), "needs a lease that is longer than 0"),
            (self.attempts > 0, "needs at least one attempt"),
            ((1..=BEGUN_MAX).contains(&self.in_flight_max), "needs a limit of 1 to 100,000 jobs in flight"),
            (dead_letters != queue, "cannot be its own topic of dead letters"),
            (!queue.starts_with(JOBS_PREFIX) && !dead_letters.starts_with(JOBS_PREFIX), "cannot use a reserved name"),
        ];
        if let Some((_, rule)) = rules.iter().find(|(holds, _)| !holds) {
            return Err(Error::Invalid(format!("queue {queue:?} {rule}")));
        }
        for name in [queue, &dead_letters, &jobs::table_name(queue)] {
            if let Err(error) = strandline::Topic::new(name) {
                return Err(Error::Invalid(format!(
                    "queue {queue:?} needs the topic {name:?}, which is invalid: {error}"
                )));
            }
        }
        for group in &self.groups {
            check_group_name(group)?;
        }
        Ok(dead_letters)
    }

    /// The delay after a job's attempt with this number has failed.
    pub(super) fn delay_after(&self, attempt: u32) -> Duration {
        self.backoff.get(attempt.saturating_sub(1) as usize).or(self.backoff.last()).copied().unwrap_or_default()
    }
}
