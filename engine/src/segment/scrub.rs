//! Scrub: a sealed segment is read again from front to end, a piece at a time, and what does not verify is told. It writes nothing.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::chain::Chain;
use super::closed::{Closed, open_to_read};
use super::lookout::Lookout;
use super::survey::{self, Damage};
use super::unopened::Unopened;
use crate::format::batch::PAYLOAD_BYTES_MAX;
use crate::format::scan::{Fed, Scan, Stop};
use crate::format::segment::DATA_START;
use crate::id::{Generation, Offset, SegmentId, Uid};
use strandline_disk::{BLOCK, Disk, DiskError, Errno, File, Position, transfer};

/// A sealed segment as its log knew it. When it is another one by the time that it has been read, what was found means nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The segment.
    pub segment: SegmentId,
    /// The uid of its file.
    pub uid: Uid,
    /// Its generation.
    pub generation: Generation,
    /// Size of its file in bytes.
    pub size: u64,
    /// The most that may have been in flight past its durable end, in bytes.
    pub look_ahead: u64,
    /// Its first offset.
    pub base: Offset,
    /// One past its last offset.
    pub end: Offset,
}

/// The result of verifying a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Bytes that were read.
    pub bytes: u64,
    /// The number of valid batches.
    pub batches: u64,
    /// Corrupt ranges, including the header block.
    pub damage: Vec<Damage>,
    /// Why its index or its footer cannot be used, if so.
    pub index: Option<&'static str>,
}

/// What came of a step.
#[derive(Debug)]
pub enum Step {
    /// So many bytes were read, and more are left.
    More(u64),
    /// All was read; so many bytes in this step.
    Done(u64, Found),
}

/// A segment that is being read.
#[derive(Debug)]
pub struct Scrub {
    closed: Closed,
    file: File,
    chain: Chain,
    later: Lookout,
    stage: Stage,
    /// What was read last, from here on.
    from: Position,
    window: Vec<u8>,
    /// From here on it is needed when more was read: a batch that is not whole yet, or where one may begin.
    needed: Position,
    bytes: u64,
}

/// What is looked for.
#[derive(Debug)]
enum Stage {
    /// The next batch. The scan was fed up to this position.
    Batches(Scan, Position),
    /// Where the chain goes on behind this stop.
    Behind(Stop),
}

impl Scrub {
    /// Opens the file.
    ///
    /// # Errors
    /// What the disk answered.
    pub async fn begin<D: Disk>(disk: &D, target: Target) -> Result<Scrub, DiskError> {
        let file = open_to_read(disk, &target.segment, target.generation).await?;
        let (closed, from) = (target.closed(), Position(BLOCK as u64));
        let stage = Stage::Batches(Scan::new(closed.uid, from, PAYLOAD_BYTES_MAX), from);
        let (chain, later) = (Chain::new(&closed.expected()), Lookout::new(closed.uid));
        Ok(Scrub { closed, file, chain, later, stage, from, window: Vec::new(), needed: from, bytes: 0 })
    }

    /// Reads the next piece, of about so many bytes, also where something is damaged.
    ///
    /// # Errors
    /// What the disk answered.
    pub async fn step<D: Disk>(&mut self, disk: &D, bytes: usize) -> Result<Step, DiskError> {
        // In front of the footer: one that was shrunk has room for its own index only.
        let limit = Position(self.closed.size.saturating_sub(BLOCK as u64));
        let next = self.from.plus(self.window.len());
        if self.chain.next >= self.closed.end || next >= limit {
            // A file without room for what it is said to hold: all of that is missing.
            self.follow(true);
            return self.finish(disk, 0).await;
        }
        let want = bytes.min(disk.pool().largest() / 4).min(limit.since(next) as usize).next_multiple_of(BLOCK);
        let buffer = transfer::take_buffer(disk, want).await;
        let (buffer, result) = transfer::read_around(disk, &self.file, buffer, next).await;
        let got = match result {
            // Nothing of it can be read.
            Err(error) if error.errno == Errno::IO => {
                let damage = Damage {
                    position: next,
                    until: Position(self.closed.size),
                    from: self.chain.next,
                    to: self.closed.end,
                    reason: format!("it cannot be read: {error}"),
                };
                let (bytes, batches) = (self.bytes, self.chain.batches);
                let damage = [std::mem::take(&mut self.chain.damage), vec![damage]].concat();
                return Ok(Step::Done(want as u64, Found { bytes, batches, damage, index: None }));
            }
            result => result?.0,
        };
        self.bytes = self.bytes.saturating_add(got as u64);
        self.take(next, buffer.get(..got).unwrap_or_default());
        drop(buffer);
        // A file that is shorter than it was holds no more.
        let ends = got < want || next.plus(got) >= limit;
        match self.follow(ends) {
            true => Ok(Step::More(got as u64)),
            false => self.finish(disk, got as u64).await,
        }
    }

    /// Takes what was read from `position` on. Batches that are whole and good are looked at where they lie; only what may be needed again is copied.
    fn take(&mut self, position: Position, bytes: &[u8]) {
        if let Stage::Batches(scan, fed) = &mut self.stage
            && *fed == position
        {
            scan.feed(bytes, &mut |position, header| self.chain.take(position, header));
            (*fed, self.needed) = (fed.plus(bytes.len()), scan.at());
        }
        let past = (self.needed.since(self.from) as usize).min(self.window.len());
        self.window.drain(..past);
        let passed = (self.needed.since(position) as usize).min(bytes.len());
        self.window.extend_from_slice(bytes.get(passed..).unwrap_or_default());
        self.from = self.from.plus(past).plus(passed);
    }

    /// Follows the chain through what was read, over what is damaged. Whether more has to be read.
    fn follow(&mut self, ends: bool) -> bool {
        loop {
            match &mut self.stage {
                Stage::Batches(scan, fed) => {
                    let fresh = self.window.get(fed.since(self.from) as usize..).unwrap_or_default();
                    let result = scan.feed(fresh, &mut |position, header| self.chain.take(position, header));
                    (*fed, self.needed) = (fed.plus(fresh.len()), scan.at());
                    if self.chain.next >= self.closed.end {
                        return false;
                    }
                    if result == Fed::More && !ends {
                        return true;
                    }
                    self.stage = Stage::Behind(scan.finish());
                }
                Stage::Behind(stop) => {
                    let at = self.needed.max(self.from);
                    self.later.look(self.window.get(at.since(self.from) as usize..).unwrap_or_default(), at);
                    if !ends && !self.chain.goes_on_behind(stop, &mut self.later) {
                        self.needed = self.later.reached();
                        return true;
                    }
                    if !self.chain.step_over(stop, &mut self.later) {
                        return false;
                    }
                    let at = self.chain.position;
                    self.stage = Stage::Batches(Scan::new(self.closed.uid, at, PAYLOAD_BYTES_MAX), at);
                }
            }
        }
    }

    /// Looks at header, footer and index, after this step read so many bytes.
    async fn finish<D: Disk>(&mut self, disk: &D, read: u64) -> Result<Step, DiskError> {
        let header = look_at_header(disk, &self.file, &self.closed).await?;
        let index = self.closed.check_index(disk, &self.file).await?.err();
        let damage = header.into_iter().chain(std::mem::take(&mut self.chain.damage)).collect();
        let bytes = self.bytes.saturating_add(BLOCK as u64);
        let found = Found { bytes, batches: self.chain.batches, damage, index };
        Ok(Step::Done(read.saturating_add(BLOCK as u64), found))
    }
}

/// What is wrong with the header block of a segment. No record is in it: none cannot be read for it.
///
/// # Errors
/// What the disk answered, unless only this block cannot be read.
pub(crate) async fn look_at_header<D: Disk>(
    disk: &D,
    file: &File,
    closed: &Closed,
) -> Result<Option<Damage>, DiskError> {
    let reason = match survey::read_header(disk, file).await {
        Ok(Ok(header)) if header.uid == closed.uid && header.segment == closed.id => return Ok(None),
        Ok(Ok(_)) => "the header block belongs to another segment".to_owned(),
        Ok(Err(why)) => format!("the header block is invalid: {why}"),
        Err(error) if error.errno == Errno::IO => format!("the header block cannot be read: {error}"),
        Err(error) => return Err(error),
    };
    let (from, to) = (closed.base, closed.base);
    Ok(Some(Damage { position: Position(0), until: DATA_START, from, to, reason }))
}

impl Target {
    /// The segment, as far as this says what it is.
    #[must_use]
    pub fn closed(self) -> Closed {
        let Target { segment: id, uid, generation, size, look_ahead, base, end } = self;
        let file = Unopened { id, uid, generation, size, look_ahead, written: false };
        Closed { end, sealed: true, ..Closed::empty(&file, base, 0) }
    }
}

impl From<&Closed> for Target {
    fn from(closed: &Closed) -> Target {
        let Closed { uid, generation, size, look_ahead, base, end, .. } = *closed;
        Target { segment: closed.id.clone(), uid, generation, size, look_ahead, base, end }
    }
}
