//! Decides whether the disks and backlogs have room for a write. Once it is admitted, no limit refuses its parts.

use std::collections::BTreeMap;
use strandline::format::batch::HEADER_BYTES;
use strandline::{AppendError, Batch, Claimant, Log, Room, Topic};

/// What a write's output may have beyond its input, for each record: framing, encryption and a few more headers.
const ALLOWANCE_BYTES: u64 = 256;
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

/// What a write's commits consume of each queue.
#[derive(Default)]
pub struct Credit(BTreeMap<Topic, Amount>);

impl Credit {
    pub fn add_record(&mut self, queue: &Topic, bytes: u64) {
        let amount = self.0.entry(queue.clone()).or_default();
        amount.records += 1;
        amount.bytes += bytes;
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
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
        Claimant::of(&self.log.id().topic) == Claimant::Producer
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
    pub fn check(&self, parts: &[Part<'_>], credit: &Credit) -> Result<(), AppendError> {
        let data = || parts.iter().filter(|part| part.is_data());
        let is_worker = Amount::sum(credit.0.values().copied()).covers(Amount::sum(data().map(Part::amount)));
        let claimant = if is_worker { Claimant::Worker } else { Claimant::Producer };
        let mut needed = BTreeMap::<usize, u64>::new();
        for part in data() {
            let log = part.log.id();
            let bytes = needed.entry(part.drive).or_default();
            *bytes += self.disk_bytes(part);
            part.room.check_disk(log, claimant, *bytes, self.drives.get(&part.drive).copied().unwrap_or(0))?;
            // Only a queue's own records pay for it, or a full queue could not slow the stage before it.
            let added = || Amount::sum(data().filter(|other| other.log.id().topic == log.topic).map(Part::amount));
            if !credit.0.get(&log.topic).is_some_and(|consumed| consumed.covers(added())) {
                part.room.check_backlog(log, self.logs.get(&part.target).copied().unwrap_or(0))?;
            }
        }
        Ok(())
    }

    pub fn add(&mut self, parts: &[Part<'_>]) {
        for part in parts.iter().filter(|part| part.is_data()) {
            *self.drives.entry(part.drive).or_default() += self.disk_bytes(part);
            *self.logs.entry(part.target).or_default() += part.stored_bytes();
        }
    }

    /// A part is stored in the intent log too.
    fn disk_bytes(&self, part: &Part<'_>) -> u64 {
        2 * part.stored_bytes() + if self.logs.contains_key(&part.target) { 0 } else { GROWTH_BYTES }
    }
}
