//! What a drill has written to one partition, and when.

use super::rig::Rig;
use crate::kernel::now;
use crate::simulation::clients::{id_of, value_of};
use crate::simulation::coverage::Check;
use crate::simulation::oracle::{Id, Rule};
use std::collections::BTreeSet;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use strandline::format::segment::SegmentFooter;
use strandline::id::SegmentId;
use strandline::layout::{data_file_name, directory_name};
use strandline::{LogId, Offset};
use strandline_embed::{Log, Record, Result, Strandline};
use strandline_testkit::Random;

/// An upper bound of the markers that idleness and recovery add to an active segment.
pub(crate) const MARKER_BYTES: u64 = 512;

/// A topic and a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Name(pub &'static str, pub u32);

impl Name {
    pub(crate) fn log(self, store: &Strandline) -> Result<Log> {
        store.existing_log(self.0, self.1)
    }
}

/// A record to append.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Draft {
    pub key: Option<u16>,
    /// Without any, it is a tombstone.
    pub bytes: usize,
    /// How far its timestamp lies in the past.
    pub backdated: Duration,
}

impl Draft {
    pub(crate) fn of(bytes: usize) -> Draft {
        Draft { bytes, ..Draft::default() }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub draft: Draft,
    pub at: Duration,
    /// Its segment was sealed at some time in this range.
    pub sealed: Option<Range<Duration>>,
}

/// A segment with records, as the store reports it.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub offsets: Range<u64>,
    pub bytes: u64,
    pub is_sealed: bool,
    pub is_local: bool,
    /// Below the store's root.
    pub file: PathBuf,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub start: u64,
    pub end: u64,
    /// Where the dirty part begins.
    pub compacted_to: u64,
    pub segments: Vec<Segment>,
}

pub(crate) struct Watched {
    pub name: Name,
    /// By offset.
    pub records: Vec<Written>,
    pub view: View,
    seen_at: Duration,
}

impl Watched {
    pub(crate) fn new(name: Name) -> Watched {
        Watched { name, records: Vec::new(), view: View::default(), seen_at: now() }
    }

    pub(crate) fn id(&self, rig: &Rig) -> LogId {
        let name = self.name;
        rig.call(move |store| Ok(name.log(store)?.engine().id().clone()))
    }

    /// Takes one of the engine's pins, which lasts until the node ends.
    pub(crate) fn pin(&self, rig: &Rig, from: u64) {
        let name = self.name;
        rig.call(move |store| Ok(name.log(store)?.engine().pin(Offset(from)).map(std::mem::forget)?));
    }

    pub(crate) fn end(&self) -> u64 {
        self.records.len() as u64
    }

    /// What the record at this offset repeats as its value.
    pub(crate) fn id_at(&self, offset: u64) -> Id {
        u64::from(self.name.0.as_bytes()[0]) << 24 | u64::from(self.name.1) << 20 | offset
    }

    /// Appends one batch.
    pub(crate) fn try_append(&mut self, rig: &Rig, drafts: &[Draft]) -> Result<()> {
        let name = self.name;
        let first = self.id_at(self.end());
        let records = drafts.to_vec();
        let at = now();
        let offsets = rig.try_call(move |store| {
            let log = name.log(store)?;
            let mut batch = log.batch();
            for (id, draft) in (first..).zip(records) {
                let key = draft.key.unwrap_or(0).to_le_bytes();
                let value = value_of(id, draft.bytes);
                let record = match draft.key {
                    Some(_) if draft.bytes == 0 => Record::tombstone(&key),
                    Some(_) => Record::new(&value).with_key(&key),
                    None => Record::new(&value),
                };
                let time = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later") - draft.backdated;
                batch.push(&record.with_timestamp_ms(time.as_millis() as i64))?;
            }
            log.local().append_batch(batch)
        })?;
        trace!("  {name:?} takes {drafts:?} at {offsets:?}");
        if offsets.start != self.end() {
            Rule::LostRecord.fail(format!("{name:?} continues at {offsets:?}, after {}", self.end()));
        }
        self.records.extend(drafts.iter().map(|draft| Written { draft: *draft, at, sealed: None }));
        Ok(())
    }

    pub(crate) fn append(&mut self, rig: &Rig, drafts: &[Draft]) {
        if let Err(error) = self.try_append(rig, drafts) {
            Rule::UnexpectedError.fail(format!("an append to {:?} fails: {error}", self.name));
        }
    }

    pub(crate) fn seal(&mut self, rig: &Rig) {
        let name = self.name;
        self.observe(rig);
        rig.call(move |store| Ok(name.log(store)?.engine().seal().wait().map(drop)?));
        self.observe(rig);
    }

    /// Updates the view.
    pub(crate) fn observe(&mut self, rig: &Rig) {
        let name = self.name;
        let since = std::mem::replace(&mut self.seen_at, now());
        let info = rig.call(move |store| Ok(name.log(store)?.engine().stats().wait()?));
        let mut segments = Vec::new();
        for segment in info.segments.iter().filter(|segment| segment.end > segment.base) {
            let directory = directory_name(&SegmentId { log: info.id.clone(), seq: segment.seq });
            segments.push(Segment {
                offsets: segment.base.0..segment.end.0,
                bytes: segment.byte_size,
                is_sealed: segment.state == strandline::SegmentState::Sealed,
                is_local: !segment.is_remote(),
                file: PathBuf::from(directory.as_str()).join(data_file_name(segment.generation).as_str()),
            });
        }
        let unsealed = segments.iter().find(|segment| !segment.is_sealed);
        let sealed_end = unsealed.map_or(self.end(), |segment| segment.offsets.start);
        for record in &mut self.records[..sealed_end as usize] {
            record.sealed.get_or_insert(since..now());
        }
        let compacted_to = info.cleaned.map_or(0, |cleaned| cleaned.to.0);
        self.view = View { start: info.bounds.start.0, end: info.bounds.end.0, compacted_to, segments };
        trace!("  {name:?} is {:?}", self.view);
        if self.view.end != self.end() {
            Rule::LostRecord.fail(format!("{name:?} ends at {}, after {}", self.view.end, self.end()));
        }
    }

    /// When a segment was sealed.
    pub(crate) fn sealed(&self, segment: &Segment) -> Option<Range<Duration>> {
        self.records[segment.offsets.end as usize - 1].sealed.clone()
    }

    /// Reads up to `count` records, checks them, and returns their offsets.
    pub(crate) fn try_read(&self, rig: &Rig, from: u64, count: usize) -> Result<BTreeSet<u64>> {
        let name = self.name;
        let found = rig.try_call(move |store| {
            let mut found = Vec::new();
            for record in name.log(store)?.local().records(from).take(count) {
                let record = record?;
                found.push((record.offset(), record.key().map(<[u8]>::to_vec), record.value().map(id_of)));
            }
            Ok(found)
        })?;
        for (offset, key, id) in &found {
            let is_right = self.records.get(*offset as usize).is_some_and(|Written { draft, .. }| {
                *key == draft.key.map(|key| key.to_le_bytes().to_vec())
                    && *id == (draft.bytes > 0).then(|| self.id_at(*offset))
            });
            if !is_right {
                Rule::ForeignRecord.fail(format!("{name:?} has {id:?} with the key {key:?} at {offset}"));
            }
        }
        Ok(found.into_iter().map(|(offset, ..)| offset).collect())
    }

    /// The offsets of all readable records.
    pub(crate) fn read(&self, rig: &Rig) -> BTreeSet<u64> {
        let found = self
            .try_read(rig, self.view.start, usize::MAX)
            .unwrap_or_else(|error| Rule::LostRecord.fail(format!("{:?} cannot be read: {error}", self.name)));
        self.look_up(rig, &found);
        found
    }

    /// Reads single records, which go through the page cache. Only those that a scan has `found` before may appear.
    fn look_up(&self, rig: &Rig, found: &BTreeSet<u64>) {
        let name = self.name;
        let mut random = Random::new(now().as_nanos() as u64);
        let local = Vec::from_iter(self.view.segments.iter().filter(|segment| segment.is_local));
        let Some(Segment { offsets, .. }) = local.get(random.below(local.len().max(1))) else { return };
        // The first opens the file, and the second its buffered descriptor.
        let offsets = [(); 5].map(|()| offsets.start + random.below_u64(offsets.end - offsets.start));
        let records = rig.call(move |store| {
            let log = name.log(store)?.local();
            let read = |offset| Some((offset, log.read(offset, 1, 1).ok()?.pop()?));
            let records = offsets.into_iter().filter_map(read);
            Ok(Vec::from_iter(records.map(|(offset, record)| (offset, record.offset(), record.value().map(id_of)))))
        });
        Check::Lookup.note_if(records.len() == offsets.len());
        for (wanted, offset, id) in records {
            if offset < wanted || !found.contains(&offset) || id.is_some_and(|id| id != self.id_at(offset)) {
                Rule::ForeignRecord.fail(format!("a lookup of {wanted} in {name:?} finds {id:?} at {offset}"));
            }
        }
    }

    /// Checks that every record from the start on is readable, and that the files are those of the view.
    pub(crate) fn check_whole(&self, rig: &Rig) {
        let found = self.read(rig);
        Check::Durable.note_if(rig.restarts > 0 && !found.is_empty());
        if let Some(offset) = (self.view.start..self.end()).find(|offset| !found.contains(offset)) {
            Rule::LostRecord.fail(format!("{:?} lacks offset {offset}", self.name));
        }
        self.check_files(rig);
    }

    pub(crate) fn path_of(&self, rig: &Rig, segment: &Segment) -> Option<PathBuf> {
        rig.roots().iter().map(|root| root.join(&segment.file)).find(|path| path.exists())
    }

    /// Each sealed file has its footer. Only two further directories may exist: the active one and the next.
    pub(crate) fn check_files(&self, rig: &Rig) {
        let local = Vec::from_iter(self.view.segments.iter().filter(|segment| segment.is_local && segment.is_sealed));
        for segment in &local {
            let mut block = [0; 4_096];
            let path = self.path_of(rig, segment).unwrap_or_default();
            let read = std::fs::File::open(path)
                .and_then(|file| file.read_exact_at(&mut block, file.metadata()?.len() - 4_096));
            Check::Footer.note_if(rig.power_cuts > 0);
            if read.is_err() || !SegmentFooter::decode(&block).is_ok_and(|footer| footer.end.0 == segment.offsets.end) {
                Rule::LostFooter.fail(format!("{segment:?} has no footer: {read:?}"));
            }
        }
        let prefix = format!("{}-r{}-s", self.name.0, self.name.1);
        let mut names = rig.list("");
        names.retain(|name| name.starts_with(&prefix));
        if names.len() > local.len() + 2 {
            Rule::Leak.fail(format!("{:?} has the directories {names:?} for {:?}", self.name, self.view));
        }
    }

    /// Checks that the log starts within these bounds.
    pub(crate) fn check_start(&self, least: u64, most: u64, why: impl std::fmt::Debug) {
        let start = self.view.start;
        if start > most {
            Rule::EarlyDeletion.fail(format!("{:?} starts at {start}, after {most}, under {why:?}", self.name));
        }
        if start < least {
            Rule::LateDeletion.fail(format!("{:?} starts at {start}, before {least}, under {why:?}", self.name));
        }
    }
}
