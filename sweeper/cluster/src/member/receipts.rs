//! Stores a write at most once, however often its client repeats it.
//!
//! Each placement group has a table with one row for each producer: the receipt of its last write. A single batch carries
//! its own receipt, which the [`producers`](super::producers) save later. Any other write is one atomic write with its
//! receipt. Either way, a failover keeps both or neither.

use super::Member;
use super::combiner::Call;
use super::producers::{Attempt, Route};
use crate::error::{invalid, unavailable};
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, SystemTime};
use strandline_embed::{AtomicWrite, Batch, Error, ErrorKind, Log, Role, Strandline, Table};

/// Longer than an eviction takes, so that a write outlasts the failure of a replica.
pub(super) const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a producer can repeat its last write.
pub(super) const LIFETIME: Duration = Duration::from_secs(24 * 3_600);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
const EXPIRED_PER_WRITE: usize = 1_000;
/// Starts the tag of a batch that carries its receipt.
const TAG_MAGIC: [u8; 8] = *b"SLWRITE1";

/// A producer's key in the table.
pub(super) type Producer = [u8; 16];

/// Names one write of one producer, for [`Cluster::append_once`](crate::Cluster::append_once).
///
/// A producer starts with [`WriteId::first`], repeats a write with the same ID, and takes the [`next`](WriteId::next)
/// one for its next write. It has one write in flight at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteId {
    producer: [u64; 2],
    pub(super) sequence: u64,
}

impl WriteId {
    /// The first write of a new producer.
    #[must_use]
    pub fn first() -> WriteId {
        WriteId { producer: [0, 1].map(|part| RandomState::new().hash_one(part)), sequence: 0 }
    }

    /// The following write of the same producer.
    #[must_use]
    pub fn next(self) -> WriteId {
        WriteId { sequence: self.sequence + 1, ..self }
    }

    pub(super) fn producer(self) -> Producer {
        (u128::from(self.producer[0]) << 64 | u128::from(self.producer[1])).to_be_bytes()
    }

    pub(super) fn tag(self) -> [u8; 32] {
        let [high, low] = self.producer.map(u64::to_be_bytes);
        [TAG_MAGIC, high, low, self.sequence.to_be_bytes()].as_flattened().try_into().expect("it has four fields")
    }

    pub(super) fn from_tag(tag: &[u8; 32]) -> Option<WriteId> {
        let &[TAG_MAGIC, high, low, sequence] = tag.as_chunks::<8>().0 else { return None };
        Some(WriteId { producer: [high, low].map(u64::from_be_bytes), sequence: u64::from_be_bytes(sequence) })
    }
}

/// A row's value has these fields as big-endian numbers.
pub(super) struct Receipt {
    pub sequence: u64,
    pub written_ms: u64,
    pub offsets: Vec<u64>,
}

impl Receipt {
    pub(super) fn encode(&self) -> Vec<u8> {
        [self.sequence, self.written_ms].iter().chain(&self.offsets).flat_map(|number| number.to_be_bytes()).collect()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Receipt> {
        let mut numbers = value.as_chunks().0.iter().copied().map(u64::from_be_bytes);
        Some(Receipt { sequence: numbers.next()?, written_ms: numbers.next()?, offsets: numbers.collect() })
    }
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}

/// Returns the first offset of each append.
pub(crate) async fn append_once(
    member: &Member,
    placement: &str,
    id: WriteId,
    appends: Vec<(Log, Batch)>,
) -> Result<Vec<u64>, Error> {
    let group = member.producers.get(placement).filter(|group| is_led(&group.rows));
    let group = group.ok_or_else(|| member.not_leader(placement))?;
    let attempt = group.begin(id).await?;
    if let [(log, batch)] = &appends[..]
        && attempt.is_first()
        // A leader of the previous release would not look for tags.
        && member.metadata().is_upgraded()
        && let row = attempt.rows().get_async(id.producer()).await?
        && row.as_deref().and_then(Receipt::decode).is_none_or(|saved| saved.sequence < id.sequence)
        && let Some(appending) = attempt.submit(log, batch).await?
    {
        return attempt.finish(appending.await).map(|receipt| vec![receipt.first.0]);
    }
    attempt.settle().await?;
    write_with_receipt(member, placement, (id, attempt), appends).await
}

async fn write_with_receipt(
    member: &Member,
    placement: &str,
    (id, attempt): (WriteId, Attempt),
    appends: Vec<(Log, Batch)>,
) -> Result<Vec<u64>, Error> {
    let table = attempt.rows().clone();
    let key = id.producer().to_vec();
    // The write checks the row again, and a repetition waits for the replicas.
    let row = table.get_async(&key).await?;
    match row.as_deref().and_then(Receipt::decode) {
        Some(receipt) if receipt.sequence > id.sequence => {
            return Err(invalid("the producer has made a later write"));
        }
        Some(receipt) if receipt.sequence == id.sequence => {
            confirm(member, placement, &table).await.map_err(Error::in_doubt)?;
            attempt.note_saved();
            return Ok(receipt.offsets);
        }
        _ => {}
    }
    let receipt = Receipt { sequence: id.sequence, written_ms: now_ms(), offsets: Vec::new() }.encode();
    let call = Call { table, epoch: attempt.epoch()?, key, row, receipt, appends };
    attempt.take(Route::Atomic);
    match attempt.finish(member.combiner.write(&member.store, call).await) {
        Err(error) if error.kind() == ErrorKind::Conflict => {
            Err(unavailable("an earlier attempt was still in flight").in_doubt())
        }
        result => result,
    }
}

fn is_led(table: &Table) -> bool {
    matches!(table.log().role(), Some(Role::Leader(_)))
}

/// The attempt that wrote a receipt may have failed because it had too few copies.
async fn confirm(member: &Member, placement: &str, table: &Table) -> Result<(), Error> {
    let metadata = member.metadata();
    let copies = metadata.placements.get(placement).map_or(0, |assignment| assignment.in_sync.len());
    if copies < metadata.copies_min {
        return Err(unavailable("too few copies are in sync"));
    }
    let log = table.log();
    log.append_replicated_async(log.batch(), REPLICA_TIMEOUT).await?;
    Ok(())
}

pub(crate) async fn expire(member: &Member) -> Infallible {
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        member.producers.forget_old_doubts();
        let metadata = member.metadata();
        for placement in metadata.placements.keys() {
            let table = member.logs.borrow().receipts(placement).map(Table::local);
            if let Some(table) = table.filter(is_led) {
                // The next round tries again.
                _ = delete_before(&member.store, &table, now_ms().saturating_sub(LIFETIME.as_millis() as u64)).await;
            }
        }
    }
}

async fn delete_before(store: &Strandline, table: &Table, time_ms: u64) -> strandline_embed::Result<()> {
    let rows = table.rows_async().await?;
    let is_expired = |value| Receipt::decode(value).is_some_and(|receipt| receipt.written_ms < time_ms);
    let expired = Vec::from_iter(rows.iter().filter(|(_, value)| is_expired(value)));
    for some in expired.chunks(EXPIRED_PER_WRITE) {
        let mut write = AtomicWrite::default();
        for &(key, value) in some {
            write.expect_row(table, key, Some(value)).delete(table, key);
        }
        store.write_async(write).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_has_the_documented_bytes_and_no_other_header_passes_for_one() {
        let id = WriteId { producer: [1, 2], sequence: 3 };
        let expected = [*b"SLWRITE1", 1_u64.to_be_bytes(), 2_u64.to_be_bytes(), 3_u64.to_be_bytes()].concat();
        assert_eq!((&id.tag()[..], &id.producer()[..]), (&expected[..], &expected[8..24]));
        assert_eq!([id.tag(), [0; 32]].map(|tag| WriteId::from_tag(&tag)), [Some(id), None]);
    }

    #[tokio::test]
    async fn a_receipt_has_the_offsets_of_its_appends_and_expires_by_its_time() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = Strandline::builder(directory.path().join("data")).open_async().await.expect("opened");
        let table = store.table_async("receipts").await.expect("opened");
        let logs = store.create_topic_async("t", 2, &Default::default()).await.expect("created");
        for (key, time_ms, offsets) in [(b"old", 10, [0, 0, 2]), (b"new", 20, [4, 2, 6])] {
            let mut write = AtomicWrite::default();
            for log in [&logs[0], &logs[1], &logs[0]] {
                let mut batch = log.batch();
                for value in ["a", "b"] {
                    batch.push(&strandline_embed::Record::new(value)).expect("it fits");
                }
                write.append(log, batch);
            }
            write.put_receipt(&table, key, &[7, time_ms].map(u64::to_be_bytes).concat());
            let appended = store.write_async(write).await.expect("written");
            assert_eq!(Vec::from_iter(appended.iter().map(|range| range.start)), offsets);
            let row = table.get_async(key).await.expect("read").expect("a row");
            let receipt = Receipt::decode(&row).expect("valid");
            assert_eq!((receipt.sequence, receipt.offsets), (7, offsets.to_vec()));
        }
        delete_before(&store, &table, 20).await.expect("deleted");
        assert_eq!(Vec::from_iter(table.rows_async().await.expect("read").into_keys()), [b"new"]);
    }
}
