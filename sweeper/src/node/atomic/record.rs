//! One drive's share of a round, as it is stored. `docs/internals/format.md` has the layout.

use strandline::{Batch, LogId, Offset, RangeNumber, Topic};

const VERSION: u8 = 1;

pub type RoundId = u128;

pub struct Record {
    pub id: RoundId,
    pub is_committed: bool,
    /// The numbers of the round's other drives.
    pub peers: Vec<usize>,
    pub parts: Vec<StoredPart>,
}

pub struct StoredPart {
    pub log: LogId,
    /// See [`strandline::Log::history`].
    pub history: [u64; 2],
    pub first: Offset,
    pub batch: Batch,
}

/// Starts a record. Its parts follow.
pub fn begin(id: RoundId, is_committed: bool, peers: &[usize]) -> Vec<u8> {
    let mut bytes = vec![VERSION, is_committed.into()];
    bytes.extend(id.to_le_bytes());
    bytes.extend((peers.len() as u32).to_le_bytes());
    bytes.extend(peers.iter().flat_map(|peer| (*peer as u32).to_le_bytes()));
    bytes
}

pub fn add_part(bytes: &mut Vec<u8>, log: &LogId, history: [u64; 2], first: Offset, batch: &Batch) {
    let topic = log.topic.as_bytes();
    bytes.extend((topic.len() as u32).to_le_bytes());
    bytes.extend_from_slice(topic);
    bytes.extend(log.partition.get().to_le_bytes());
    bytes.extend_from_slice(history.map(u64::to_le_bytes).as_flattened());
    batch.encode_at(first, bytes);
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

pub fn decode(mut bytes: &[u8]) -> Option<Record> {
    let bytes = &mut bytes;
    let [VERSION, is_committed] = take(bytes)? else { return None };
    let id = RoundId::from_le_bytes(take(bytes)?);
    let peers = (0..u32::from_le_bytes(take(bytes)?)).map(|_| Some(u32::from_le_bytes(take(bytes)?) as usize));
    let mut record =
        Record { id, is_committed: is_committed != 0, peers: peers.collect::<Option<_>>()?, parts: Vec::new() };
    while !bytes.is_empty() {
        let length = u32::from_le_bytes(take(bytes)?) as usize;
        let topic = Topic::new(bytes.split_off(..length)?).ok()?;
        let partition = RangeNumber::new(u32::from_le_bytes(take(bytes)?))?;
        let history = [take(bytes)?, take(bytes)?].map(u64::from_le_bytes);
        let (first, batch) = Batch::decode_from(bytes)?;
        record.parts.push(StoredPart { log: LogId { topic, partition }, history, first, batch });
    }
    Some(record)
}
