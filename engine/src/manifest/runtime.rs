//! The manifest in use: it takes edits, writes them as frames to both copies, and turns the page when a region is full.
//!
//! Edits that arrive while a frame is being written go into the next one together. A frame that fails latches the
//! manifest: nothing after it is acknowledged until the store is opened again.
#![cfg_attr(
    not(test),
    expect(clippy::indexing_slicing, clippy::panic, reason = "what it lays is its own, and no bytes from a disk")
)]

use super::copies::{Copies, REGION_BYTES_MAX};
use super::edits::{EditAnswer, Edits, Inbox};
use super::flush_watch::FlushWatch;
use super::page::{self, Page};
use super::policies::PublishedPolicies;
use super::state::State;
use crate::error::ManifestError;
use crate::format::manifest::{self as format, Edit, FramePlace};
use crate::id::StoreId;
use crate::policy::JOURNAL_LEVEL;
use crate::segment::tail::Tail;
use futures_channel::oneshot;
use std::future::Future;
use strandline_disk::{Buffer, Disk, DiskError, Position};

const GROW_RETRY_NS: u64 = 1_000_000_000;

/// The manifest in use.
pub struct Manifest<D> {
    disk: D,
    copies: Copies,
    store: StoreId,
    sequence: u64,
    number: u64,
    tail: Tail,
    state: State,
    /// What readers see of the policies: what is durable.
    policies: PublishedPolicies,
    /// At least what the state reserves, in bytes of edits.
    reserved: usize,
    inbox: Inbox,
    is_growing: bool,
    /// The boot time before which a failed growth is not retried.
    grow_from_ns: u64,
    in_commit: Vec<oneshot::Sender<EditAnswer>>,
}

impl<D> std::fmt::Debug for Manifest<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Manifest")
            .field("sequence", &self.sequence)
            .field("number", &self.number)
            .finish_non_exhaustive()
    }
}

/// What a commit of the manifest came to.
#[derive(Debug)]
pub struct ManifestCommit {
    result: Result<(), DiskError>,
    /// The written buffer and its position, when a frame was appended.
    appended: Option<(Buffer, Position, Position)>,
    /// The doubled files, with the checkpoint in force and its sequence.
    grown: Option<(Copies, u64, Page)>,
}

/// What the manifest does next.
enum Step {
    Append { buffer: Buffer, at: Position, end: Position },
    Turn { page: Page },
    Grow { pages: [(u64, Page); 2] },
}

impl<D: Disk> Manifest<D> {
    /// A manifest as it was read. Its page must be turned before it takes edits.
    #[must_use]
    pub fn new(disk: D, copies: Copies, store: StoreId, sequence: u64, state: State) -> Manifest<D> {
        // The region is treated as full, so that the first commit turns the page whatever it is.
        let tail = Tail::at_boundary(Position(copies.region_bytes()));
        let (inbox, in_commit, reserved) = (Inbox::new(disk.doorbell()), Vec::new(), state.reserved_bytes());
        let (number, policies) = (0, PublishedPolicies::new(state.policies.clone()));
        Manifest {
            disk,
            copies,
            store,
            sequence,
            number,
            tail,
            state,
            policies,
            reserved,
            inbox,
            in_commit,
            is_growing: false,
            grow_from_ns: 0,
        }
    }

    /// What the manifest says, edits in the making included.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The size of each copy in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        2 * self.copies.region_bytes()
    }

    /// The policies as they are durable, for readers on any thread.
    #[must_use]
    pub fn policies(&self) -> PublishedPolicies {
        self.policies.clone()
    }

    /// Where edits are handed in, from any thread.
    #[must_use]
    pub fn edits(&self) -> Edits {
        self.inbox.edits()
    }

    /// True while there is a commit to start or to wait for. Whoever is about to sleep asks this after it has told the doorbell so.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.is_committing() || !self.inbox.is_empty()
    }

    /// True while a commit is under way: what is handed in meanwhile waits for its end.
    #[must_use]
    pub fn is_committing(&self) -> bool {
        !self.in_commit.is_empty() || self.is_growing
    }

    /// Starts a commit of what has been handed in, unless one is under way. Its outcome goes to [`Manifest::settle`].
    pub fn stage(&mut self) -> Option<impl Future<Output = ManifestCommit> + use<D>> {
        self.stage_watched(())
    }

    /// Like [`Manifest::stage`], while other files are being flushed.
    pub fn stage_watched<W: FlushWatch>(
        &mut self,
        watch: W,
    ) -> Option<impl Future<Output = ManifestCommit> + use<D, W>> {
        if self.is_committing() || self.inbox.is_empty() {
            return None;
        }
        if let Some(source) = self.inbox.latched() {
            let error = ManifestError::Latched(source.clone());
            self.inbox.waiting().drain(..).for_each(|submitted| drop(submitted.answer.send(Err(error.clone()))));
            return None;
        }
        let step = match self.plan_growth() {
            Some(step) => step,
            // There are none if all were rejected for lack of space.
            None => {
                let batch = Some(self.take_edits()).filter(|batch| !batch.is_empty())?;
                self.plan(&batch)?
            }
        };
        let (disk, copies, store, sequence) = (self.disk.clone(), self.copies.clone(), self.store, self.sequence);
        Some(async move {
            match step {
                Step::Append { buffer, at, end } => {
                    let (buffer, result) = copies.write_durably(&disk, &watch, sequence, at, buffer).await;
                    ManifestCommit { result, appended: Some((buffer, at, end)), grown: None }
                }
                Step::Turn { page } => {
                    let result = copies.turn_page(&disk, &watch, store, sequence, &page.bytes).await;
                    ManifestCommit { result, appended: None, grown: None }
                }
                Step::Grow { pages } => match grow(&disk, &watch, &copies, store, pages).await {
                    Ok(grown) => ManifestCommit { result: Ok(()), appended: None, grown },
                    Err(error) => ManifestCommit { result: Err(error), appended: None, grown: None },
                },
            }
        })
    }

    /// Takes over the outcome of a commit and answers those who handed its edits in.
    pub fn settle(&mut self, commit: ManifestCommit) {
        if let Some((buffer, at, end)) = commit.appended {
            self.tail.advance(&buffer, at, end);
        }
        match (std::mem::take(&mut self.is_growing), commit.grown) {
            (_, Some((copies, sequence, page))) => {
                self.copies = copies;
                self.continue_after(sequence, &page);
            }
            (true, None) => self.grow_from_ns = self.disk.now().boot_ns + GROW_RETRY_NS,
            (false, None) => {}
        }
        if let Err(source) = &commit.result {
            self.inbox.latch(source);
        } else {
            // Before anybody is answered: whoever knows of a change reads it. Nothing else was applied since the commit was planned.
            self.policies.publish(&self.state.policies);
        }
        let answer = commit.result.map_err(ManifestError::Disk);
        self.in_commit.drain(..).for_each(|waiting| drop(waiting.send(answer.clone())));
    }

    /// Takes as many groups of edits as one frame holds. A group that the region has no room for is refused.
    fn take_edits(&mut self) -> Vec<Edit> {
        let (mut batch, mut bytes, mut grown) = (Vec::new(), 0, 0);
        while let Some(next) = self.inbox.waiting().front() {
            bytes += next.edits.iter().map(Edit::encoded_bytes).sum::<usize>();
            if bytes > format::FRAME_BYTES_MAX / 4 && !batch.is_empty() {
                break;
            }
            let Some(submitted) = self.inbox.waiting().pop_front() else { break };
            match self.reserve(&submitted.edits, grown) {
                Ok(more) => grown += more,
                Err(error) => {
                    let _ = submitted.answer.send(Err(error));
                    continue;
                }
            }
            batch.extend(submitted.edits);
            self.in_commit.push(submitted.answer);
        }
        batch
    }

    /// Takes room for edits with which the state grows, beside `grown` bytes that are taken and not yet applied. A region must
    /// always hold the snapshot: a store whose manifest did not fit it could never be opened again.
    fn reserve(&mut self, edits: &[Edit], grown: usize) -> Result<usize, ManifestError> {
        let more: usize = edits.iter().map(|edit| self.state.growth(edit)).sum();
        let room = self.copies.region_bytes();
        if more > 0 && page::bytes_at_most(self.reserved + more) > room {
            // What was released since has given its room back.
            self.reserved = self.state.reserved_bytes() + grown;
            let needed = page::bytes_at_most(self.reserved + more);
            if needed > room {
                return Err(ManifestError::Full { needed, room });
            }
        }
        self.reserved += more;
        Ok(more)
    }

    /// Applies the edits and decides how they are written. `None` when they do not fit and were refused.
    fn plan(&mut self, batch: &[Edit]) -> Option<Step> {
        let room = self.copies.region_bytes();
        let frame = {
            let place = FramePlace { store: self.store, sequence: self.sequence, position: self.tail.end() };
            format::encode_frame(batch, self.number, place)
        };
        if self.tail.end().0 + frame.len() as u64 <= room {
            // While the arena is in use the edits go by a page turn, which waits for its buffers.
            if let Some(mut laid) = self.tail.lay(self.disk.pool(), frame.len()) {
                apply(&mut self.state, batch);
                laid.buffer[laid.kept..laid.kept + frame.len()].copy_from_slice(&frame);
                self.number += 1;
                return Some(Step::Append { buffer: laid.buffer, at: laid.at, end: self.tail.end().plus(frame.len()) });
            }
        }
        let mut next = self.state.clone();
        apply(&mut next, batch);
        let page = Page::snapshot(self.store, self.sequence + 1, &next);
        if page.end().0 > room {
            let error = ManifestError::Full { needed: page.end().0, room };
            self.in_commit.drain(..).for_each(|waiting| drop(waiting.send(Err(error.clone()))));
            return None;
        }
        self.state = next;
        self.continue_after(self.sequence + 1, &page);
        Some(Step::Turn { page })
    }

    fn continue_after(&mut self, sequence: u64, page: &Page) {
        (self.sequence, self.number) = (sequence, page.number);
        // The tail's kept bytes are those after the last whole block of the page.
        let kept_from = page.bytes.len() - page.bytes.len() % strandline_disk::BLOCK;
        self.tail = Tail::from_block(page.end(), &page.bytes[kept_from..]);
    }

    /// Doubles the manifest of a format-2 store before it is full.
    fn plan_growth(&mut self) -> Option<Step> {
        let edits = self.inbox.waiting().iter().flat_map(|submitted| &submitted.edits);
        let (more, room): (usize, _) = (edits.map(|edit| self.state.growth(edit)).sum(), self.copies.region_bytes());
        // Not before the first checkpoint of this open, which brings the front header up to date.
        let may_grow =
            self.state.policies.levels.fields >= JOURNAL_LEVEL && self.number > 0 && 2 * room <= REGION_BYTES_MAX;
        if !may_grow
            || more == 0
            || page::bytes_at_most(self.reserved + more) <= room / 8 * 7
            || self.disk.now().boot_ns < self.grow_from_ns
        {
            return None;
        }
        // The lower threshold keeps this recount rare.
        self.reserved = self.state.reserved_bytes();
        self.is_growing = page::bytes_at_most(self.reserved + more) > room / 4 * 3;
        let odd = (self.sequence + 1) | 1;
        self.is_growing.then(|| Step::Grow {
            pages: [odd, odd + 1].map(|sequence| (sequence, Page::snapshot(self.store, sequence, &self.state))),
        })
    }
}

/// Checkpoints into the new space, and then over the two old regions. `None` if the files cannot be extended.
async fn grow<D: Disk>(
    disk: &D,
    watch: &impl FlushWatch,
    copies: &Copies,
    store: StoreId,
    pages: [(u64, Page); 2],
) -> Result<Option<(Copies, u64, Page)>, DiskError> {
    let copies = match copies.doubled(disk).await {
        Err(error) if !error.is_failed_flush() => {
            tracing::warn!(%error, "cannot grow the manifest");
            return Ok(None);
        }
        doubled => doubled?,
    };
    for (sequence, page) in &pages {
        copies.turn_page(disk, watch, store, *sequence, &page.bytes).await?;
    }
    let [_, (sequence, page)] = pages;
    Ok(Some((copies, sequence, page)))
}

/// Applies edits that come from the shard, which knows the state: a contradiction is a defect of it, not of the disk.
fn apply(state: &mut State, edits: &[Edit]) {
    for edit in edits {
        state.apply(edit).unwrap_or_else(|text| panic!("bug: an edit contradicts the manifest: {text}"));
    }
}
