//! Decides whether the disks and backlogs have room for a write. Once it is admitted, no limit refuses its parts.

use super::Write;
use std::collections::BTreeMap;
use strandline::Stage;
use strandline::format::batch::HEADER_BYTES;
use strandline::{AppendError, Batch, Claimant, Log, Room, Topic};

/// What a write's output may have beyond its input, for each record: framing, encryption and a retry's headers.
const ALLOWANCE_BYTES: u64 = 4 << 10;
/// A group that is ahead of another can requeue until the backlog has this multiple of its limit.
const LEADING_GROUP_MULTIPLE: u64 = 2;
/// A part may make its segment grow by this much beyond its own size.
const GROWTH_BYTES: u64 = 32 << 10;

#[derive(Clone, Copy, Default)]
struct Amount {
    records: u64,
    bytes: u64,
}

impl Amount {
    fn sum(all: impl Iterator<Item = Amount>) -> Amount {
        all.fold(Amount::default(), |sum, next| Amount {
            records: sum.records + next.records,
            bytes: sum.bytes + next.bytes,
        })
    }

    fn covers(self, added: Amount) -> bool {
        self.bytes + self.records.min(added.records) * ALLOWANCE_BYTES >= added.bytes
    }
}

/// What a write's commits consume. It lets the write add as much to a full queue or disk.
#[derive(Default)]
pub struct Credit(Vec<Consumption>);

struct Consumption {
    queue: Topic,
    amount: Amount,
    /// Whether no group is behind this one. Otherwise it frees nothing yet.
    is_slowest: bool,
    is_short_of_space: bool,
}

impl Credit {
    /// Adds the sizes of the records that are consumed in one partition, on a drive in this `stage`.
    pub fn add(&mut self, queue: &Topic, sizes: &[u64], is_slowest: bool, stage: Stage) {
        let amount = Amount { records: sizes.len() as u64, bytes: sizes.iter().sum() };
        self.0.push(Consumption { queue: queue.clone(), amount, is_slowest, is_short_of_space: stage != Stage::Calm });
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|own| own.amount.records == 0)
    }

    fn covers<'a>(&self, counts: impl Fn(&Consumption) -> bool, parts: impl Iterator<Item = &'a Part<'a>>) -> bool {
        let consumed = Amount::sum(self.0.iter().filter(|own| counts(own)).map(|own| own.amount));
        consumed.records > 0 && consumed.covers(Amount::sum(parts.map(Part::amount)))
    }
}

/// A batch of a write. The indexes are those of its round.
pub(super) struct Part<'a> {
    pub log: &'a Log,
    pub target: usize,
    pub drive: usize,
    pub room: Room,
    pub batch: &'a Batch,
}

impl Part<'_> {
    fn is_data(&self) -> bool {
        self.claimant() != Claimant::Bookkeeping
    }

    fn claimant(&self) -> Claimant {
        Claimant::of(&self.log.id().topic)
    }

    fn amount(&self) -> Amount {
        Amount { records: self.batch.record_count().into(), bytes: self.batch.payload().len() as u64 }
    }

    fn stored_bytes(&self) -> u64 {
        self.amount().bytes + HEADER_BYTES as u64
    }
}

/// The bytes that a round has admitted, by log and by drive.
#[derive(Default)]
pub(super) struct Admission {
    logs: BTreeMap<usize, u64>,
    drives: BTreeMap<usize, u64>,
}

impl Admission {
    pub(crate) fn check(&self, parts: &[Part<'_>], write: &Write) -> Result<(), AppendError> {
        let credit = &write.credit;
        let data = || parts.iter().filter(|part| part.is_data());
        let output = || data().filter(|part| part.claimant() == Claimant::Producer);
        let is_worker = write.only_deletes
            || output().next().is_none()
            || credit.covers(|own| own.is_slowest && own.is_short_of_space, output());
        let claimant = if is_worker { Claimant::Worker } else { Claimant::Producer };
        let mut needed = BTreeMap::<usize, u64>::new();
        let mut earlier = BTreeMap::<usize, u64>::new();
        for part in data() {
            let log = part.log.id();
            let earlier = earlier.entry(part.target).or_insert(self.logs.get(&part.target).copied().unwrap_or(0));
            let bytes = needed.entry(part.drive).or_default();
            *bytes += self.disk_bytes(part);
            part.room.check_disk(log, claimant, *bytes, self.drives.get(&part.drive).copied().unwrap_or(0))?;
            // Only a queue's own records pay for it, or a full queue could not slow the stage before it.
            let added = || data().filter(|other| other.log.id().topic == log.topic);
            if !credit.covers(|own| own.queue == log.topic && own.is_slowest, added()) {
                let multiple =
                    if credit.covers(|own| own.queue == log.topic, added()) { LEADING_GROUP_MULTIPLE } else { 1 };
                part.room.check_backlog(log, *earlier, multiple)?;
            }
            if write.is_combined {
                *earlier += part.stored_bytes();
            }
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, parts: &[Part<'_>]) {
        for part in parts.iter().filter(|part| part.is_data()) {
            *self.drives.entry(part.drive).or_default() += self.disk_bytes(part);
            *self.logs.entry(part.target).or_default() += part.stored_bytes();
        }
    }

    /// What the parts so far take on all drives.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.drives.values().sum()
    }

    /// A part is stored in the intent log too.
    fn disk_bytes(&self, part: &Part<'_>) -> u64 {
        2 * part.stored_bytes() + if self.logs.contains_key(&part.target) { 0 } else { GROWTH_BYTES }
    }
}
