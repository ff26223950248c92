//! Verifies a whole segment a piece at a time. Writes nothing.

use super::closed::Closed;
use super::index::{ENTRIES_MIN, SegmentIndex};
use super::scan::{Damage, Scanner};
use super::source::SegmentSource;
use super::stream::IoSize;
use super::unopened::Unopened;
use crate::format::segment::DATA_START;
use crate::id::{Epoch, Generation, Offset, SegmentId, Uid};
use strandline_disk::{BLOCK, Disk, DiskError, Errno, Position};

/// A snapshot of a segment's metadata. A scrub's result is discarded if the segment has changed since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub segment: SegmentId,
    pub uid: Uid,
    pub generation: Generation,
    pub size: u64,
    pub look_ahead: u64,
    pub base: Offset,
    /// For an active segment, the end of what its file holds.
    pub end: Offset,
    /// 0 if unknown.
    pub logical_bytes: u64,
    /// The log's epoch, if the segment is not sealed.
    pub unsealed: Option<Epoch>,
    pub evicted: Option<super::remote::Evicted>,
}

impl Target {
    #[must_use]
    pub fn closed(self) -> Closed {
        let Target { segment: id, uid, generation, size, look_ahead, base, end, logical_bytes, unsealed, evicted } =
            self;
        let file = Unopened { id, uid, generation, size, look_ahead, prewritten: false };
        Closed { end, logical_bytes, evicted, sealed: unsealed.is_none(), ..Closed::empty(&file, base, 0) }
    }

    /// Whether the bytes that it described are still those of `now`.
    #[must_use]
    pub fn is_unchanged_in(&self, now: &Target) -> bool {
        self == now || (self.unsealed.is_some() && (self.uid, self.unsealed) == (now.uid, now.unsealed))
    }
}

impl From<&Closed> for Target {
    fn from(closed: &Closed) -> Target {
        let Closed { uid, generation, size, look_ahead, base, end, logical_bytes, .. } = *closed;
        Target {
            segment: closed.id.clone(),
            uid,
            generation,
            size,
            look_ahead,
            base,
            end,
            logical_bytes,
            unsealed: None,
            evicted: closed.evicted.clone(),
        }
    }
}

/// The former name of [`ScrubResult`].
/// The result of verifying a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubResult {
    /// Bytes that were read.
    pub bytes: u64,
    /// The number of valid batches.
    pub batches: u64,
    /// Corrupt ranges, including the header block.
    pub damage: Vec<Damage>,
    /// Why its index or its footer cannot be used, if so.
    pub index: Option<&'static str>,
}

/// Calls `pace` with the number of newly read bytes before each step. It returns the step's I/O size, or `None` to stop.
pub async fn scrub<D: Disk>(
    disk: &D,
    target: Target,
    mut pace: impl AsyncFnMut(u64) -> Option<IoSize>,
) -> Result<Option<ScrubResult>, DiskError> {
    let (closed, mut reported) = (target.closed(), 0);
    let source = closed.source(disk).await?;
    let mut scanner =
        Scanner::new(source.clone(), &closed.expected(), SegmentIndex::new(ENTRIES_MIN)).ending_at(closed.data_end());
    let result = loop {
        let bytes = scanner.reader.stream.bytes_read();
        let Some(size) = pace(bytes - std::mem::replace(&mut reported, bytes)).await else { return Ok(None) };
        scanner.reader.stream.set_io_size(size);
        match scanner.step().await {
            Ok(true) => {}
            ended => break ended,
        }
    };
    let bytes = scanner.reader.stream.bytes_read() + BLOCK as u64;
    let (batches, damage) = match result {
        Ok(_) => scanner.finish().await.map(|scanned| (scanned.batches, scanned.damage))?,
        Err(error) if error.errno == Errno::IO => {
            let (batches, damage) = scanner.abort(&error);
            return Ok(Some(ScrubResult { bytes, batches, damage, index: None }));
        }
        Err(error) => return Err(error),
    };
    // A new segment's header is written with its first batch.
    let is_written = closed.sealed || closed.end > closed.base;
    let (header, index) = if is_written { check_metadata(&source, &closed).await? } else { (None, None) };
    Ok(Some(ScrubResult { bytes, batches, damage: header.into_iter().chain(damage).collect(), index }))
}

/// What is wrong with the header block, and with a sealed segment's index or footer. Neither affects a record.
pub(crate) async fn check_metadata<D: Disk>(
    source: &SegmentSource<D>,
    closed: &Closed,
) -> Result<(Option<Damage>, Option<&'static str>), DiskError> {
    let reason = match source.read_header().await {
        Ok(Ok(header)) if header.uid == closed.uid && header.segment == closed.id => None,
        Ok(Ok(_)) => Some("the header block belongs to another segment".to_owned()),
        Ok(Err(why)) => Some(format!("the header block is invalid: {why}")),
        Err(error) if error.errno == Errno::IO => Some(format!("the header block cannot be read: {error}")),
        Err(error) => return Err(error),
    };
    let (from, to) = (closed.base, closed.base);
    let header = reason.map(|reason| Damage { position: Position(0), until: DATA_START, from, to, reason });
    Ok((header, if closed.sealed { closed.read_index(source).await?.err() } else { None }))
}
