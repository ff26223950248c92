//! The open manifest, which writes submitted edits as frames to both copies.
//!
//! Before a region is full, a checkpoint goes to the other one in the background, followed by the edits made meanwhile.
//! Edits wait for a checkpoint only at open and when they do not fit.
//!
//! The copies of a new manifest are only allocated. Until they are fully written, a commit may need a commit of the file
//! system, and cannot share the flush of appends. So the first checkpoint in each region comes early, and zeroes the rest.
//!
//! Edits that arrive while a frame is being written go into the next one together. After a failed write, no edit is
//! acknowledged until the store is reopened.
#![cfg_attr(not(test), expect(clippy::panic, reason = "it applies only its own edits, never bytes from a disk"))]

use super::checkpoint::CheckpointWriter;
use super::copies::{Copies, REGION_BYTES_MAX};
use super::edits::{EditResult, Edits, Inbox};
use super::flush_watch::FlushWatch;
use super::page::{self, Page};
use super::published::{PublishedPolicies, Publisher};
use super::state::State;
use crate::claimant::Claimant;
use crate::error::ManifestError;
use crate::format::manifest::Edit;
use crate::format::manifest::{self as format};
use crate::id::StoreId;
use crate::scheduler::Scheduler;
use futures_channel::oneshot;
use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use strandline_disk::{Disk, DiskError, Position};

const GROW_RETRY_NS: u64 = 1_000_000_000;
/// New logs leave this part of a region free, for the roles and segments that the existing ones need to drain.
const HEADROOM_DIVISOR: u64 = 16;
/// An unwritten region is zeroed after this much of edits, which create about 35 logs. A store with fewer would not gain.
const FILL_AFTER_BYTES: usize = 4 << 10;

/// The open manifest.
pub struct Manifest<D> {
    disk: D,
    copies: Copies,
    store: StoreId,
    /// The end of the current region. It is empty until the first checkpoint of this open.
    page: Page,
    state: State,
    /// Publishes the durable policies to readers.
    policies: Publisher,
    /// An upper bound on [`State::reserved_bytes`].
    reserved: usize,
    inbox: Inbox,
    scheduler: Arc<Scheduler>,
    checkpoint: Option<Checkpoint>,
    /// The next checkpoint starts when the region is filled up to here.
    checkpoint_at: Position,
    checkpoint_waiters: Vec<oneshot::Sender<EditResult>>,
    /// Whether the next checkpoint in each region has to zero the rest of it.
    is_unwritten: [bool; 2],
    is_writing: bool,
    /// The boot time before which a failed growth is not retried.
    grow_from_ns: u64,
    /// The free space that a growth must leave.
    free_min: u64,
    in_commit: Vec<oneshot::Sender<EditResult>>,
}

impl<D> std::fmt::Debug for Manifest<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Manifest")
            .field("sequence", &self.page.sequence)
            .field("number", &self.page.number)
            .finish_non_exhaustive()
    }
}

/// A background checkpoint.
struct Checkpoint {
    /// The edits since its state was copied.
    later: Vec<Edit>,
    /// How many more bytes of edits fit in the new region after the checkpoint.
    space: usize,
    blocks_edits: Rc<Cell<bool>>,
    written: Option<(Copies, Page)>,
}

/// The outcome of a step.
#[derive(Debug)]
pub struct ManifestCommit(Done);

#[derive(Debug)]
enum Done {
    Appended(Result<(), DiskError>),
    Switched(Result<(), DiskError>),
    /// `None` if the files could not grow.
    Checkpointed(Result<Option<(Copies, Page)>, DiskError>),
}

/// What the manifest does next.
enum Step<D> {
    Append((Position, Vec<u8>)),
    /// Writes the remaining frames of the other region, and its header.
    Switch((Position, Vec<u8>)),
    Checkpoint {
        writer: CheckpointWriter<D>,
        state: Box<State>,
        grows: bool,
    },
}

impl<D: Disk> Manifest<D> {
    /// Wraps a loaded state. Its first commit writes a checkpoint.
    #[must_use]
    pub fn new(disk: D, copies: Copies, store: StoreId, sequence: u64, state: State) -> Manifest<D> {
        let (inbox, in_commit, reserved) = (Inbox::new(disk.doorbell()), Vec::new(), state.reserved_bytes());
        let (page, policies) = (Page::new(store, sequence), Publisher::new(state.policies.clone()));
        Manifest {
            is_unwritten: [0, 1].map(|region| copies.has_unwritten_blocks(&disk, region)),
            disk,
            copies,
            store,
            page,
            state,
            policies,
            reserved,
            inbox,
            in_commit,
            scheduler: Arc::default(),
            checkpoint: None,
            checkpoint_at: Position(u64::MAX),
            checkpoint_waiters: Vec::new(),
            is_writing: false,
            grow_from_ns: 0,
            free_min: 0,
        }
    }

    /// Keeps the manifest from growing into the last `bytes` of the disk.
    pub fn leave_free(&mut self, bytes: u64) {
        self.free_min = bytes;
    }

    /// Sets the scheduler that paces background checkpoints.
    pub fn set_scheduler(&mut self, scheduler: Arc<Scheduler>) {
        self.scheduler = scheduler;
    }

    /// Publishes the policies to readers that exist already.
    pub(crate) fn publish_to(&mut self, readers: PublishedPolicies) {
        self.policies.move_to(readers);
    }

    /// Starts a background checkpoint soon, and reports when it has finished.
    pub fn request_checkpoint(&mut self) -> oneshot::Receiver<EditResult> {
        let (sender, receiver) = oneshot::channel();
        self.checkpoint_waiters.extend(self.inbox.failure().is_none().then_some(sender));
        self.checkpoint_at = Position(0);
        receiver
    }

    /// The state, including edits that are not yet durable.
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
        self.policies.published.clone()
    }

    /// A handle for submitting edits from any thread.
    #[must_use]
    pub fn edits(&self) -> Edits {
        self.inbox.edits()
    }

    /// Whether a commit is waiting or in flight. Before sleeping, call this after announcing the sleep to the doorbell.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.is_committing() || !self.inbox.is_empty()
    }

    /// Whether a commit is in flight, which makes newly submitted edits wait.
    #[must_use]
    pub fn is_committing(&self) -> bool {
        self.is_writing
            || self.checkpoint.as_ref().is_some_and(|next| next.blocks_edits.get() && next.written.is_none())
    }

    /// Starts a commit of the submitted edits, unless one is in flight. Pass its outcome to [`Manifest::settle`].
    pub fn stage(&mut self) -> Option<impl Future<Output = ManifestCommit> + use<D>> {
        self.stage_watched(())
    }

    /// False if [`Manifest::stage`] is sure to return `None`.
    #[inline]
    pub(crate) fn may_stage(&self) -> bool {
        !self.is_committing()
            && (!self.inbox.is_empty() || self.checkpoint.is_some() || self.page.end() >= self.checkpoint_at)
    }

    /// Like [`Manifest::stage`], while other files are being flushed.
    pub fn stage_watched<W: FlushWatch>(
        &mut self,
        watch: W,
    ) -> Option<impl Future<Output = ManifestCommit> + use<D, W>> {
        if !self.may_stage() {
            return None;
        }
        if let Some(source) = self.inbox.failure() {
            let error = ManifestError::ReadOnly(source.clone());
            self.inbox.waiting().drain(..).for_each(|submitted| drop(submitted.reply.send(Err(error.clone()))));
            return None;
        }
        let step = self.plan_switch().or_else(|| self.plan_checkpoint()).or_else(|| self.plan_edits())?;
        self.is_writing = !matches!(step, Step::Checkpoint { .. });
        let (disk, copies, store, sequence) = (self.disk.clone(), self.copies.clone(), self.store, self.page.sequence);
        Some(async move {
            ManifestCommit(match step {
                Step::Append(frames) => Done::Appended(copies.write_frames(&disk, &watch, sequence, &frames).await),
                Step::Switch(frames) => {
                    Done::Switched(copies.switch_region(&disk, &watch, store, sequence, &frames).await)
                }
                Step::Checkpoint { writer, state, grows } => Done::Checkpointed(
                    async {
                        let Some(copies) = (if grows { writer.double(&watch, &copies).await? } else { Some(copies) })
                        else {
                            return Ok(None);
                        };
                        let page =
                            writer.write(&watch, &copies, (store, (sequence + 1) | u64::from(grows)), &state).await?;
                        Ok(Some((copies, page)))
                    }
                    .await,
                ),
            })
        })
    }

    /// Applies the outcome of a step, and responds to those who wait for it.
    pub fn settle(&mut self, ManifestCommit(done): ManifestCommit) {
        let result = match done {
            Done::Appended(result) => result,
            Done::Switched(result) => {
                self.in_commit.append(&mut self.checkpoint_waiters);
                result
            }
            Done::Checkpointed(Ok(written @ Some(_))) => {
                return self.checkpoint = self.checkpoint.take().map(|checkpoint| Checkpoint { written, ..checkpoint });
            }
            Done::Checkpointed(result) => {
                (self.checkpoint, self.grow_from_ns) = (None, self.disk.now().boot_ns + GROW_RETRY_NS);
                self.checkpoint_waiters.clear();
                return result.err().iter().for_each(|source| self.inbox.fail(source));
            }
        };
        self.is_writing = false;
        match &result {
            // Publish before responding, so a caller can read its change. No edit was applied since the step began.
            Ok(()) => self.policies.publish(&self.state.policies),
            Err(source) => {
                self.inbox.fail(source);
                self.in_commit.append(&mut self.checkpoint_waiters);
            }
        }
        let reply = result.map_err(ManifestError::Disk);
        self.in_commit.drain(..).for_each(|waiting| drop(waiting.send(reply.clone())));
    }

    /// Takes as many groups of edits as fit one frame. Rejects a group for which the region has no space.
    fn take_edits(&mut self, bytes_max: usize) -> Vec<Edit> {
        let (mut batch, mut bytes, mut grown) = (Vec::new(), 0, 0);
        while let Some(next) = self.inbox.waiting().front() {
            bytes += next.edits.iter().map(Edit::encoded_bytes).sum::<usize>();
            if bytes > bytes_max || (bytes > format::FRAME_BYTES_MAX / 4 && !batch.is_empty()) {
                break;
            }
            let Some(submitted) = self.inbox.waiting().pop_front() else { break };
            match self.reserve(&submitted.edits, grown) {
                Ok(more) => grown += more,
                // The manifest may be about to grow.
                Err(_) if self.checkpoint.is_some() => {
                    self.inbox.waiting().push_front(submitted);
                    break;
                }
                Err(error) => {
                    let _ = submitted.reply.send(Err(error));
                    continue;
                }
            }
            batch.extend(submitted.edits);
            self.in_commit.push(submitted.reply);
        }
        batch
    }

    /// Reserves space for edits that grow the state, on top of `grown` bytes that are reserved but not yet applied. The
    /// checkpoint must always fit a region, or the store could never be opened again.
    fn reserve(&mut self, edits: &[Edit], grown: usize) -> Result<usize, ManifestError> {
        let more: usize = edits.iter().map(|edit| self.state.growth(edit)).sum();
        let room = self.copies.region_bytes();
        let creates = edits
            .iter()
            .any(|edit| matches!(edit, Edit::LogCreated { log } if Claimant::of(&log.topic) == Claimant::Producer));
        let headroom = if creates { room / HEADROOM_DIVISOR } else { 0 };
        if more > 0 && page::bytes_at_most(self.reserved + more) + headroom > room {
            // Recount, since deletions may have freed space.
            self.reserved = self.state.reserved_bytes() + grown;
            let needed = page::bytes_at_most(self.reserved + more) + headroom;
            if needed > room {
                return Err(ManifestError::Full { needed, room });
            }
        }
        self.reserved += more;
        Ok(more)
    }

    /// Applies waiting edits and decides how they are written. `None` if they were rejected or must wait.
    fn plan_edits(&mut self) -> Option<Step<D>> {
        let room = self.copies.region_bytes();
        let free = if self.page.number == 0 { 0 } else { (room - self.page.end().0) as usize };
        let free = free.saturating_sub(format::FRAME_HEADER_BYTES + format::FRAME_ALIGN).min(format::FRAME_BYTES_MAX);
        let has_waiting = !self.inbox.is_empty();
        let batch = self.take_edits(self.checkpoint.as_ref().map_or(usize::MAX, |next| next.space.min(free)));
        let bytes: usize = batch.iter().map(Edit::encoded_bytes).sum();
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.blocks_edits.set(has_waiting && batch.is_empty() && !self.inbox.is_empty());
            checkpoint.later.extend_from_slice(&batch);
            checkpoint.space -= bytes;
        }
        if batch.is_empty() {
            return None;
        }
        self.policies.prepare(&mut self.state.policies, &batch);
        if bytes <= free {
            apply(&mut self.state, &batch);
            self.page.push(&batch);
            return Some(Step::Append(self.page.take()));
        }
        let mut next = self.state.clone();
        apply(&mut next, &batch);
        let page = Page::snapshot(self.store, self.page.sequence + 1, &next);
        if page.end().0 > room {
            let error = ManifestError::Full { needed: page.end().0, room };
            self.in_commit.drain(..).for_each(|waiting| drop(waiting.send(Err(error.clone()))));
            return None;
        }
        self.state = next;
        Some(self.switch_to(page))
    }

    fn switch_to(&mut self, page: Page) -> Step<D> {
        let mut edit_bytes = (self.copies.region_bytes() - page.end().0) as usize / 4 * 3 + 1;
        if self.is_unwritten.contains(&true) {
            edit_bytes = edit_bytes.min(FILL_AFTER_BYTES);
        }
        self.checkpoint_at = page.end().plus(edit_bytes);
        self.page = page;
        Step::Switch(self.page.take())
    }

    /// Switches to a finished background checkpoint.
    fn plan_switch(&mut self) -> Option<Step<D>> {
        let Checkpoint { later, written, .. } = self.checkpoint.take_if(|next| next.written.is_some())?;
        let (copies, mut page) = written?;
        page.fill(&mut later.into_iter().peekable(), usize::MAX);
        let has_grown = std::mem::replace(&mut self.copies, copies).region_bytes() < self.copies.region_bytes();
        if has_grown {
            // Both old regions now form the first, and the growth has zeroed the second.
            self.is_unwritten = [self.is_unwritten.contains(&true), false];
        }
        let step = self.switch_to(page);
        if has_grown {
            self.checkpoint_at = Position(0); // The header at the start of the file still has the old size.
        }
        Some(step)
    }

    /// Starts a background checkpoint if the region is filling up or the manifest has to grow.
    fn plan_checkpoint(&mut self) -> Option<Step<D>> {
        if self.checkpoint.is_some() || self.page.number == 0 {
            return None;
        }
        let grows = self.checkpoint_at > Position(0) && self.should_grow();
        let room = self.copies.region_bytes() << u32::from(grows);
        // Only half of the remaining space is offered to edits. The rest is left for frame headers.
        let space = room
            .checked_sub(page::bytes_at_most(self.reserved))
            .filter(|_| grows || self.page.end() >= self.checkpoint_at)? as usize
            / 2;
        let blocks_edits = Rc::new(Cell::new(false));
        let [even, odd] = &mut self.is_unwritten;
        let fills_region = !grows && std::mem::take(if self.page.sequence % 2 == 1 { even } else { odd });
        let writer = CheckpointWriter {
            disk: self.disk.clone(),
            scheduler: self.scheduler.clone(),
            is_urgent: blocks_edits.clone(),
            free_min: self.free_min,
            fills_region,
        };
        self.checkpoint = Some(Checkpoint {
            later: Vec::new(),
            space: space.saturating_sub(format::FRAME_HEADER_BYTES),
            blocks_edits,
            written: None,
        });
        Some(Step::Checkpoint { writer, state: Box::new(self.state.clone()), grows })
    }

    fn should_grow(&mut self) -> bool {
        let edits = self.inbox.waiting().iter().flat_map(|submitted| &submitted.edits);
        let (more, room): (usize, _) = (edits.map(|edit| self.state.growth(edit)).sum(), self.copies.region_bytes());
        let may_grow = more > 0 && 2 * room <= REGION_BYTES_MAX && self.disk.now().boot_ns >= self.grow_from_ns;
        if !may_grow || page::bytes_at_most(self.reserved + more) <= room / 8 * 7 {
            return false;
        }
        // The lower threshold keeps this recount rare.
        self.reserved = self.state.reserved_bytes();
        page::bytes_at_most(self.reserved + more) > room / 4 * 3
    }
}

/// Applies edits from the shards. They know the state, so a contradiction is a bug and not disk corruption.
fn apply(state: &mut State, edits: &[Edit]) {
    for edit in edits {
        state.apply(edit).unwrap_or_else(|text| panic!("bug: an edit contradicts the manifest: {text}"));
    }
}
