//! Damage to a journal or to a segment's tail is repaired or reported, never ignored.

use crate::fixture::*;
use strandline::format::journal::FRAME_HEADER_BYTES;
use strandline::{AppendError, Offset, ReadError};
use strandline_disk::sim::{FaultEffect, Times};
use strandline_disk::{BLOCK, OperationKind};

/// Five frames for three logs. Returns the position of the third frame, which has no batch of log 2.
fn five_frames() -> (Sim, u64) {
    let mut sim = Sim::new(large_journal(config()), 3);
    sim.commit(&[0, 1, 2], 2);
    sim.commit(&[0, 1], 1);
    sim.commit(&[0, 2], 2);
    sim.advance_secs(0);
    let frames = frames(&sim.world);
    assert_eq!((frames.len(), in_segments(&sim.world, 0)), (5, 0));
    (sim, frames[2].0)
}

#[test]
fn a_corrupt_frame_is_reported_with_its_logs_and_the_rest_is_recovered() {
    let (sim, frame) = five_frames();
    // A flipped byte in a batch or in the frame's header, or an unreadable block.
    for (flipped, affected) in [(Some(FRAME_HEADER_BYTES as u64 + 500), 0..1), (Some(5), 0..2), (None, 0..2)] {
        let (world, ring) = (sim.killed(), ring(&sim.world));
        flipped.map_or_else(|| world.spoil(&ring, frame), |at| world.corrupt(&ring, frame + at, 1));
        let mut next = sim.reopen(world);
        let damage = next.damage();
        assert!(damage.contains("corrupt frame"), "{damage}");
        for log in 0..3 {
            assert_eq!(damage.contains(&format!("t{log}-r0")), affected.contains(&log), "{damage}");
            assert_eq!(next.logs[log].latest(), sim.logs[log].latest(), "no offset is assigned twice");
            for (offset, serial) in sim.histories[log].sent.iter().enumerate() {
                let read = next.wait(next.logs[log].read(Offset(offset as u64), 1)).map(|read| serials(&read.batches));
                match offset == 2 && affected.contains(&log) {
                    true => assert!(matches!(read, Err(ReadError::Corrupt { .. })), "{read:?}"),
                    false => assert_eq!(read, Ok(vec![*serial])),
                }
            }
        }
        next.commit(&[0, 1, 2], 1);
    }
}

#[test]
fn a_long_run_of_lost_frames_is_not_mistaken_for_the_end() {
    let mut sim = Sim::new(large_journal(config()).journal_bytes(1 << 20), 8);
    (0..80).for_each(|frame| sim.commit(&[frame % 8], 1));
    sim.advance_secs(0);
    let (world, frames) = (sim.killed(), frames(&sim.world));
    world.zero(&ring(&world), frames[8].0..frames[76].0);
    let damage = sim.reopen(world).damage();
    assert!(damage.contains("corrupt frame") && damage.contains("t7-r0"), "{damage}");
}

#[test]
fn an_invalid_last_frame_counts_as_torn_only_until_the_store_has_been_idle() {
    let (mut sim, _) = five_frames();
    let last = frames(&sim.world)[4].0;
    for (idle_seconds, end) in [(0, 4), (1, 5)] {
        sim.advance_secs(idle_seconds);
        let world = sim.killed();
        world.zero(&ring(&world), last + 512..last + 1024);
        let mut next = sim.reopen(world);
        assert_eq!((next.logs[0].latest().0, next.damage().is_empty()), (end, idle_seconds == 0));
    }
}

#[test]
fn one_bad_header_or_a_bad_block_past_the_end_is_harmless() {
    let (sim, _) = five_frames();
    let ring = ring(&sim.world);
    for at in [0, BLOCK as u64, frames(&sim.world)[4].0 + 2 * BLOCK as u64] {
        let (corrupt, unreadable) = (sim.killed(), sim.killed());
        corrupt.corrupt(&ring, at + 40, 1);
        unreadable.spoil(&ring, at);
        assert_eq!([corrupt, unreadable].map(|world| sim.reopen(world).check()), [Ok(()), Ok(())], "at {at}");
    }
}

#[test]
fn a_journal_without_headers_or_cut_short_is_reported() {
    let (sim, frame) = five_frames();
    let (headless, short, ring) = (sim.killed(), sim.killed(), ring(&sim.world));
    headless.zero(&ring, 0..2 * BLOCK as u64);
    short.truncate_file(&ring, frame);
    for (world, words) in [(headless, "both headers"), (short, "is truncated")] {
        assert!(sim.refusal(world.snapshot()).contains(words));
        let damage = sim.reopen_with_loss(world).damage();
        assert!(damage.contains(words) && damage.contains(&ring), "{damage}");
    }
}

#[test]
fn logs_reject_appends_while_their_journal_is_unreadable() {
    let (sim, _) = five_frames();
    let ring = ring(&sim.world);
    for blocks in [vec![0], vec![0, BLOCK as u64], vec![frames(&sim.world)[4].0]] {
        let world = sim.killed();
        world.corrupt(&ring, BLOCK as u64, 1);
        blocks.iter().for_each(|at| world.spoil(&ring, *at));
        let mut failed = sim.reopen(world);
        assert!(failed.damage().contains(&ring));
        assert!(matches!(failed.append(0, 100), Err(AppendError::Latched { .. })), "{blocks:?}");
        failed.world.unspoil(&ring);
        failed.reopen(failed.killed()).check().expect("nothing is lost");
    }
}

#[test]
fn a_missing_segment_is_damage_even_before_the_manifest_lists_it_as_live() {
    let mut sim = Sim::write_through(large_journal(config()), 1);
    inject(&sim.world, OperationKind::Write, "manifest/", FaultEffect::Delay(1_000), Times::Forever);
    sim.commit(&[0], 1);
    sim.reopen(sim.power_cut()).check().expect("the segment is adopted");
    let damage = sim.reopen(without(sim.power_cut(), SEGMENT)).damage();
    assert!(damage.contains("cannot restore") && damage.contains(SEGMENT), "{damage}");
}

/// Kills the store after an idle second, and zeroes the segment of log 0 from its sixth record on.
fn reopen_with_zeroed_tail(mut sim: Sim) -> Sim {
    for _ in 0..4 {
        sim.world.let_pass(250);
        sim.advance_secs(0);
    }
    let from = sim.read(0, Offset(5), 1).expect("a read")[0].position().0;
    let world = sim.killed();
    world.zero(SEGMENT, from..world.read_file(SEGMENT).expect("a segment").len() as u64);
    let mut control = sim.reopen_with_loss(without(world.snapshot(), RING));
    assert!(control.logs[0].latest() <= Offset(5) && !control.damage().contains("t0-r0"), "only the journal knows");
    sim.reopen(world)
}

#[test]
fn a_zeroed_tail_is_restored_while_the_journal_has_its_batches() {
    for written_back in [0, 10] {
        let mut sim = Sim::new(large_journal(config()), 1);
        sim.commit(&[0], written_back);
        sim.write_back(0);
        sim.commit(&[0], 10 - written_back);
        assert_eq!(in_segments(&sim.world, 0), written_back);
        reopen_with_zeroed_tail(sim).check().expect("all is restored");
    }
}

#[test]
fn a_zeroed_tail_is_reported_once_the_journal_lacks_its_batches() {
    for (bytes, laps, restarts) in [(900, 1, 0), (900, 2, 0), (900, 0, 1), (BYPASS_BYTES, 0, 0), (BYPASS_BYTES, 2, 0)] {
        let mut sim = Sim::new(small_journal(config()), 2);
        (0..10).for_each(|_| sim.append(0, bytes).expect("an append"));
        for _ in 0..laps {
            sim.advance_secs(1);
            sim.wrap_journal(1);
        }
        for _ in 0..restarts {
            sim = sim.reopen(sim.killed());
        }
        assert_eq!(journalled(&sim.world, uid(&sim.world, SEGMENT)), [0; 0]);
        let mut next = reopen_with_zeroed_tail(sim);
        assert!(next.damage().contains("offsets 5 to 10"), "{bytes}, {laps}, {restarts}: {}", next.damage());
        assert_eq!(next.logs[0].latest(), Offset(10));
        assert!(matches!(next.read(0, Offset(5), 1), Err(ReadError::Corrupt { .. })));
        next.check_log(1).expect("the other log is whole");
    }
}

#[test]
fn durable_ends_outlast_checkpoints_of_an_idle_store() {
    let mut sim = Sim::new(small_journal(config()), 3);
    (0..10).for_each(|_| sim.append(0, BYPASS_BYTES).expect("an append"));
    sim.advance_secs(1);
    sim.commit(&[1], 2);
    sim.commit(&[2], 2);
    for log in [1, 2] {
        sim.wait(sim.logs[log].seal()).expect("a seal");
        sim.advance_secs(1);
    }
    assert!(header(&sim.world).tail > 0);
    let damage = reopen_with_zeroed_tail(sim).damage();
    assert!(damage.contains("offsets 5 to 10"), "{damage}");
}
