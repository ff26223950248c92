//! Encodes a Fetch response. Large payloads are not copied, but sent from the store's own buffers.

use super::read::Part;
use super::session::{Entry, Session, TopicKey};
use crate::frame::Frame;
use crate::output::{Output, Run};
use bytes::{BufMut, BytesMut};
use strandline::{Log, Offset, ReadError, StoredBatch};
use strandline_kafka::{batch, own};

/// A smaller payload is cheaper to copy than to send from its own buffer.
const SHARED_BYTES_MIN: usize = 2 << 10;
/// The start of a batch, with the base offset and leader epoch that are set here.
const PATCHED_BYTES: usize = 16;
/// The first version with varint lengths and tagged fields.
const FLEXIBLE: i16 = 12;
/// The size of a [`Run`]. It ends with the batch that reaches the upper bound. One below the lower bound is not
/// recorded, since rereading it would save too little memory.
const RUN_BYTES: std::ops::Range<usize> = 256..256 << 10;

struct Encoder {
    out: Output,
    tracks_runs: bool,
    version: i16,
}

pub(super) fn response(frame: &Frame, session: &Session, parts: &[Part], tracks_runs: bool) -> Output {
    let mut encoder = Encoder { out: Output::default(), tracks_runs, version: frame.version };
    let lengths = parts.iter().flat_map(|part| &part.batches).map(|batch| batch.payload().len());
    let copied: usize = lengths.map(|bytes| if bytes < SHARED_BYTES_MIN { bytes } else { PATCHED_BYTES }).sum();
    encoder.out.buffer.reserve(512 + 48 * parts.len() + copied);
    encoder.out.buffer.put_i32(0);
    encoder.out.buffer.put_i32(frame.correlation);
    encoder.tags();
    encoder.out.buffer.put_i32(0); // Throttle time.
    if frame.version >= 7 {
        encoder.out.buffer.put_i16(0);
        encoder.out.buffer.put_i32(session.id);
    }
    let topic = |part: &Part| &session.entries[part.key].topic;
    let topics = || parts.chunk_by(|one, next| topic(one) == topic(next));
    encoder.length(topics().count(), 4);
    for parts in topics() {
        match topic(&parts[0]) {
            TopicKey::Id(id) => encoder.out.buffer.put_slice(id.as_bytes()),
            TopicKey::Name(name) => {
                encoder.length(name.len(), 2);
                encoder.out.buffer.put_slice(name.as_bytes());
            }
        }
        encoder.length(parts.len(), 4);
        parts.iter().for_each(|part| encoder.partition(&session.entries[part.key], part));
        encoder.tags();
    }
    encoder.tags();
    let length = (encoder.out.len() - 4) as u32;
    encoder.out.buffer[..4].copy_from_slice(&length.to_be_bytes());
    encoder.out
}

impl Encoder {
    fn tags(&mut self) {
        if self.version >= FLEXIBLE {
            self.out.buffer.put_u8(0);
        }
    }

    /// Writes a length. `width` is its size in bytes in versions that are not flexible.
    fn length(&mut self, length: usize, width: usize) {
        if self.version < FLEXIBLE {
            return self.out.buffer.put_uint(length as u64, width);
        }
        let mut rest = length + 1;
        while rest >= 0x80 {
            self.out.buffer.put_u8(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.out.buffer.put_u8(rest as u8);
    }

    fn partition(&mut self, entry: &Entry, part: &Part) {
        let (start, end) = entry.bounds;
        self.out.buffer.put_i32(entry.partition);
        self.out.buffer.put_i16(part.error.map_or(0, |error| error.code()));
        self.out.buffer.put_i64(end); // High watermark.
        self.out.buffer.put_i64(end); // Last stable offset.
        if self.version >= 5 {
            self.out.buffer.put_i64(start);
        }
        self.length(0, 4); // Aborted transactions.
        if self.version >= 11 {
            self.out.buffer.put_i32(-1); // Preferred replica.
        }
        if part.batches.is_empty() && part.next > entry.offset {
            let filler = filler_batch(entry.offset, part.next, self.version);
            self.length(filler.len(), 4);
            self.out.buffer.put_slice(&filler);
        } else {
            self.records(entry, &part.batches);
        }
        self.tags();
    }

    fn records(&mut self, entry: &Entry, batches: &[StoredBatch]) {
        let native = Vec::from_iter(batches.iter().filter(|batch| !batch.is_foreign()).map(translated));
        let foreign = batches.iter().filter(|batch| batch.is_foreign()).map(|batch| batch.payload().len());
        self.length(foreign.chain(native.iter().map(Vec::len)).sum(), 4);
        let mut native = native.into_iter();
        let log_with_epochs = entry.log.as_ref().ok().filter(|log| log.leader_epoch() > 0);
        let mut run = (entry.offset, self.out.len());
        for (index, stored) in batches.iter().enumerate() {
            let start = self.out.buffer.len();
            let payload = stored.payload();
            if !stored.is_foreign() {
                self.out.buffer.put_slice(&native.next().unwrap_or_default());
            } else if payload.len() >= SHARED_BYTES_MIN
                && let Some(rest) = stored.shared_payload().slice(PATCHED_BYTES..payload.len())
            {
                self.out.buffer.put_slice(&payload[..PATCHED_BYTES]);
                self.out.share(rest);
            } else {
                self.out.buffer.put_slice(payload);
            }
            patch_header(&mut self.out.buffer[start..], stored, log_with_epochs);
            let span = run.1..self.out.len();
            if span.len() >= if index + 1 == batches.len() { RUN_BYTES.start } else { RUN_BYTES.end }
                && self.tracks_runs
                && let Ok(log) = &entry.log
            {
                let from = std::mem::replace(&mut run, (stored.end(), span.end)).0;
                self.out.runs.push(Run { log: log.clone(), from, span });
            }
        }
    }
}

/// Sets a batch's base offset and leader epoch. Without a `log`, the epoch is 0.
fn patch_header(encoded: &mut [u8], stored: &StoredBatch, log: Option<&Log>) {
    batch::place(encoded, stored.first().0);
    if let Some((field, log)) = encoded.get_mut(PATCHED_BYTES - 4..PATCHED_BYTES).zip(log) {
        field.copy_from_slice(&crate::api::kafka_epoch(log.epoch_at(stored.first())).to_be_bytes());
    }
}

/// Encodes a run again. The bytes differ if its records were compacted or truncated since.
pub(crate) async fn read_again(run: &Run) -> Result<BytesMut, ReadError> {
    let (mut out, mut next) = (BytesMut::with_capacity(run.span.len()), run.from);
    while out.len() < run.span.len() {
        let read = run.log.read(next, run.span.len() - out.len()).await?;
        for stored in &read.batches {
            let start = out.len();
            match stored.is_foreign() {
                _ if start >= run.span.len() => break,
                true => out.put_slice(stored.payload()),
                false => out.put_slice(&translated(stored)),
            }
            patch_header(&mut out[start..], stored, Some(&run.log));
        }
        if read.next <= next {
            break;
        }
        next = read.next;
    }
    Ok(out)
}

/// A batch that moves a client past removed offsets at the end of a log, which `erase_within` can leave. Several clients
/// fail on a batch without records, so this is a control batch. With old Fetch versions, clients may deliver its
/// record, so it is placed below the fetch offset, where they skip it.
fn filler_batch(from: Offset, next: Offset, version: i16) -> Vec<u8> {
    let base = if version > 10 { next } else { from };
    own::filler(base.0 as i64 - 1, next.since(base).min(i32::MAX as u64) as u32)
}

/// Converts a batch in the store's native format to Kafka's. Records that cannot be decoded are omitted.
fn translated(stored: &StoredBatch) -> Vec<u8> {
    let first = stored.first();
    let records: Vec<_> = stored.records().filter_map(Result::ok).collect();
    let headers: Vec<Vec<_>> = records.iter().map(|record| record.headers().collect()).collect();
    let written = records.iter().zip(&headers).map(|(record, headers)| {
        let delta = record.offset.since(first) as u32;
        (delta, (record.timestamp_ms, record.key, record.value, &headers[..]))
    });
    own::with_gaps(first.0, written, Some(stored.end().since(first).saturating_sub(1) as u32))
}
