//! Passes sealed segments through a compaction filter, and writes the kept records of a group of them into one new
//! file. It changes no log.

use super::inbox::Inbox;
use super::services::StoreServices;
use super::successor::Successor;
use crate::encryption::{Decryptor, NotDecrypted};
use crate::error::OperationError;
use crate::format::batch::BatchHeader;
use crate::format::segment::{SegmentFooter, SegmentHeader, SegmentState};
use crate::host::SharedLayout;
use crate::id::{Offset, SegmentId, StoreId, Uid};
use crate::manifest::Edits;
use crate::pending::Answer;
use crate::removal::space::pressure::Stage;
use crate::scheduler::Class;
use crate::scheduler::backlog::Work;
use crate::segment::closed::Loaded;
use crate::segment::compact::{Filtered, filter_batch};
use crate::segment::filter::{FilterCounts, Merge, SharedFilter};
use crate::segment::group::Group;
use crate::segment::pacer::{JobPacer, Pace};
use crate::segment::reader::{SegmentError, SegmentReader};
use crate::segment::scrub::Target;
use crate::segment::source::SegmentSource;
use crate::segment::stream::IoSize;
use crate::segment::writer::SegmentWriter;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_disk::{BLOCK, Directory, Disk, DiskError, Errno, File, OperationKind, files, transfer};

/// The interval between attempts to allocate on a full disk.
const ALLOCATE_RETRY_NS: u64 = 50_000_000;

/// How long an allocation on a full disk waits for pending removals.
const SPACE_WAIT_NS: u64 = 5_000_000_000;

/// A new file is allocated in at most this many steps, which bounds its extents.
const GROWTH_STEPS: u64 = 16;

/// A compaction task on sealed segments.
#[derive(Debug)]
pub enum CompactionTask {
    /// Passes their batches from this offset on to the filter, and writes nothing.
    Sift(Vec<Target>, Offset),
    /// Writes the records that the filter keeps into one file.
    Rewrite(Group, Merge),
    /// The segment is rewritten without the batches that end at or below this offset, if it has any.
    Erase(Group, Offset),
}

/// A request to the compactor.
pub struct CompactRequest {
    pub wanted: CompactionTask,
    pub filter: SharedFilter,
    /// The format of the application's own batches, if it provides one.
    pub layout: Option<SharedLayout>,
    /// Set to cancel the request.
    pub stops: Arc<AtomicBool>,
    pub reply: Answer<CompactResponse>,
}

impl fmt::Debug for CompactRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CompactRequest").field("wanted", &self.wanted).finish_non_exhaustive()
    }
}

/// The outcome of a compaction task.
#[derive(Debug)]
pub enum Compacted {
    /// The scan ended without writing: it was read-only, or the group had nothing to remove.
    FilterCounts(FilterCounts),
    /// The kept records are durable in a new file, which no log refers to yet.
    Written(Box<Written>),
    /// The task was cancelled.
    Stopped,
}

pub type CompactResponse = Result<Compacted, OperationError>;

/// The file that is to replace a group.
#[derive(Debug)]
pub struct Written {
    /// The next generation of the group's first segment.
    pub successor: Successor,
    /// The scan statistics.
    pub sifted: FilterCounts,
    /// The number of merged segments. Merging stops early where the clock went backwards between two.
    pub inputs: usize,
    pub footer: SegmentFooter,
    /// Its size in bytes.
    pub size: u64,
}

/// Why a task ended early.
enum Interrupted {
    Stopped,
    Failed(OperationError),
}

impl From<DiskError> for Interrupted {
    fn from(source: DiskError) -> Interrupted {
        Interrupted::Failed(source.into())
    }
}

/// Runs one task at a time.
pub(super) struct Compactor<D: Disk> {
    disk: D,
    store: StoreId,
    edits: Edits,
    services: Arc<StoreServices>,
    layout: Option<SharedLayout>,
}

impl<D: Disk> Compactor<D> {
    pub(super) fn new(disk: D, (store, edits): (StoreId, Edits), services: Arc<StoreServices>) -> Compactor<D> {
        Compactor { disk, store, edits, services, layout: None }
    }

    /// Serves requests until the store closes.
    pub(super) async fn run(mut self, inbox: &Inbox<CompactRequest>) {
        loop {
            std::future::poll_fn(|context| inbox.poll_ready(context)).await;
            if inbox.is_closed() {
                return;
            }
            while let Some(request) = inbox.take() {
                let CompactRequest { wanted, filter, layout, stops, reply } = request;
                self.layout = layout;

                reply.give(match self.work(wanted, &filter, &stops).await {
                    Ok(done) => Ok(done),
                    Err(Interrupted::Stopped) => Ok(Compacted::Stopped),
                    Err(Interrupted::Failed(error)) => Err(error),
                });
            }
        }
    }

    async fn work(
        &mut self,
        wanted: CompactionTask,
        filter: &SharedFilter,
        stops: &Arc<AtomicBool>,
    ) -> Result<Compacted, Interrupted> {
        filter.lock().restart();
        match wanted {
            CompactionTask::Sift(targets, from) => {
                let pass = Pass { from, ..Pass::new(filter, stops) };
                Ok(Compacted::FilterCounts(self.scan(&targets, pass).await?.0))
            }
            CompactionTask::Rewrite(group, Merge::Always) => self.rewrite(&group, Pass::new(filter, stops)).await,
            CompactionTask::Erase(group, start) => {
                let pass = || Pass { erase_below: Some(start), ..Pass::new(filter, stops) };
                match self.scan(&group.inputs, Pass { stops_at_change: true, ..pass() }).await? {
                    (_, true) => self.rewrite(&group, pass()).await,
                    (sifted, false) => Ok(Compacted::FilterCounts(sifted)),
                }
            }
            CompactionTask::Rewrite(group, Merge::IfSomethingGoes) => {
                let pass = Pass { stops_at_change: true, ..Pass::new(filter, stops) };
                let (sifted, changes) = self.scan(&group.inputs, pass).await?;
                if !changes {
                    return Ok(Compacted::FilterCounts(sifted));
                }
                filter.lock().restart();
                self.rewrite(&group, Pass::new(filter, stops)).await
            }
        }
    }

    /// Passes segments to the filter and writes nothing. Also returns whether the scan stopped early.
    async fn scan(&mut self, targets: &[Target], mut pass: Pass<'_>) -> Result<(FilterCounts, bool), Interrupted> {
        for target in targets {
            let loaded = self.load(target).await?;
            if self.read(target, &loaded, &mut pass, None).await? {
                return Ok((pass.sifted, true));
            }
        }
        Ok((pass.sifted, false))
    }

    /// Opens a segment. Fails if loading its index finds corruption.
    async fn load(&self, target: &Target) -> Result<Loaded, Interrupted> {
        let loaded = target.clone().closed().load(&self.disk).await?;
        match loaded.damage.first() {
            Some(damage) => {
                let (segment, position) = (target.segment.clone(), damage.position);
                Err(Interrupted::Failed(OperationError::Damaged { segment, position }))
            }
            None => Ok(loaded),
        }
    }

    /// Filters one segment, and writes the kept records to `output` if there is one. Returns whether it stopped early.
    async fn read(
        &mut self,
        target: &Target,
        loaded: &Loaded,
        pass: &mut Pass<'_>,
        mut output: Option<&mut SegmentWriter<D>>,
    ) -> Result<bool, Interrupted> {
        let (span, mut counted) = (loaded.index.locate(pass.from)..loaded.data_end, 0);
        let mut reader = SegmentReader::new(SegmentSource::new(&self.disk, &loaded.file), target.uid, span);
        reader.stream.set_io_size(self.io_size(pass));
        reader.stream.pacer = Some(self.pacer(pass));
        output.iter_mut().for_each(|output| output.pacer = reader.stream.pacer.clone());
        let (mut keys, mut plain) = (Decryptor::new(&self.services.keyring, &target.segment.log.topic), Vec::new());
        let mut next = target.base;
        loop {
            let position = reader.position();
            let (header, payload) = match reader.next().await {
                Ok(Some(batch)) => batch,
                Ok(None) => return Ok(false),
                // Only durable markers follow the last record, and no repair would rebuild those.
                Err(SegmentError::Corrupt(_)) if next == target.end => return Ok(false),
                Err(error) => return Err(Interrupted::Failed(error.in_segment(&target.segment))),
            };
            next = header.end;
            if !header.is_mark() && header.end > pass.from {
                let layout = self.layout.as_ref().map(|layout| &*layout.0);
                let sifted = &mut pass.sifted;
                plain.clear();
                let opened = (header.is_encrypted() && pass.erase_below.is_none())
                    .then(|| keys.open(&header, payload, &mut plain));
                let opened = opened.transpose().map_err(|why| match why {
                    NotDecrypted::NoKey(error) => Interrupted::Failed(error.into()),
                    NotDecrypted::Forged => {
                        Interrupted::Failed(OperationError::Damaged { segment: target.segment.clone(), position })
                    }
                })?;
                // A panic in the application's code must not kill the background thread.
                let filtered = catch_unwind(AssertUnwindSafe(|| match pass.erase_below {
                    Some(start) if header.end <= start => Filtered::Nothing,
                    Some(_) => Filtered::Whole(header),
                    None => match opened {
                        Some((decrypted, key)) => {
                            filter_batch(&mut *pass.filter.lock(), &decrypted, &plain, layout, sifted)
                                .encrypted(&header, key)
                        }
                        None => filter_batch(&mut *pass.filter.lock(), &header, payload, layout, sifted),
                    },
                }));
                let filtered = filtered.map_err(|_| panicked(&target.segment, header.first))?;
                match &mut output {
                    Some(output) => write(output, &header, payload, filtered).await?,
                    None if pass.stops_at_change && filtered != Filtered::Whole(header) => return Ok(true),
                    None if pass.erase_below.is_some() => return Ok(false),
                    None if !pass.stops_at_change && pass.filter.lock().is_full() => {
                        pass.sifted.ended_at = Some(header.end);
                        return Ok(true);
                    }
                    None => {}
                }
            }
            let read = reader.stream.bytes_read() - std::mem::replace(&mut counted, reader.stream.bytes_read());
            pass.sifted.bytes += read;
            if read > 0 {
                let size = self.proceed(pass)?;
                reader.stream.set_io_size(size);
                output.iter_mut().for_each(|output| output.set_io_size(size));
            }
        }
    }

    /// Writes a group's kept records into a new file.
    async fn rewrite(&mut self, group: &Group, pass: Pass<'_>) -> Result<Compacted, Interrupted> {
        let Some(first) = group.inputs.first() else { return Err(Interrupted::Stopped) };
        let downloads = pass.erase_below.is_none() && group.inputs.iter().any(|input| input.evicted.is_some());
        if downloads && self.services.gauge.stage() != Stage::Calm {
            let path = format!("a local copy of evicted segment {}", first.segment);
            return Err(DiskError::new(OperationKind::Allocate, path, Errno::NOSPC).into());
        }
        // Concurrent rewrites of the same segments get separate files. The later swap finds that its inputs changed.
        let begun = Successor::begin(&self.disk, &self.edits, &self.services, &first.clone().closed()).await;
        let (successor, file, directory) = begun.map_err(Interrupted::Failed)?;
        let file = (&successor, file, directory);
        let (sifted, inputs, footer, size) = self.write_replacement(group, file, pass).await?;
        Ok(Compacted::Written(Box::new(Written { successor, sifted, inputs, footer, size })))
    }

    async fn write_replacement(
        &mut self,
        group: &Group,
        (successor, file, directory): (&Successor, File, Directory),
        mut pass: Pass<'_>,
    ) -> Result<(FilterCounts, usize, SegmentFooter, u64), Interrupted> {
        let Some(first) = group.inputs.first() else { return Err(Interrupted::Stopped) };
        let (base, segment) = (first.base, first.segment.clone());
        let (uid, generation) = (successor.uid, successor.generation);
        // Enough for all of the input, the index and padding.
        let bytes = group.bytes + group.bytes / 64 + 4 * BLOCK as u64;
        let step = self.growth_step(bytes).next_multiple_of(BLOCK as u64);
        self.allocate((&file, uid), step, pass.stops).await?;
        let mut output = SegmentWriter::new(self.disk.clone(), file, uid, base);
        if step < bytes {
            output.grow_in_steps(step as usize);
        }

        let (mut inputs, mut end) = (0, base);
        for target in &group.inputs {
            let loaded = self.load(target).await?;
            if !output.may_be_followed_by(loaded.index.store_times_ms().0) {
                break;
            }
            self.read(target, &loaded, &mut pass, Some(&mut output)).await?;
            output.pacer = None;
            (inputs, end) = (inputs + 1, target.end);
        }
        let look_ahead = group.inputs.iter().map(|input| input.look_ahead).max().unwrap_or_default();
        let header = |size| SegmentHeader {
            uid,
            store: self.store,
            state: SegmentState::Live,
            segment,
            generation,
            base,
            opened_at_ms: group.opened_at_ms,
            epoch: group.basis.epoch,
            size,
            look_ahead,
        };
        let (footer, size) = output.finish((end, group.sealed_at_ms), None, header).await?;
        // The directory entry must be durable before the manifest refers to the file.
        transfer::sync_directory(&self.disk, &directory).await?;
        Ok((pass.sifted, inputs, footer, size))
    }

    /// How much to allocate at a time for a file of at most `bytes`, of which little may be needed.
    fn growth_step(&self, bytes: u64) -> u64 {
        let pressure = self.services.gauge.read();
        // If space is short, allocate everything now, since appends could use it up before a later step.
        let has_space = pressure.stage == Stage::Calm && pressure.free / 4 >= bytes;
        // A growing file frees and retakes its extent block, which is unsafe on ext4 without a journal.
        if !has_space || self.disk.capabilities().filesystem.is_ext4_without_journal() {
            return bytes;
        }
        let in_flight = IoSize::FAST.bytes_on(&self.disk) * IoSize::FAST.depth;
        (bytes / GROWTH_STEPS).max(in_flight as u64).min(bytes)
    }

    /// Preallocates `bytes`. On a full disk it waits for pending removals, and then goes on without preallocation. The
    /// output may be small, and a store that only compacts has no other way to free space.
    async fn allocate(&self, (file, uid): (&File, Uid), bytes: u64, stops: &AtomicBool) -> Result<(), Interrupted> {
        let begun_ns = self.disk.now().boot_ns;
        loop {
            match files::allocate(&self.disk, file, bytes).await {
                Err(error) if error.is_full() => {}
                allocated => return Ok(allocated?),
            }
            // A part of it may have been allocated.
            transfer::truncate(&self.disk, file, 0).await?;
            self.services.note_space_use(true);
            let waited_ns = self.disk.now().boot_ns.saturating_sub(begun_ns);
            if waited_ns >= SPACE_WAIT_NS || !self.services.pending.has_others(uid) {
                return Ok(());
            }
            if stops.load(Ordering::Relaxed) || self.services.compactions.is_closed() {
                return Err(Interrupted::Stopped);
            }
            transfer::sleep(&self.disk, Duration::from_nanos(ALLOCATE_RETRY_NS)).await?;
        }
    }

    fn io_size(&self, pass: &Pass<'_>) -> IoSize {
        if pass.erase_below.is_some() && self.services.scheduler.is_erasure_urgent(self.disk.now().boot_ns) {
            return IoSize::FAST;
        }
        let is_paced = self.services.scheduler.is_paced(Class::Compaction, self.disk.now().boot_ns);
        let is_behind = self.services.scheduler.backlog(Work::Compaction, |backlog| backlog.deficit() > 0);
        if is_paced && !is_behind { IoSize::PACED } else { IoSize::FAST }
    }

    fn pacer(&self, pass: &Pass<'_>) -> Rc<dyn Pace> {
        // Erasure has a deadline, so compaction's rate limit does not apply.
        let class = if pass.erase_below.is_some() { Class::Removal } else { Class::Compaction };
        let stops = pass.stops.clone();
        let services = self.services.clone();
        let is_stopped = move || stops.load(Ordering::Relaxed) || services.compactions.is_closed();
        Rc::new(JobPacer::new(self.disk.clone(), self.services.scheduler.clone(), class, is_stopped))
    }

    /// Notes progress, and returns the size of the next transfers unless the work was cancelled.
    fn proceed(&self, pass: &Pass<'_>) -> Result<IoSize, Interrupted> {
        self.services.scheduler.backlog(Work::Compaction, |backlog| backlog.note_progress(self.disk.now().boot_ns));
        let is_stopped = pass.stops.load(Ordering::Relaxed) || self.services.compactions.is_closed();
        if is_stopped { Err(Interrupted::Stopped) } else { Ok(self.io_size(pass)) }
    }
}

/// The state of one pass over segments.
struct Pass<'a> {
    filter: &'a SharedFilter,
    stops: &'a Arc<AtomicBool>,
    sifted: FilterCounts,
    /// Batches that end at or below this offset are skipped.
    from: Offset,
    /// Whether to stop at the first batch that the filter changes.
    stops_at_change: bool,
    /// If set, batches that end at or below this offset are dropped, and the filter is not used.
    erase_below: Option<Offset>,
}

impl<'a> Pass<'a> {
    fn new(filter: &'a SharedFilter, stops: &'a Arc<AtomicBool>) -> Pass<'a> {
        Pass {
            filter,
            stops,
            sifted: FilterCounts::default(),
            from: Offset(0),
            stops_at_change: false,
            erase_below: None,
        }
    }
}

/// Writes the kept part of a batch.
async fn write<D: Disk>(
    output: &mut SegmentWriter<D>,
    batch: &BatchHeader,
    payload: &[u8],
    filtered: Filtered,
) -> Result<(), DiskError> {
    match filtered {
        Filtered::Nothing => output.skip(batch),
        Filtered::Whole(header) => output.push(&header, payload).await?,
        Filtered::Part(header, payload) => output.push(&header, &payload).await?,
    }
    Ok(())
}

fn panicked(segment: &SegmentId, offset: Offset) -> Interrupted {
    Interrupted::Failed(OperationError::FilterPanicked { segment: segment.clone(), offset })
}
