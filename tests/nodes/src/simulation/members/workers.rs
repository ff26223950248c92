//! A queue's pool of workers in a history. They end their jobs in every way, and cancel some of their calls.

use super::clients::batch;
use super::oracle::Oracle;
use super::rig::Member;
use crate::kernel::sleep;
use crate::simulation::clients::impatiently;
use crate::simulation::oracle::Rule;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_embed::{AtomicWrite, Entry, Log, Queue, QueueConfig, Record, Result, Workers};
use strandline_testkit::Random;

const GROUP: &str = "pool";
const LEASE: Duration = Duration::from_secs(1);
pub(super) const OUTPUT: &str = "output";

/// What the producers and workers have been told.
#[derive(Default)]
pub(super) struct Tasks {
    /// Those that were acknowledged to their producer, or given to a worker.
    known: BTreeSet<u64>,
    /// Those whose worker was told that they are finished, and whether with output.
    finished: BTreeMap<u64, bool>,
}

fn value_of(entry: &Entry) -> u64 {
    u64::from_be_bytes(entry.value().and_then(|value| value.try_into().ok()).expect("a number"))
}

#[derive(Clone)]
pub(super) struct Pool {
    oracle: &'static RefCell<Oracle>,
    queue: Queue,
    workers: Workers,
    output: Log,
}

impl Pool {
    pub(super) async fn open(member: Member, oracle: &'static RefCell<Oracle>) -> Result<Pool> {
        let config =
            QueueConfig::new([GROUP]).with_partitions(2).with_lease(LEASE).with_attempts(3).with_ordered_keys(true);
        let queue = member.cluster.queue("tasks", &config.with_backoff([LEASE / 4]).with_placement("shop")).await?;
        Ok(Pool { oracle, workers: queue.workers(GROUP)?, queue, output: member.cluster.log(OUTPUT, 0).await? })
    }

    pub(super) fn send(&self, random: &mut Random) -> Result<()> {
        let value = self.oracle.borrow_mut().next_value();
        self.queue.send(&Record::new(&value.to_be_bytes()).with_key(&[random.below(8) as u8]))?;
        self.oracle.borrow_mut().tasks.known.insert(value);
        Ok(())
    }

    /// Makes one attempt.
    pub(super) fn work(&self, random: &mut Random) -> Result<()> {
        let job =
            if random.one_in(4) { impatiently(random, self.workers.next_async())? } else { self.workers.next()? };
        let value = value_of(&job);
        self.note_attempt(value, job.attempt());
        let mut write = AtomicWrite::default();
        write.append(&self.output, batch(&self.output, value));
        sleep(Duration::from_millis(if random.one_in(8) { 1_200 } else { random.below_u64(200) }));
        let has_output = match random.below(12) {
            0 => return Ok(()),
            1 => return job.retry("it has failed"),
            2 => job.reject("it cannot succeed").map(|()| false)?,
            3 | 4 => impatiently(random, job.ack_with_async(write)).map(|_| true)?,
            _ => job.ack_with(write).map(|_| true)?,
        };
        let oracle = &mut *self.oracle.borrow_mut();
        oracle.count("Finished tasks");
        if oracle.tasks.finished.insert(value, has_output).is_some() {
            Rule::RepeatedInput.fail(format!("two workers have finished task {value}"));
        }
        Ok(())
    }

    fn note_attempt(&self, value: u64, attempt: u32) {
        let oracle = &mut *self.oracle.borrow_mut();
        oracle.count(if attempt > 1 { "Later attempts" } else { "First attempts" });
        oracle.tasks.known.insert(value);
    }

    /// Returns false while a task is unfinished. Otherwise each has to be once in the output or in the dead letters.
    pub(super) fn check_outcomes(&self) -> Result<bool> {
        let counts = self.queue.counts(GROUP)?;
        if counts.waiting + counts.in_flight + counts.delayed > 0 {
            return Ok(false);
        }
        let mut outcomes = BTreeMap::new();
        for (log, has_output) in [(&self.output, true), (self.queue.dead_letters(), false)] {
            for entry in log.records(0) {
                let value = value_of(&entry?);
                if outcomes.insert(value, has_output).is_some() {
                    Rule::RepeatedInput.fail(format!("task {value} has two outcomes"));
                }
            }
        }
        let Tasks { known, finished } = &self.oracle.borrow().tasks;
        if let Some(value) = known.iter().find(|value| !outcomes.contains_key(value)) {
            Rule::SkippedInput.fail(format!("task {value} has no outcome"));
        }
        if let Some((value, _)) = finished.iter().find(|(value, has_output)| outcomes[value] != **has_output) {
            Rule::TornWrite.fail(format!("task {value} has another outcome than its worker was told"));
        }
        Ok(true)
    }
}
