//! Generates a store with many sealed segments, and runs the background work that scans all of them.

use super::{Expiry, Subject};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::sync::Arc;
use std::task::{Poll, Waker};
use strandline::id::{Generation, SegmentId, Seq, StoreId, Uid};
use strandline::manifest::state::{Closing, LogRecord, Opening, SegmentRecord, Stage, State};
use strandline::manifest::{identity, page};
use strandline::{Config, LogId, Offset, RangeNumber, Topic, layout};
use strandline_disk::host::DiskOptions;
use strandline_disk::real::RealDisk;
use strandline_disk::{Disk, Wait};
use strandline_sweeper::clock::{self, SharedClock};
use strandline_sweeper::orphans::{OrphanLimits, OrphanSweep};
use strandline_sweeper::pass::{Limits, Sweep};
use strandline_sweeper::series::{Publisher, Pulse};

pub const TOPIC: &str = "archive";
const LOGS: u32 = 100;
const SEGMENT_BYTES: u64 = 64 << 10;

/// Writes the manifest and directories of such a store. The data files are left out, since nothing measured opens
/// them and writing them through the store would take many minutes.
pub fn generate(root: &Path, segments: u32) -> Result<()> {
    let disk = RealDisk::open(root, &DiskOptions::default())?;
    let (mut state, now_ms) = (State::of_a_new_store(), disk.now().wall_ms);
    for range in (0..LOGS).filter_map(RangeNumber::new) {
        let (id, mut log) = (LogId { topic: Topic::new(TOPIC)?, range }, LogRecord::default());
        for seq in (0..segments / LOGS).filter_map(Seq::new) {
            let opening = Opening { base: Offset(seq.get().into()), opened_at_ms: now_ms };
            let closing = Closing {
                end: opening.base.plus(1),
                logical_bytes: SEGMENT_BYTES / 2,
                sealed_at_ms: now_ms,
                ..Closing::default()
            };
            let (uid, stage) = (Uid(disk.random()), Stage::Sealed { opening, closing });
            log.segments.insert(
                seq,
                SegmentRecord {
                    uid,
                    generation: Generation(0),
                    size: SEGMENT_BYTES,
                    look_ahead: 0,
                    written: false,
                    stage,
                    tier: Default::default(),
                },
            );
            std::fs::create_dir(root.join(layout::directory_name(&SegmentId { log: id.clone(), seq }).as_str()))?;
        }
        state.logs.insert(id, log.into());
    }
    // The size that the manifest would have grown to in a real store.
    let bytes = (2 * page::bytes_at_most(state.reserved_bytes()) / 7 * 8)
        .next_power_of_two()
        .max(Config::new(root).manifest_bytes);
    let directory = disk.root();
    let mut make =
        std::pin::pin!(identity::make(&disk, &directory, layout::FORMAT_FILE, StoreId(disk.random()), (&state, bytes)));
    loop {
        match make.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => return result.context("cannot write the manifest"),
            Poll::Pending => disk.turn(Wait::Event)?,
        }
    }
}

impl Subject {
    pub fn checkpoint(&self) -> Result<()> {
        self.store.checkpoint_manifest().wait().context("cannot checkpoint the manifest")
    }

    pub fn retention_pass(&self) -> Result<()> {
        Expiry::of(self).pass().map(drop)
    }

    pub fn orphan_pass(&self) -> Result<()> {
        let report = OrphanSweep::new(SharedClock::of(&self.store)).pass(
            &self.store,
            clock::read(),
            &OrphanLimits::default(),
        )?;
        ensure!(report.known > 0, "the orphan pass saw no segments");
        Ok(())
    }

    pub fn scrape(&self) -> Result<()> {
        Publisher::new(Arc::new(Pulse::start(&self.store, std::time::Duration::from_secs(10))?))
            .publish(&self.store, None);
        Ok(())
    }

    /// What the dashboard computes for each refresh.
    pub fn explain_all(&self) -> Result<()> {
        Sweep::new(SharedClock::of(&self.store)).explain_all(
            &self.store,
            clock::read(),
            &Limits::default(),
            Default::default(),
        )?;
        Ok(())
    }
}
