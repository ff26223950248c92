//! Reads batches from the spill file, where small backlogs wait for write-back. Write-back may free their space
//! meanwhile, so a failed read is repeated if they have been written back since.

use crate::batch::ReadBytes;
use crate::batch::StoredBatch;
use crate::error::ReadError;
use crate::format::batch::{HEADER_BYTES, PAYLOAD_BYTES_MAX};
use crate::format::scan::find_batches;
use crate::id::{Offset, SegmentId, Uid};
use crate::journal::extents;
use crate::log::Log;
use crate::log::spilled::{Extent, Spilled};
use crate::segment::source::SegmentSource;
use crate::shard::protocol::{Admitted, RawResponse, Unverified};
use std::sync::Arc;
use strandline_disk::Disk;

pub(crate) struct SpilledRead {
    segment: SegmentId,
    uid: Uid,
    spilled: Spilled,
    offset: Offset,
    bytes: usize,
}

impl SpilledRead {
    /// `None` unless `offset` is in the spill file.
    pub(crate) fn plan(log: &Log<Admitted>, offset: Offset, bytes: usize) -> Option<SpilledRead> {
        let (spilled, active) = (log.backlog.spilled()?.select(offset, bytes)?, log.segments.active()?);
        Some(SpilledRead { segment: active.id.clone(), uid: active.uid, spilled, offset, bytes })
    }

    /// Returns the verified batches before the first damage.
    pub(crate) async fn run<D: Disk>(self, disk: &D) -> RawResponse {
        let SpilledRead { segment, uid, spilled: Spilled { file, extents }, offset, bytes } = self;
        let parts =
            extents::read_all(&SegmentSource::new(disk, &file), &Vec::from_iter(extents.iter().map(Extent::range)))
                .await;
        let (mut batches, mut next, mut taken, mut resumes) = (Vec::new(), offset, 0, extents[0].end);
        'extents: for (Extent { start, .. }, part) in extents.iter().zip(parts) {
            let page = match part {
                Ok(part) => Arc::new(ReadBytes::from(part)),
                Err(_) if next > offset => break,
                Err(source) => return Err(ReadError::Disk { segment, position: start.position, source }),
            };
            for found in find_batches(&page, start.position, uid, PAYLOAD_BYTES_MAX) {
                let (header, at) = (found.header, found.position.since(start.position) as usize + HEADER_BYTES);
                if !found.payload_ok || header.end <= next {
                    continue;
                }
                taken += header.payload_bytes as usize;
                if header.first > next || (taken > bytes && !batches.is_empty()) {
                    resumes = header.first;
                    break 'extents;
                }
                let payload = at..at + header.payload_bytes as usize;
                batches.extend(
                    (!header.is_mark()).then(|| StoredBatch::kept(found.position, header, page.clone(), payload)),
                );
                next = header.end;
            }
        }
        if next == offset {
            let (position, reason) =
                (extents[0].start.position, format!("its copy in {} does not verify", file.path()));
            return Err(ReadError::Corrupt { segment, position, from: offset, to: resumes, reason });
        }
        Ok(Unverified::good(batches, offset).up_to(next))
    }
}
