//! Power cuts of a leader and its replica during atomic writes. After each, one of them is promoted and the other rejoins.

use super::atomic::{load_cut, open, write_all};
use super::cuts::recording_drives;
use super::host::Drive;
use super::transfers::{Acknowledged, Transfers};
use super::{Options, Outcome, Violation, wait_for, with_context};
use crate::cut::Cutter;
use crate::server::lock;
use std::time::Duration;
use strandline_embed::Strandline;
use strandline_testkit::Random;

/// The number of writes per writer.
const WRITES: u64 = 60;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `work` on the leader's and the replica's partitions while they replicate. Node 0 has one drive, and node 1 two.
fn with_pair<T>(
    drives: &[Drive],
    leader: usize,
    epoch: u64,
    work: impl FnOnce(&Transfers, &Transfers) -> Outcome<T>,
) -> Outcome<T> {
    let replica = 1 - leader;
    let nodes = [open(&[&drives[0]])?, open(&[&drives[1], &drives[2]])?];
    let led = Transfers::open(&nodes[leader])?;
    let copied = Transfers::open(&nodes[replica])?;
    let partitions = led.partitions();
    let in_sync = [replica as u64];
    nodes[leader].become_leader_of(&Vec::from_iter(partitions.iter().map(|log| (log, epoch, &in_sync[..]))))?;
    for log in copied.partitions() {
        log.become_replica(epoch, leader as u64)?;
    }
    std::thread::scope(|scope| {
        let nodes = &nodes;
        let lanes = [0, 1].map(|lane| scope.spawn(move || fetch(nodes, leader, lane)));
        let result = work(&led, &copied);
        for node in nodes {
            node.clone().close()?;
        }
        for lane in lanes {
            if let Some(error) = lane.join().expect("no panic").err().filter(|error| !error.is_closed()) {
                return Err(error.into());
            }
        }
        result
    })
}

/// Ends with a close or a conflict.
fn fetch(nodes: &[Strandline; 2], leader: usize, lane: usize) -> strandline_embed::Result<()> {
    let replica = &nodes[1 - leader];
    loop {
        let request = replica.pipelined_fetch_request(1 - leader as u64, leader as u64, lane)?;
        // Small responses split the writes.
        let response = nodes[leader].serve_fetch(&request, 1 << 10, Duration::from_millis(100))?;
        if let Some((_, conflict)) = replica.apply_fetch(response)?.into_iter().find(|(_, error)| error.is_conflict()) {
            return Err(conflict);
        }
    }
}

fn check(led: &Transfers, copied: &Transfers, acknowledged: &Acknowledged) -> Outcome<Acknowledged> {
    for (log, copy) in led.partitions().iter().zip(copied.partitions()) {
        log.append_replicated(log.batch(), TIMEOUT)?;
        wait_for("the replica's watermark", TIMEOUT, || copy.offsets() == log.offsets())?;
    }
    let check = |node: &Transfers| node.check(acknowledged).map_err(|error| Violation(error.to_string()));
    let stored = check(led)?;
    if check(copied)? != stored {
        return Err("the replica has other writes than its leader".into());
    }
    Ok(stored)
}

pub(crate) fn run(options: &Options) -> Outcome {
    let mut drives = recording_drives(options)?;
    let snapshots = with_pair(&drives, 0, 1, |led, _| {
        led.add_input()?;
        write_all(&drives, led, WRITES)
    })?;
    let records = Vec::from_iter(drives.iter().filter_map(|drive| lock(&drive.disk).end()));
    let mut cutters = Vec::from_iter(records.iter().map(|record| Cutter::new(&record.base, &record.events, false)));
    let mut random = Random::new(options.seed);
    let mut completed = 0;
    for cut in 0..options.cuts {
        let acknowledged = load_cut(options, &mut drives, &mut cutters, &snapshots, cut, &mut random)?;
        let (leader, epoch) = random.pick(&[(1, 2), (1, 2), (1, 2), (0, 2), (0, 1)]);
        let stored = with_pair(&drives, leader, epoch, |led, copied| check(led, copied, &acknowledged));
        let stored = stored.map_err(|error| {
            with_context(error, &format!("cut {cut}, node {leader} in epoch {epoch}, after {acknowledged:?}"))
        })?;
        completed += usize::from(stored != acknowledged);
    }
    println!("{} power cuts of {} moments: {completed} kept a write in flight", options.cuts, snapshots.len());
    Ok(())
}
