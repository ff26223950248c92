//! Serves the [lookups](crate::segment::lookup) that have missed the page cache, and publishes their segments to callers.

use super::fetch::{Caller, ReadDone, ReadRange, file_key};
use super::{ReaderCompletion, ShardReader};
use crate::id::{Generation, Offset, SegmentId, Uid};
use crate::layout;
use crate::log::Log;
use crate::log::locate::ReadStart;
use crate::segment::index::SegmentIndex;
use crate::segment::lookup::{LOOKUP_BYTES_MAX, SegmentView, Span};
use crate::segment::time::Latest;
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogNumber, Unverified};
use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use strandline_disk::{Access, BLOCK, Buffer, Disk, File, OpenFile, PageCache, Position, transfer};

/// A view of an active segment copies its index, so it is renewed only once the file has grown by this fraction (1/n).
const GROWTH_FRACTION: u64 = 16;

/// A second, buffered descriptor of a segment's file. It is attached to the first, and so is closed with it.
#[derive(Default)]
struct Buffered {
    is_requested: Cell<bool>,
    file: OnceCell<(File, PageCache)>,
    view: RefCell<Option<Arc<SegmentView>>>,
}

/// The durable part of an open, local and intact segment.
struct Source<'a> {
    id: &'a SegmentId,
    uid: Uid,
    generation: Generation,
    file: &'a File,
    index: SourceIndex<'a>,
    offsets: Range<Offset>,
    end: Position,
}

enum SourceIndex<'a> {
    Final(&'a Arc<SegmentIndex>),
    Growing(&'a SegmentIndex),
}

impl<'a> Source<'a> {
    fn of(log: &'a Log<Admitted>, location: &ReadStart<'a>, now_ns: u64) -> Option<Source<'a>> {
        match *location {
            ReadStart::Closed(index) => {
                let closed = &log.segments.closed()[index];
                let loaded = closed.loaded.as_ref().filter(|_| !closed.is_damaged())?;
                loaded.used_ns.set(now_ns);
                Some(Source {
                    id: &closed.id,
                    uid: closed.uid,
                    generation: closed.generation,
                    file: loaded.file.local()?,
                    index: SourceIndex::Final(&loaded.index),
                    offsets: closed.base..closed.end,
                    end: loaded.data_end,
                })
            }
            ReadStart::Active(active) => {
                let (backlog, durable_end) = log.backlog_of(active, log.appends.durable_end());
                let (end, end_offset) = backlog.start().unwrap_or((active.durable_end(), durable_end));
                Some(Source {
                    id: &active.id,
                    uid: active.uid,
                    generation: active.generation,
                    file: active.file.as_ref()?,
                    index: SourceIndex::Growing(&active.index),
                    offsets: active.base..end_offset.min(durable_end),
                    end,
                })
            }
            ReadStart::End => None,
        }
    }

    /// Whether an earlier view of the file can still stand for it.
    fn is_shown_by(&self, view: &SegmentView) -> bool {
        match self.index {
            SourceIndex::Final(index) => Arc::ptr_eq(index, &view.index),
            SourceIndex::Growing(_) => self.end.since(view.end) <= view.end.0 / GROWTH_FRACTION,
        }
    }

    fn view(&self, pages: &PageCache, cuts: u64) -> Arc<SegmentView> {
        let index = match self.index {
            SourceIndex::Final(index) => index.clone(),
            SourceIndex::Growing(index) => Arc::new(index.clone()),
        };
        let (pages, offsets) = (pages.clone(), self.offsets.clone());
        Arc::new(SegmentView { pages, uid: self.uid, index, offsets, end: self.end, cuts })
    }
}

/// A lookup that is ready to go to the drive.
pub(super) struct Lookup {
    segment: SegmentId,
    file: File,
    view: Arc<SegmentView>,
    span: Range<Position>,
    buffer: Buffer,
}

impl ShardReader {
    /// `None` if the read is large or sequential, or its segment is not ready for lookups.
    pub(super) fn plan_lookup<D: Disk>(
        &mut self,
        core: &Core<D>,
        number: LogNumber,
        location: &ReadStart<'_>,
        ReadRange { offset, bytes, .. }: ReadRange,
    ) -> Option<Lookup> {
        let (cx, log) = (&core.cx, &core.logs[number]);
        if bytes > LOOKUP_BYTES_MAX || !cx.disk.has_page_cache() || log.gate.is_exclusive() || log.health.is_failed() {
            return None;
        }
        let source = Source::of(log, location, cx.now().boot_ns).filter(|source| source.offsets.contains(&offset))?;
        if self.history.position(number, offset, file_key(log, source.uid)).is_some() {
            return None;
        }
        let buffered = source.file.attachment::<Buffered>();
        let Some((file, pages)) = buffered.file.get() else {
            self.open_buffered(core, number, &source, &buffered);
            return None;
        };
        let cuts = log.shared.cuts();
        let mut view = buffered.view.borrow_mut();
        view.take_if(|view| view.cuts != cuts || !source.is_shown_by(view));
        let view = view.get_or_insert_with(|| source.view(pages, cuts)).clone();
        let earlier = log.segments.closed().iter().take_while(|closed| closed.base < source.offsets.start);
        log.shared.views.publish(&view, earlier.fold(Latest::NONE, |latest, closed| latest.with(closed.latest)));

        let span = view.span_of(offset, bytes)?;
        let length = span.end.block_ceiling(BLOCK).since(span.start.block_floor(BLOCK)) as usize;
        if cx.common.services.scheduler.paces_read_of(length, cx.now().boot_ns) {
            return None;
        }
        Some(Lookup {
            segment: source.id.clone(),
            file: file.clone(),
            view,
            span,
            buffer: cx.disk.pool().take_upper(length)?,
        })
    }

    /// After a failure, the file has no lookups until it is opened again.
    fn open_buffered<D: Disk>(
        &mut self,
        core: &Core<D>,
        number: LogNumber,
        source: &Source<'_>,
        buffered: &Rc<Buffered>,
    ) {
        if core.cx.descriptors.are_scarce() || buffered.is_requested.replace(true) {
            return;
        }
        let name = layout::directory_name(source.id).of(&layout::data_file_name(source.generation));
        let (env, buffered) = (core.cx.env(), buffered.clone());
        self.begin_task(&core.cx, number, async move {
            if let Ok(_permit) = env.descriptors.reserve(1).await
                && let Ok(file) =
                    transfer::open(&env.disk, &env.disk.root(), &name, OpenFile::ToRead, Access::Buffered).await
                && let Some(pages) = env.disk.page_cache(&file)
            {
                _ = buffered.file.set((file, pages));
            }
            ReaderCompletion::Prefetched(number)
        });
    }

    pub(super) fn look_up<D: Disk>(
        &mut self,
        core: &Core<D>,
        number: LogNumber,
        Lookup { segment, file, view, span, buffer }: Lookup,
        range: ReadRange,
        caller: Caller,
    ) {
        let (log, env) = (&core.logs[number], core.cx.env());
        let (key, epoch) = (file_key(log, view.uid), log.meta.epoch());
        self.begin_task(&core.cx, number, async move {
            let start = span.start.block_floor(BLOCK);
            let (buffer, length) = transfer::read(&env.disk, &file, buffer, start).await;
            let wanted = span.start.since(start) as usize..span.end.since(start) as usize;
            let bytes = buffer[..length.unwrap_or(0)].get(wanted).unwrap_or_default().to_vec();
            let Some(batches) = view.batches_in(&Span::new(span.start, bytes), range.offset, range.bytes) else {
                return ReaderCompletion::NotFound(Box::new((number, range, caller)));
            };
            // An error of decryption has to name the segment.
            let result = Ok(Unverified::new(batches, (segment, range.offset), Vec::new(), false));
            let file = Some(key);
            let done = ReadDone { number, range, caller, file, epoch, backlog: None, segment: None, result };
            ReaderCompletion::Read(Box::new(done))
        });
    }
}
