//! Blocks that return EIO until they are rewritten. Data around them stays readable, they are never treated as empty,
//! and nothing is lost once they are readable again.

use super::corruption::{batches, check_resumes, read_each, reopen, store};
use strandline::format::batch::HEADER_BYTES;
use strandline::{Offset, ReadError};
use strandline_disk::{BLOCK, Position};
use strandline_tests::harness::{Machine, Step};

/// For each block of this file, a copy of the store in which that block is unreadable.
fn each_block(whole: &Machine, path: &str) -> impl Iterator<Item = (u64, Machine)> {
    let blocks = whole.world.read_file(path).expect("the file").len().div_ceil(BLOCK) as u64;
    (0..blocks).map(move |block| {
        let machine = Machine::on(whole.world.snapshot(), whole.config.clone(), whole.model.clone());
        machine.world.drop_caches();
        machine.world.spoil(path, block * BLOCK as u64);
        (block, machine)
    })
}

/// The first offsets of the batches that overlap a block.
fn offsets_in_block(whole: &Machine, path: &str, block: u64) -> Vec<Offset> {
    let (from, to) = (block * BLOCK as u64, (block + 1) * BLOCK as u64);
    let all = batches(whole, path).into_iter();
    let end = |at: Position, payload: u32| at.0 + HEADER_BYTES as u64 + u64::from(payload);
    all.filter(|(at, header)| at.0 < to && end(*at, header.payload_bytes) > from)
        .map(|(_, header)| header.first)
        .collect()
}

#[test]
fn an_unreadable_block_of_a_sealed_segment_hides_only_its_own_batches() {
    for bytes in [300, 5_500] {
        let (whole, path) = (store(1, bytes), "t0-r0-s0/data.0");
        for (block, mut machine) in each_block(&whole, path) {
            let hidden = offsets_in_block(&whole, path, block);
            reopen(&mut machine);
            let reported = read_each(&mut machine, 0, |held| hidden.contains(&held.first), 9_000);
            assert_eq!(reported.is_empty(), hidden.is_empty(), "batches of {bytes} bytes, block {block}");
            check_resumes(&mut machine);
        }
    }
}

/// If an unreadable block is known to be in the middle of the active segment, the log continues in a new segment.
/// If it may have held the log's end, appends are rejected, and nothing is lost.
#[test]
fn a_log_whose_end_is_unreadable_rejects_appends_until_it_is_readable() {
    let whole = store(3, 3_000);
    let path = whole.world.files().into_iter().map(|(path, _)| path).filter(|path| path.starts_with("t0-")).max();
    let path = path.expect("an active segment");
    let (mut goes, mut waits) = (0, 0);
    for (block, mut machine) in each_block(&whole, &path) {
        let hidden = offsets_in_block(&whole, &path, block);
        machine.tolerant = true;
        assert!(machine.start(None).expect("the store opens"), "block {block}");
        machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond]).expect("both logs open");
        let end = machine.model.logs[0].end();
        machine.run(&[Step::Append { log: 0, batches: 1, records: 1, bytes: 50 }, Step::Respond]).expect("a response");
        if machine.model.logs[0].end() > end {
            goes += 1;
            for held in machine.model.logs[0].held.clone() {
                match machine.read(0, held.first, 1).expect("a response") {
                    Ok(read) => assert_eq!(read.batches[0].payload(), &*held.sent.payload, "block {block}"),
                    Err(ReadError::Corrupt { .. }) => assert!(hidden.contains(&held.first), "block {block}: {held:?}"),
                    Err(error) => panic!("block {block}: {error}"),
                }
            }
            continue;
        }
        waits += 1;
        machine.kill().expect("a dead process");
        machine.world.unspoil(&path);
        machine.tolerant = false;
        machine.open().expect("all that was acknowledged is there again");
        machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond]).expect("both logs open");
        check_resumes(&mut machine);
    }
    assert!(goes > 0 && waits > 0, "{goes} went on, {waits} waited");
}

/// Every other file either has two copies, or makes the open fail without changing anything.
#[test]
fn any_other_unreadable_block_is_harmless_or_fails_the_open_until_it_is_readable() {
    let whole = store(2, 3_000);
    let others = || whole.world.files().into_iter().map(|(path, _)| path).filter(|path| !path.starts_with('t'));
    let mut refused = Vec::new();
    for path in others() {
        for (block, mut machine) in each_block(&whole, &path) {
            machine.tolerant = true;
            if !machine.start(None).expect("a response") {
                refused.push(format!("{path}, block {block}"));
                machine.world.unspoil(&path);
                assert!(
                    machine.start(None).expect("a response"),
                    "{path}, block {block}: it opens when it can be read"
                );
            }
            machine.tolerant = false;
            machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond]).expect("both logs open");
            assert_eq!(read_each(&mut machine, 0, |_| false, 9_000), [], "{path}, block {block}");
            check_resumes(&mut machine);
        }
    }
    println!("{refused:#?}");
    assert!(
        refused.iter().all(|place| place.starts_with("strandline.")),
        "only files with a single copy may fail the open: {refused:#?}"
    );
}
