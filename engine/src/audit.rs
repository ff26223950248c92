//! The audit log: an append-only JSON Lines record of changes and rejected requests.
//!
//! Four equal files are preallocated on first use, so logging works on a full disk, and are reused in rotation. Unused
//! space holds newlines. The highest `seq` is the newest record. A write failure is reported but does not block the
//! change; the record is buffered and written with the next one.
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic))]

use crate::layout;
use crate::outlined::boxed;
use crate::policy::Fields;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use strandline_disk::{Access, BLOCK, Directory, Disk, DiskError, File, Name, OpenFile, Position, transfer};

/// The files, in the order in which they are used.
pub const FILES: [&str; 4] = ["0.jsonl", "1.jsonl", "2.jsonl", "3.jsonl"];

/// The files of [routine](AuditRecord::is_routine) records, which have their own sequence numbers.
pub const ROUTINE_FILES: [&str; 4] = ["routine-0.jsonl", "routine-1.jsonl", "routine-2.jsonl", "routine-3.jsonl"];

/// The maximum line length, which fits the smallest file.
const LINE_BYTES_MAX: usize = 8 << 10;

/// The maximum number of records buffered while writes fail. The oldest are dropped first, and counted.
const BUFFERED_MAX: usize = 256;

/// The maximum length of a field from external input.
const TEXT_CHARACTERS_MAX: usize = 512;

/// The maximum size of one read or write.
const CHUNK_BYTES: usize = 128 << 10;

/// The maximum bytes read from a file, a quarter of the largest log. The store never writes more, and ignores the rest.
pub const FILE_BYTES_MAX: usize = 16 << 20;

/// Sequence numbers stay below this. No log reaches it, and every JSON parser represents such numbers exactly.
const SEQ_MAX: u64 = 1 << 53;

/// The byte that fills unused space.
const FREE: u8 = b'\n';

/// One audit record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct AuditRecord {
    /// The time in Unix milliseconds.
    pub time_ms: u64,
    /// The attempted action, such as `policy_defined`, even if rejected.
    pub event: &'static str,
    /// Set for actions that clients take all the time. They get their own files, so that they do not displace
    /// administrative records.
    #[serde(skip)]
    pub is_routine: bool,
    /// The user or component that made the request.
    pub actor: String,
    /// The policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// The topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The partition number.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "range")]
    pub partition: Option<u32>,
    /// The first offset kept by a trim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<u64>,
    /// The consumer group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Where its offsets were reset to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The uid of the quarantined orphan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// The segment's directory name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub segment: Option<String>,
    /// Orphan directory names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<String>,
    /// The snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// Where its damaged file is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aside: Option<String>,
    /// The old seal time in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sealed_at_before_ms: Option<u64>,
    /// The new seal time in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sealed_at_ms: Option<u64>,
    /// The number of segments deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub segments: Option<u64>,
    /// How many logs were compacted, created or deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logs: Option<u64>,
    /// The logical bytes removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The policy fields submitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fields: Option<Fields>,
    /// The settings now in effect.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// Whether deletion was forced despite bound topics.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
    /// `done`, `refused`, or `unknown` where the manifest failed.
    pub outcome: &'static str,
    /// The error code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The error message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A record with its sequence number.
#[derive(Serialize)]
struct Line<'a> {
    seq: u64,
    /// The number of earlier records that were dropped while writes failed.
    #[serde(skip_serializing_if = "is_zero")]
    dropped: u64,
    #[serde(flatten)]
    record: &'a AuditRecord,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields by reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The only field that is read back.
#[derive(Deserialize)]
struct Numbered {
    seq: u64,
}

impl AuditRecord {
    /// A copy with external input truncated, so that it always fits a line.
    fn cut(&self) -> AuditRecord {
        let cut = |text: &String| text.chars().take(TEXT_CHARACTERS_MAX / 4).collect::<String>();
        AuditRecord {
            actor: cut(&self.actor),
            policy: self.policy.as_ref().map(cut),
            topic: self.topic.as_ref().map(cut),
            group: self.group.as_ref().map(cut),
            segment: self.segment.as_ref().map(cut),
            reason: self.reason.as_ref().map(cut),
            fields: None,
            directories: Vec::new(),
            settings: BTreeMap::new(),
            ..self.clone()
        }
    }
}

/// Truncates external input to the maximum field length.
#[must_use]
pub fn text(text: &str) -> String {
    text.chars().take(TEXT_CHARACTERS_MAX).collect()
}

/// Encodes a line, including its line feed.
fn line(seq: u64, dropped: u64, record: &AuditRecord) -> Vec<u8> {
    let bytes = |record: &AuditRecord| {
        let mut line = serde_json::to_vec(&Line { seq, dropped, record }).unwrap_or_default();
        line.push(FREE);
        line
    };
    let whole = bytes(record);
    if whole.len() <= LINE_BYTES_MAX { whole } else { bytes(&record.cut()) }
}

/// One of a store's two audit logs: that of routine records, or that of all others. Opened on first use.
#[derive(Debug, Default)]
pub struct AuditLog {
    open: Option<OpenLog>,
    waiting: VecDeque<AuditRecord>,
    dropped: u64,
}

impl AuditLog {
    /// Durably appends any buffered records and then this one.
    ///
    /// # Errors
    /// Any I/O error. The record stays buffered for the next call.
    pub async fn note<D: Disk>(&mut self, disk: &D, bytes: u64, record: AuditRecord) -> Result<(), DiskError> {
        self.note_all(disk, bytes, vec![record]).await
    }

    /// Like [`AuditLog::note`], for records of one kind. They share writes.
    pub(crate) async fn note_all<D: Disk>(
        &mut self,
        disk: &D,
        bytes: u64,
        records: Vec<AuditRecord>,
    ) -> Result<(), DiskError> {
        let names = if records.iter().any(|record| record.is_routine) { ROUTINE_FILES } else { FILES };
        self.waiting.extend(records);
        while self.waiting.len() > BUFFERED_MAX {
            self.waiting.pop_front();
            self.dropped += 1;
        }
        // After a failure the files are reopened and rescanned, and the buffered records are written again.
        let mut open = match self.open.take() {
            Some(open) => open,
            None => OpenLog::open(disk, names, bytes).await?,
        };
        while let Some(record) = self.waiting.front() {
            let mut lines = line(open.seq + 1, self.dropped, record);
            let mut count = 1;
            while let Some(record) = self.waiting.get(count) {
                let next = line(open.seq + 1 + count as u64, 0, record);
                if lines.len() + next.len() > open.free_bytes().min(CHUNK_BYTES - BLOCK) {
                    break;
                }
                lines.extend(next);
                count += 1;
            }
            open.append(disk, &lines).await?;
            open.seq += count as u64;
            self.dropped = 0;
            self.waiting.drain(..count);
        }
        self.open = Some(open);
        Ok(())
    }
}

/// The open files and the append position.
#[derive(Debug)]
struct OpenLog {
    files: Vec<AuditFile>,
    current: usize,
    /// Where the next line starts in the current file.
    end: usize,
    /// The contents of the last, partly filled block.
    tail: Vec<u8>,
    /// The sequence number of the last line.
    seq: u64,
}

/// A file of whole blocks.
#[derive(Debug)]
struct AuditFile {
    file: File,
    bytes: usize,
}

impl OpenLog {
    async fn open<D: Disk>(disk: &D, names: [&str; 4], bytes: u64) -> Result<OpenLog, DiskError> {
        let directory = directory(disk).await?;
        let mut log = OpenLog { files: Vec::new(), current: 0, end: 0, tail: Vec::new(), seq: 0 };
        // Together, so that new files share their flushes.
        let opened = join_all(names.map(|name| boxed(open_file(disk, &directory, name, bytes as usize / FILES.len()))));
        for (number, opened) in opened.await.into_iter().enumerate() {
            let (audit_file, mut text) = opened?;
            let seq = last_seq(&text);
            if seq > log.seq || number == 0 {
                // The added line feed also terminates a torn last line.
                text.extend((1..audit_file.bytes).contains(&text.len()).then_some(FREE));
                (log.current, log.end, log.seq) = (number, text.len(), seq);
                log.tail = text.split_off(log.end - log.end % BLOCK);
            }
            log.files.push(audit_file);
        }
        // Otherwise a crash could lose the files after their lines were acknowledged.
        transfer::sync_directory(disk, &directory).await?;
        Ok(log)
    }

    fn free_bytes(&self) -> usize {
        self.files.get(self.current).map_or(0, |file| file.bytes.saturating_sub(self.end))
    }

    #[expect(clippy::indexing_slicing, reason = "the current file and the next one are among the files")]
    async fn append<D: Disk>(&mut self, disk: &D, line: &[u8]) -> Result<(), DiskError> {
        if self.end + line.len() > self.files[self.current].bytes {
            let oldest = (self.current + 1) % self.files.len();
            let AuditFile { file, bytes } = &self.files[oldest];
            // Clear the file durably first, or old lines after the new ones would pass for the end of the log.
            write_whole(disk, file, &[], *bytes).await?;
            (self.current, self.end, self.tail) = (oldest, 0, Vec::new());
        }
        let start = self.end - self.tail.len();
        let mut block = [self.tail.as_slice(), line].concat();
        let filled = block.len();
        block.resize(filled.next_multiple_of(BLOCK), FREE);
        let buffer = transfer::buffer_of(disk, &block).await;
        // The line is durable before the change is acknowledged, so every acknowledged change is logged.
        transfer::write(disk, &self.files[self.current].file, buffer, Position(start as u64), true).await.1?;
        self.end += line.len();
        block.truncate(filled);
        self.tail = block.split_off(filled - filled % BLOCK);
        Ok(())
    }
}

#[expect(clippy::expect_used, reason = "the store's own names")]
fn plain(name: &str) -> Name {
    Name::new(name).expect("the store's own names are plain")
}

async fn directory<D: Disk>(disk: &D) -> Result<Directory, DiskError> {
    transfer::open_or_create_directory(disk, &disk.root(), &plain(layout::AUDIT_DIRECTORY)).await
}

/// Opens a file of at least `bytes`, and returns its [`Content::text`]. Completes a missing or partly written one.
async fn open_file<D: Disk>(
    disk: &D,
    directory: &Directory,
    name: &str,
    bytes: usize,
) -> Result<(AuditFile, Vec<u8>), DiskError> {
    let name = plain(name);
    let file = match transfer::open(disk, directory, &name, OpenFile::Existing, Access::Auto).await {
        Err(error) if error.is_absent() => transfer::open(disk, directory, &name, OpenFile::New, Access::Auto).await?,
        opened => opened?,
    };
    let content = read_whole(disk, &file).await?;
    let bytes = bytes.max(content.length.next_multiple_of(BLOCK));
    if content.length < bytes || content.has_zeros {
        strandline_disk::files::allocate(disk, &file, bytes as u64).await?;
        write_whole(disk, &file, &content.text, bytes).await?;
    }
    Ok((AuditFile { file, bytes }, content.text))
}

/// A file is scanned piece by piece as it is read, since a shard that did it in one go would stall appends.
#[derive(Default)]
struct Content {
    /// The contents without the unused space at the end. Zeros count as unused, and become line feeds.
    text: Vec<u8>,
    length: usize,
    has_zeros: bool,
}

impl Content {
    fn push(&mut self, piece: &[u8]) {
        // Most pieces are free space, which a comparison of slices recognises much faster.
        let is_free = piece.chunks(512).all(|part| [FREE; 512].starts_with(part));
        if !is_free && let Some(last) = piece.iter().rposition(|byte| !matches!(*byte, 0 | FREE)) {
            self.text.resize(self.length, FREE);
            self.text.extend(piece.iter().take(last + 1).map(|&byte| if byte == 0 { FREE } else { byte }));
        }
        self.has_zeros |= !is_free && piece.contains(&0);
        self.length += piece.len();
    }
}

async fn read_whole<D: Disk>(disk: &D, file: &File) -> Result<Content, DiskError> {
    let mut content = Content::default();
    loop {
        let buffer = transfer::take_buffer(disk, CHUNK_BYTES).await;
        // Unreadable blocks are skipped like torn lines.
        let (buffer, got) = transfer::read_around(disk, file, buffer, Position(content.length as u64)).await;
        let (got, _) = got?;
        content.push(buffer.get(..got).unwrap_or_default());
        if got < CHUNK_BYTES || content.length >= FILE_BYTES_MAX {
            return Ok(content);
        }
    }
}

/// Writes `text`, then free space up to `bytes`, which are whole blocks, and syncs the file.
async fn write_whole<D: Disk>(disk: &D, file: &File, text: &[u8], bytes: usize) -> Result<(), DiskError> {
    let mut pieces = text.chunks(CHUNK_BYTES);
    let mut piece = Vec::new();
    for start in (0..bytes).step_by(CHUNK_BYTES) {
        pieces.next().unwrap_or_default().clone_into(&mut piece);
        piece.resize(CHUNK_BYTES.min(bytes - start), FREE);
        let buffer = transfer::buffer_of(disk, &piece).await;
        transfer::write(disk, file, buffer, Position(start as u64), false).await.1?;
    }
    transfer::sync(disk, file).await
}

/// The highest sequence number, or 0 if there is none. Torn and foreign lines are ignored.
fn last_seq(content: &[u8]) -> u64 {
    // Sequence numbers ascend, so search from the end. This runs on a shard, which must not stall.
    let mut lines = content.rsplit(|byte| *byte == FREE).filter(|line| !line.is_empty());
    let ours = |line: &[u8]| serde_json::from_slice::<Numbered>(line).ok().filter(|line| line.seq < SEQ_MAX);
    lines.find_map(ours).map_or(0, |line| line.seq)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::FieldValue;
    use strandline_disk::Errno;
    use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimDisk, SimWorld, Times, drive};

    const BYTES: u64 = 64 << 10;

    fn record(actor: &str) -> AuditRecord {
        AuditRecord { event: "policy_defined", actor: actor.to_owned(), outcome: "done", ..AuditRecord::default() }
    }

    fn note(disk: &SimDisk, log: &mut AuditLog, record: AuditRecord) -> Result<(), DiskError> {
        drive(disk, Box::pin(log.note(disk, BYTES, record)))
    }

    /// The actors of all lines, in the order of their numbers.
    fn actors(world: &SimWorld) -> Vec<(u64, String)> {
        let mut lines = Vec::new();
        for name in FILES {
            let content = world.read_file(&format!("audit/{name}")).unwrap_or_default();
            assert!(!content.contains(&0), "readers of lines meet no zeros");
            for line in content.split(|byte| *byte == FREE).filter(|line| !line.is_empty()) {
                let line: serde_json::Value = serde_json::from_slice(line).expect("a line of JSON");
                lines.push((
                    line["seq"].as_u64().expect("a number"),
                    line["actor"].as_str().expect("a text").to_owned(),
                ));
            }
        }
        lines.sort();
        lines
    }

    #[test]
    fn lines_survive_restarts_and_the_oldest_file_is_reused() {
        let world = SimWorld::new(1);
        for run in 0..6_u64 {
            let disk = world.open();
            let mut log = AuditLog::default();
            for number in 0..100 {
                // Lines of about 300 bytes: a file of 16 KiB fits about 54 of them.
                let actor = format!("{run}-{number}-{}", "x".repeat(220));
                note(&disk, &mut log, record(&actor)).expect("written");
            }
            drop(disk);
            world.power_failure(Loss::DropAll);
        }
        let lines = actors(&world);
        let numbers: Vec<u64> = lines.iter().map(|(seq, _)| *seq).collect();
        let first = numbers[0];
        assert_eq!(numbers, (first..=600).collect::<Vec<_>>(), "none is missing in the middle");
        assert!(numbers.len() > 150, "three whole files at least");
        assert!(lines.last().expect("lines").1.starts_with("5-99-"));
        assert!(world.files().iter().all(|(_, length)| *length == BYTES / 4));
    }

    #[test]
    fn a_full_disk_does_not_stop_an_existing_audit_log() {
        let world = SimWorld::new(2);
        let disk = world.open();
        let mut log = AuditLog::default();
        note(&disk, &mut log, record("first")).expect("made");
        world.inject(Fault {
            when: FaultTrigger::Kind(strandline_disk::OperationKind::Allocate),
            what: FaultEffect::Errno(Errno::NOSPC),
            times: Times::Forever,
        });
        for number in 0..1_000 {
            note(&disk, &mut log, record(&format!("{number}"))).expect("no new blocks are needed");
        }
    }

    #[test]
    fn a_line_that_failed_is_written_before_the_next_one_and_twice_at_most() {
        for k in 1..60 {
            let world = SimWorld::new(k);
            let disk = world.open();
            let mut log = AuditLog::default();
            note(&disk, &mut log, record("a")).expect("made");
            drop(disk);
            let disk = world.open();
            let mut log = AuditLog::default();
            world.inject(Fault {
                when: FaultTrigger::KthOperation(k),
                what: FaultEffect::Errno(Errno::IO),
                times: Times::Once,
            });
            let written: Vec<bool> =
                ["b", "c", "d"].into_iter().map(|actor| note(&disk, &mut log, record(actor)).is_ok()).collect();
            world.clear_faults();
            note(&disk, &mut log, record("e")).expect("the fault is over");
            assert!(written.iter().filter(|written| !**written).count() <= 1, "operation {k}: {written:?}");
            drop(disk);
            world.power_failure(Loss::DropAll);
            let mut found: Vec<String> = actors(&world).into_iter().map(|(_, actor)| actor).collect();
            found.dedup();
            assert_eq!(found, ["a", "b", "c", "d", "e"], "operation {k}");
        }
    }

    #[test]
    fn a_torn_line_harms_no_other() {
        let world = SimWorld::new(3);
        let disk = world.open();
        let mut log = AuditLog::default();
        note(&disk, &mut log, record("whole")).expect("written");
        let mut content = world.read_file("audit/0.jsonl").expect("a file");
        let end = content.iter().position(|byte| *byte == FREE).expect("an end") + 1;
        content[end..end + 9].copy_from_slice(b"{\"seq\":7,");
        content[end + 300..end + 303].copy_from_slice(b"e\"}");
        world.put_file("audit/0.jsonl", &content);
        let mut log = AuditLog::default();
        note(&disk, &mut log, record("after")).expect("written");
        let content = world.read_file("audit/0.jsonl").expect("a file");
        let lines: Vec<&[u8]> = content.split(|byte| *byte == FREE).filter(|line| !line.is_empty()).collect();
        assert_eq!(lines.len(), 4);
        assert!(lines[3].starts_with(b"{\"seq\":2,"), "the sequence number of a torn line is ignored");
    }

    #[test]
    fn a_file_of_several_pieces_keeps_its_lines_in_place_and_loses_its_zeros() {
        let first = line(1, 0, &record("first"));
        let second = line(2, 0, &record("second"));
        // The second line ends a piece, with or without its line feed, or spans two, or starts one.
        for before_boundary in [second.len(), second.len() - 1, 9, 0] {
            let world = SimWorld::new(4);
            let disk = world.open();
            note(&disk, &mut AuditLog::default(), record("replaced")).expect("written");
            let file = |filler, third: &[u8]| {
                let mut content = first.clone();
                content.resize(3 * CHUNK_BYTES - before_boundary, filler);
                content.extend([&second, third].concat());
                content.resize(5 * CHUNK_BYTES, filler);
                content
            };
            world.put_file("audit/0.jsonl", &file(0, &[]));
            note(&disk, &mut AuditLog::default(), record("third")).expect("written");
            assert!(world.read_file("audit/0.jsonl") == Some(file(FREE, &line(3, 0, &record("third")))));
        }
    }

    #[test]
    fn a_line_never_exceeds_the_maximum_length() {
        let long = "\u{1}".repeat(100_000);
        let fields =
            (0..200).fold(Fields::new(), |fields, n| fields.with(format!("{n}"), FieldValue::Text(long.clone())));
        let record = AuditRecord {
            actor: text(&long),
            policy: Some(text(&long)),
            topic: Some(text(&long)),
            reason: Some(text(&long)),
            fields: Some(fields),
            ..record("")
        };
        let line = line(u64::MAX, u64::MAX, &record);
        assert!(line.len() <= LINE_BYTES_MAX, "{} bytes", line.len());
        assert!(serde_json::from_slice::<Numbered>(&line).is_ok());
    }
}
