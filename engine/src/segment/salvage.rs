//! Collects the valid batches of a corrupt segment from its file and from its copy in the bucket.

use super::closed::Closed;
use super::reader::{SegmentError, SegmentReader};
use super::remote::{Evicted, RemoteCache};
use super::scan::Damage;
use super::scrub::check_metadata;
use super::source::{Backing, SegmentSource};
use super::writer::SegmentWriter;
use crate::format::batch::ALIGN;
use crate::format::object::{Objects, PART_BYTES};
use crate::format::segment::DATA_START;
use crate::id::Offset;
use std::ops::Range;
use std::sync::Arc;
use strandline_disk::{Disk, DiskError, Errno, Position};

/// What is wrong with a segment.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    /// Including the header block.
    pub damage: Vec<Damage>,
    /// Why its index or footer is unusable, if it is.
    pub index: Option<&'static str>,
    file: Option<Backing>,
    data_end: Position,
}

impl Diagnosis {
    pub(crate) async fn of<D: Disk>(disk: &D, closed: &Closed) -> Result<Diagnosis, DiskError> {
        let scan = async {
            let source = SegmentSource::open(disk, &closed.id, closed.generation).await?;
            let (header, index) = check_metadata(&source, closed).await?;
            let loaded = closed.scan(source).await?;
            let damage = header.into_iter().chain(loaded.damage).collect();
            Ok::<_, DiskError>(Diagnosis { damage, index, file: Some(loaded.file), data_end: loaded.data_end })
        };
        match scan.await {
            Err(error) if closed.uploaded.is_some() && (error.is_absent() || error.errno == Errno::IO) => {
                let until = closed.data_end().unwrap_or(DATA_START);
                let all = Damage {
                    position: DATA_START,
                    until,
                    from: closed.base,
                    to: closed.end,
                    reason: error.to_string(),
                };
                Ok(Diagnosis { damage: vec![all], index: None, file: None, data_end: until })
            }
            result => result,
        }
    }

    #[must_use]
    pub(crate) fn is_intact(&self) -> bool {
        self.damage.is_empty() && self.index.is_none()
    }

    #[must_use]
    pub(crate) fn has_file(&self) -> bool {
        self.file.is_some()
    }

    #[must_use]
    pub(crate) fn data_end(&self) -> Position {
        self.data_end
    }

    /// Copies the valid batches at their offsets, and narrows each damage to the offsets that are lost. Fails if the
    /// bucket may have those but cannot be read.
    pub(crate) async fn salvage<D: Disk>(
        &mut self,
        disk: &D,
        closed: &Closed,
        copy: Option<Closed>,
        log_start: Offset,
        writer: &mut SegmentWriter<D>,
    ) -> Result<(), SegmentError> {
        let mut start = DATA_START;
        for damage in self.damage.iter_mut().map(Some).chain([None]) {
            let end = damage.as_ref().map_or(self.data_end, |damage| damage.position);
            if let Some(file) = &self.file {
                let mut reader = SegmentReader::new(SegmentSource::new(disk, file), closed.uid, start..end);
                while let Some((batch, payload)) = reader.next().await? {
                    if !batch.is_mark() {
                        writer.push(&batch, payload).await?;
                    }
                }
            }
            let Some(damage) = damage else { break };
            start = damage.until;
            if let Some(copy) = copy.as_ref().filter(|_| damage.from < damage.to) {
                // An earlier generation has its batches at other positions, and may have some that were erased since.
                let span = if copy.uid == closed.uid {
                    damage.position..damage.until
                } else {
                    DATA_START..Position(copy.size)
                };
                damage.from = log_start.clamp(damage.from, damage.to);
                download(disk, copy, span, damage, writer).await?;
            }
        }
        Ok(())
    }
}

/// Objects that may hold the records of a rewritten segment that is not uploaded yet.
#[derive(Clone, Debug, Default)]
pub struct Predecessors {
    /// What the catalog lists for the segment. It is usable without its header block.
    pub published: Option<Objects>,
    /// Objects of any segment.
    pub candidates: Vec<Objects>,
}

impl Predecessors {
    pub fn iter(&self) -> impl Iterator<Item = &Objects> {
        self.published.iter().chain(&self.candidates)
    }
}

/// The first of `predecessors` that holds an earlier generation of a segment.
pub(crate) async fn find_predecessor<D: Disk>(
    disk: &D,
    cache: &Arc<RemoteCache>,
    closed: &Closed,
    predecessors: &Predecessors,
) -> Result<Option<Closed>, DiskError> {
    for &Objects { uid, generation, term, logical_bytes } in predecessors.iter() {
        let mut copy = Closed { uid, generation, logical_bytes, ..closed.unopened() };
        copy.evict(Evicted { cache: cache.clone(), term }, i64::MIN);
        if predecessors.published.is_some() {
            return Ok(Some(copy));
        }
        match copy.source(disk).await?.read_header().await {
            Ok(Ok(header)) if header.segment == closed.id && header.opened_at_ms == closed.opened_at_ms => {
                return Ok(Some(copy));
            }
            Ok(_) => {}
            Err(error) => cache.confirm_missing(error).await?,
        }
    }
    Ok(None)
}

fn next_part(position: Position) -> Position {
    position.plus(1).block_ceiling(PART_BYTES as usize)
}

/// Copies what the bucket has of a damaged range.
async fn download<D: Disk>(
    disk: &D,
    copy: &Closed,
    span: Range<Position>,
    damage: &mut Damage,
    writer: &mut SegmentWriter<D>,
) -> Result<(), DiskError> {
    let Some(file) = copy.remote_file() else { return Ok(()) };
    file.invalidate();
    let end = copy.data_end().unwrap_or(DATA_START);
    let mut reader = SegmentReader::new(copy.source(disk).await?, copy.uid, span.start..end);
    reader.stream.expect_end(span.end);
    let mut next = damage.from;
    let mut lost = Vec::new();
    while next < damage.to {
        let position = reader.position();
        let resume_at = match reader.next().await {
            Ok(Some((batch, _))) if batch.end <= next => continue,
            Ok(Some((batch, payload))) if batch.first < damage.to => {
                lost.extend((batch.first > next).then_some(next..batch.first));
                next = batch.end;
                if !batch.is_mark() {
                    writer.push(&batch, payload).await?;
                }
                continue;
            }
            Ok(_) => break,
            Err(SegmentError::Corrupt(position)) => position.plus(ALIGN),
            Err(SegmentError::Disk(error)) => file.cache.confirm_missing(error).await.map(|()| next_part(position))?,
        };
        reader.seek(resume_at);
        while let Err(error) = reader.find_header(end).await {
            file.cache.confirm_missing(error).await?;
            reader.seek(next_part(reader.position()));
        }
    }
    lost.extend((next < damage.to).then_some(next..damage.to));
    if let Some((first, last)) = lost.first().zip(lost.last()) {
        damage.from = first.start;
        damage.to = last.end;
    } else {
        damage.to = damage.from;
        damage.reason += "; the records were restored from the bucket";
    }
    Ok(())
}
