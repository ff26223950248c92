//! A read-only view of real files includes the batches that are only in a journal.

use crate::fixture::*;
use std::ops::ControlFlow;
use std::path::Path;
use strandline::view::{SegmentItem, View};
use strandline::{Config, Offset, Store, StoredBatch};
use strandline_disk::OperationKind;
use strandline_disk::sim::{FaultEffect, SimWorld, Times};
use strandline_tests::harness::files::export_to;
use strandline_tests::real::{append, log_of, small, temp_dir};
use tempfile::TempDir;

pub(crate) fn export(world: &SimWorld) -> TempDir {
    let root = temp_dir();
    export_to(world, root.path());
    root
}

/// The batches of each log of an undamaged store.
pub(crate) fn dump(root: &Path) -> Vec<Vec<StoredBatch>> {
    let view = View::open(root).expect("a store");
    let overview = view.read().expect("a manifest");
    assert_eq!(overview.damage, [""; 0]);
    let mut logs = vec![Vec::new(); overview.logs.len()];
    for (log, batches) in overview.logs.iter().zip(&mut logs) {
        for segment in &log.segments {
            let each = |item| {
                let SegmentItem::Batch(batch) = item else { panic!("{item:?}") };
                batches.push(batch);
                ControlFlow::Continue(())
            };
            view.batches(segment, Offset(0), each).expect("readable");
            let end = batches.len() as u64;
            assert_eq!(view.measure(segment).expect("readable").and_then(|segment| segment.end), Some(Offset(end)));
            let found = view.verify(segment, |_| {}).expect("readable").expect("it exists");
            assert_eq!((found.batches, found.damage), (end - segment.base.0, Vec::new()));
        }
    }
    logs
}

#[test]
fn a_view_of_a_killed_store_shows_what_replay_would_restore_and_changes_nothing() {
    let mut sim = Sim::new(large_journal(Config { shards: 2, ..config() }), 4);
    sim.commit(&[0, 1, 2], 6);
    sim.truncate(1, 2);
    sim.wait(sim.logs[2].seal()).expect("a seal");
    sim.commit(&[0, 1, 2], 2);
    // The manifest never learns that the segment of log 3 is live.
    inject(&sim.world, OperationKind::Write, "manifest/", FaultEffect::Delay(1_000), Times::Forever);
    let _unacknowledged = sim.send(3, 900);
    let file = uid(&sim.world, "t3-r0-s0/data.0");
    sim.until("its frame is written", |sim| !journalled(&sim.world, file).is_empty());
    let world = sim.power_cut();
    assert_eq!([0, 1, 2, 3].map(|log| in_segments(&world, log)), [0, 2, 6, 0]);
    let root = export(&world);
    let found: Vec<_> = dump(root.path()).iter().map(|batches| serials(batches)).collect();
    assert_eq!(found, Vec::from_iter(sim.histories.iter().map(|history| history.sent.clone())));
    for (path, _) in world.files() {
        assert!(std::fs::read(root.path().join(&path)).ok() == world.read_file(&path), "{path} changed");
    }
}

#[test]
fn a_view_of_a_live_store_shows_every_acknowledged_record() {
    let root = temp_dir();
    let store = Store::open(small_journal(small(root.path()))).expect("a store");
    let logs = ["t0", "t1"].map(|name| log_of(&store, name));
    for count in 1..=20 {
        for log in &logs {
            append(log, b"journalled record");
        }
        assert_eq!(dump(root.path()).iter().map(Vec::len).collect::<Vec<_>>(), [count; 2]);
        if count == 1 {
            let segment = std::fs::read(root.path().join(SEGMENT)).expect("a segment");
            assert!(!String::from_utf8_lossy(&segment).contains("journalled record"));
        }
    }
}

#[test]
fn a_view_reports_a_damaged_journal() {
    let mut sim = Sim::new(large_journal(config()), 1);
    sim.commit(&[0], 5);
    let (ring, frame) = (ring(&sim.world), frames(&sim.world)[2].0);
    let [corrupt, headless, short] = [(); 3].map(|()| sim.killed());
    corrupt.corrupt(&ring, frame + 500, 1);
    headless.zero(&ring, 0..8192);
    short.truncate_file(&ring, frame);
    for (world, words) in [(corrupt, "corrupt frame"), (headless, "both headers"), (short, "is truncated")] {
        let root = export(&world);
        let damage = View::open(root.path()).and_then(|view| view.read()).expect("a manifest").damage.concat();
        assert!(damage.contains(words) && damage.contains(&ring), "{words}: {damage}");
    }
}

#[test]
fn a_view_misses_nothing_while_a_writer_laps_the_ring() {
    let root = temp_dir();
    let store = Store::open(small_journal(small(root.path()))).expect("a store");
    let (log, view) = (log_of(&store, "t0"), View::open(root.path()).expect("a store"));
    append(&log, b"record");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..300).map(|_| append(&log, b"record").end).max());
        loop {
            let (is_done, acknowledged) = (writer.is_finished(), log.latest());
            let overview = view.read().expect("a manifest");
            let end = view.measure(&overview.logs[0].segments[0]).expect("readable").and_then(|segment| segment.end);
            assert!(end >= Some(acknowledged) && overview.damage.is_empty(), "{end:?} of {acknowledged}: {overview:?}");
            if is_done {
                break;
            }
        }
    });
}
