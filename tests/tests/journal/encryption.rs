//! Topic keys and nonces under crashes, I/O errors and a full disk.

use crate::fixture::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline::encryption::{KeyError, KeyProvider, MasterKey};
use strandline::format::key::{KeyRecord, Trailer};
use strandline::format::segment::SegmentHeader;
use strandline::simulation::{Command, KeyChange};
use strandline::{AppendError, Config};
use strandline_disk::sim::{FaultEffect, SimWorld, Times};
use strandline_disk::{BLOCK, Errno, OperationKind};
use strandline_tests::harness::checker::walk;

const KEYS: &str = "strandline.keys/";

#[derive(Debug)]
struct Masters(&'static [u8]);

impl KeyProvider for Masters {
    fn master_keys(&self) -> Result<Vec<MasterKey>, KeyError> {
        Ok(self.0.iter().map(|byte| MasterKey::new([*byte; 32])).collect())
    }
}

pub(crate) fn with_masters(masters: &'static [u8]) -> Config {
    large_journal(config()).encryption(Arc::new(Masters(masters)))
}

/// Every valid copy of a key.
fn keys(world: &SimWorld) -> Vec<KeyRecord> {
    let files =
        paths(world, "").into_iter().filter(|path| path.contains(KEYS)).filter_map(|path| world.read_file(&path));
    files
        .flat_map(|bytes| Vec::from_iter(bytes.chunks(BLOCK).filter_map(KeyRecord::decode)))
        .map(|(_, record)| record)
        .collect()
}

/// Gives a snapshot its copy of each key.
fn copy_keys(world: &SimWorld) {
    ["snapshots", "snapshots/monday", "snapshots/monday/strandline.keys"]
        .iter()
        .for_each(|path| world.put_directory(path));
    for path in paths(world, KEYS) {
        world.put_file(&format!("snapshots/monday/{path}"), &world.read_file(&path).expect("a key"));
    }
}

#[test]
fn a_key_is_durable_before_its_first_batch() {
    let mut sim = Sim::new(with_masters(&[1]), 0);
    sim.crash_points = Some(Vec::new());
    sim.create();
    sim.commit(&[0], 2);
    sim.check_crash_points().expect("nothing is lost");
    assert_eq!(keys(&sim.power_cut()).len(), 2);
}

#[test]
fn a_rotation_survives_a_crash_at_any_step_and_a_damaged_copy() {
    let mut sim = Sim::new(with_masters(&[1]), 2);
    sim.commit(&[0, 1], 1);
    let world = sim.killed();
    copy_keys(&world);
    paths(&world, KEYS).iter().zip([0, BLOCK as u64]).for_each(|(path, at)| world.corrupt(path, at + 40, 1));
    let (mut steps, new) = (0, MasterKey::new([2; 32]).id());
    for turns in 1.. {
        let config = with_masters(&[2, 1]).check().expect("valid options");
        let mut machine = strandline_tests::harness::Machine::on(world.snapshot(), config, Default::default());
        let is_open = machine.start(Some(turns)).expect("an open");
        let rotated = keys(&machine.world).iter().filter(|record| record.wrapped.master() == new).count();
        steps += usize::from((1..8).contains(&rotated));
        for (_, world) in crashes(&machine.world, turns as u64) {
            let again = Sim::open(world, with_masters(&[2, 1]), sim.histories.clone());
            assert_eq!(Vec::from_iter(keys(&again.power_cut()).iter().map(|record| record.wrapped.master())), [new; 8]);
            Sim::open(again.power_cut(), with_masters(&[2]), sim.histories.clone())
                .check()
                .expect("the new key is enough");
        }
        if is_open {
            break;
        }
    }
    assert!(steps >= 4, "{steps}");
}

#[test]
fn after_a_crash_a_topic_is_readable_or_its_key_is_gone() {
    let mut sim = Sim::new(with_masters(&[1]), 2);
    sim.commit(&[0, 1], 2);
    copy_keys(&sim.world);
    sim.crash_points = Some(Vec::new());
    let (log, first) = (sim.logs[1].clone(), sim.machine.running().queues[0].clone());
    sim.wait(log.delete_with_keys(&first)).expect("a deletion");
    assert_eq!(keys(&sim.power_cut()).len(), 4);
    let mut outcomes = BTreeMap::new();
    for (seed, (point, _)) in (0..).zip(sim.crash_points.take().expect("crash points")) {
        for (_, world) in crashes(&point, seed) {
            let mut crashed = Sim::open(world, with_masters(&[1]), sim.histories[..1].to_vec());
            let state = crashed.machine.running().tiers().state();
            let is_there = crashed.wait(state).expect("the state").1.logs.len() == 2;
            assert_eq!(keys(&crashed.power_cut()).len(), if is_there { 8 } else { 4 }, "crash point {seed}");
            Sim::open(crashed.killed(), with_masters(&[1]), sim.histories[..1 + usize::from(is_there)].to_vec())
                .check()
                .expect("readable");
            *outcomes.entry(is_there).or_insert(0) += 1;
        }
    }
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn a_cancelled_deletion_on_a_full_disk_still_destroys_the_key() {
    let mut sim = Sim::new(with_masters(&[1]), 1);
    sim.commit(&[0], 1);
    inject(&sim.world, OperationKind::DurableWrite, KEYS, FaultEffect::Errno(Errno::NOSPC), Times::Forever);
    let (log, first) = (sim.logs[0].clone(), sim.machine.running().queues[0].clone());
    let mut deletion = Box::pin(log.delete_with_keys(&first));
    let before = sim.world.read_file("manifest/a");
    sim.until("the log is deleted", |sim| sim.world.read_file("manifest/a") != before || poll(&mut deletion).is_some());
    drop(deletion);
    sim.advance_secs(1);
    assert!(keys(&sim.power_cut()).is_empty() && sim.world.faults_fired() > 0);
}

#[test]
fn a_key_outlives_a_manifest_that_merely_lacks_its_topic() {
    let mut sim = Sim::new(with_masters(&[1]), 1);
    let old = sim.killed();
    sim.create();
    paths(&sim.world, KEYS)
        .iter()
        .filter(|path| old.read_file(path).is_none())
        .for_each(|path| old.put_file(path, &sim.world.read_file(path).expect("a key")));
    assert_eq!(keys(&Sim::open(old, with_masters(&[1]), Vec::new()).power_cut()).len(), 4);
}

#[test]
fn appends_wait_for_a_key_that_cannot_be_stored_and_never_fall_back_to_plaintext() {
    for (kind, errno) in [
        (OperationKind::DurableWrite, Errno::NOSPC),
        (OperationKind::Rename, Errno::IO),
        (OperationKind::Open, Errno::MFILE),
    ] {
        let mut sim = Sim::new(with_masters(&[1]), 0);
        inject(&sim.world, kind, KEYS, FaultEffect::Errno(errno), Times::Forever);
        sim.create();
        assert!(matches!(sim.append(0, 100), Err(AppendError::Key { .. })), "{kind:?}");
        sim.world.clear_faults();
        sim.until("the key is stored", |sim| sim.append(0, 100).is_ok());
        assert_eq!(paths(&sim.world, KEYS).len(), 1);
        sim.assert_durable();
    }
}

#[test]
fn a_failed_rewrap_is_reported_and_can_be_repeated() {
    let mut sim = Sim::new(with_masters(&[1]), 1);
    sim.commit(&[0], 1);
    let world = sim.killed();
    inject(&world, OperationKind::DurableWrite, KEYS, FaultEffect::Errno(Errno::NOSPC), Times::Once);
    let mut sim = Sim::open(world, with_masters(&[2, 1]), sim.histories.clone());
    assert!(sim.machine.running().report.warnings.iter().any(|warning| warning.contains("incomplete")));
    let (reply, rewrapped) = strandline::pending::pair();
    sim.machine.running().queues[0].push(Command::Keys { change: KeyChange::Rewrap, reply, admitted: None });
    assert_eq!(sim.wait(rewrapped), Ok(1));
    Sim::open(sim.power_cut(), with_masters(&[2]), sim.histories.clone()).check().expect("the new key is enough");
}

#[test]
fn no_nonce_repeats_across_truncations_crashes_and_copies_of_a_store() {
    let (mut seen, mut sim) = (BTreeMap::new(), Sim::new(with_masters(&[1]), 1));
    let mut append_and_collect = |sim: &mut Sim| {
        sim.commit(&[0], 5);
        sim.write_back(0);
        let bytes = sim
            .world
            .read_file(
                &paths(&sim.world, "t0-")
                    .into_iter()
                    .rfind(|path| {
                        sim.world.read_file(path).is_some_and(|bytes| bytes.get(BLOCK..BLOCK + 4) == Some(b"SLB1"))
                    })
                    .expect("a segment"),
            )
            .expect("a file");
        for (at, header) in walk(&bytes, SegmentHeader::decode(&bytes[..BLOCK]).expect("a header").uid)
            .into_iter()
            .filter(|(_, header)| !header.is_mark())
        {
            let payload = &bytes[at.0 as usize + 128..][..header.payload_bytes as usize];
            let (sealed, trailer) = Trailer::split(payload).expect("it is encrypted");
            assert!(*seen.entry(trailer).or_insert(sealed.to_vec()) == sealed, "{trailer:?} is used twice");
        }
    };
    append_and_collect(&mut sim);
    sim.truncate(0, 2);
    append_and_collect(&mut sim);
    // Copies of one image agree in offsets, incarnation, uids and the simulator's random numbers.
    for (bytes, world) in [sim.killed(), sim.killed(), sim.power_cut(), sim.power_cut()].into_iter().enumerate() {
        let mut copy = sim.reopen(world);
        copy.append(0, 10 + bytes).expect("an append");
        append_and_collect(&mut copy);
    }
    assert_eq!(seen.len(), 10 + 4 * 6);
}

#[test]
fn a_rotation_replaces_a_hard_linked_key_file_and_survives_a_crash_at_any_step() {
    use strandline_disk::{Disk, Name, sim::drive, transfer};
    let mut sim = Sim::new(with_masters(&[1]), 1);
    sim.commit(&[0], 1);
    let world = sim.killed();
    let path = paths(&world, KEYS).remove(0);
    let [directory, file, link] =
        ["strandline.keys", &path[KEYS.len()..], "backup"].map(|name| Name::new(name).expect("a name"));
    let disk = world.open();
    let linking = async {
        let keys = transfer::open_directory(&disk, &disk.root(), &directory).await?;
        transfer::link(&disk, (&keys, &file), (&disk.root(), &link)).await?;
        transfer::sync_directory(&disk, &disk.root()).await
    };
    drive(&disk, linking).expect("a link");
    drop(disk);
    world.kill();
    let old = world.read_file(&path);
    inject(&world, OperationKind::DurableWrite, KEYS, FaultEffect::Errno(Errno::NOSPC), Times::Once);
    let mut sim = Sim::open(world, with_masters(&[2, 1]), sim.histories.clone());
    sim.crash_points = Some(Vec::new());
    let (reply, rewrapped) = strandline::pending::pair();
    sim.machine.running().queues[0].push(Command::Keys { change: KeyChange::Rewrap, reply, admitted: None });
    assert_eq!(sim.wait(rewrapped), Ok(1));
    sim.check_crash_points().expect("a key at every step");
    assert!(sim.world.read_file("backup") == old);
    Sim::open(sim.power_cut(), with_masters(&[2]), sim.histories.clone()).check().expect("the new key is enough");
}

#[test]
fn a_read_overtaken_by_its_topics_deletion_reports_it() {
    let mut sim = Sim::new(with_masters(&[1]), 1);
    sim.commit(&[0], 2);
    let log = sim.logs[0].clone();
    let read = log.read(strandline::Offset(0), 1 << 10);
    sim.advance_secs(0); // The batches are read, and decrypted only when the result is taken.
    let first = sim.machine.running().queues[0].clone();
    sim.wait(log.delete_with_keys(&first)).expect("a deletion");
    let result = sim.wait(read);
    assert!(matches!(result, Err(strandline::ReadError::Deleted { .. })), "{result:?}");
}
