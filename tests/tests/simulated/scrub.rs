//! Scrubbing rereads a segment in the background. It reports exactly the real damage with positions, and never writes.

use super::cases::{response_of, send};
use super::clock::{crash_everywhere, fail_everywhere, snapshots};
use strandline::config::Config;
use strandline::id::{RangeNumber, SegmentId, Seq, Topic};
use strandline::pending::{Pending, pair};
use strandline::simulation::{
    Command, IoSize, Operation, OperationResult, ScrubRequest, ScrubResponse, ScrubResult, SegmentSource, Target,
    batch_limit, scan,
};
use strandline::{Damage, LogId, OperationError, ScrubAt, ScrubCursor};
use strandline_disk::sim::{Loss, drive};
use strandline_disk::{BLOCK, DiskError, Position};
use strandline_tests::harness::checker::walk;
use strandline_tests::harness::files::Disk;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::{At, LogOp, Machine, Step};

const APPEND: Step = Step::Append { log: 0, batches: 3, records: 2, bytes: 3_000 };
const SEAL: Step = Step::Operation { log: 0, op: LogOp::Seal };

/// A log with two sealed segments and an active one.
fn sealed(seed: u64, config: Config) -> Machine {
    let mut machine = Machine::new(seed, config);
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("a log");
    for _ in 0..2 {
        machine.run(&[APPEND, Step::Respond, SEAL, Step::Respond, Step::Idle]).expect("a segment");
    }
    machine.run(&[APPEND, Step::Respond, Step::Idle]).expect("an active segment");
    machine
}

fn target(machine: &mut Machine, seq: u32) -> OperationResult<Target> {
    let (reply, pending) = pair();
    let seq = Seq::new(seq).expect("small");
    assert!(machine.running().try_submit(0, Operation::Target { seq, reply }), "the queue is full");
    response_of(machine, pending)
}

fn begin(machine: &mut Machine, target: Target) -> Pending<ScrubResponse> {
    let (reply, pending) = pair();
    machine.running().scrubs().put([ScrubRequest { target, reply }]);
    pending
}

fn scrub(machine: &mut Machine, seq: u32) -> ScrubResponse {
    let target = target(machine, seq).expect("it is sealed");
    let pending = begin(machine, target);
    response_of(machine, pending)
}

/// A segment's path, and the position and length of each of its batches.
fn batch_positions(machine: &Machine, seq: usize) -> (String, Vec<(Position, u64)>) {
    let disk = Disk::inspect(&machine.world, &machine.config).expect("a manifest");
    let segment = &disk.segments()[seq];
    let found = walk(disk.bytes(&segment.path).expect("its file"), segment.record.uid);
    let content =
        |(at, header): &(Position, strandline::format::batch::BatchHeader)| (*at, header.total_length() as u64);
    (segment.path.clone(), found.iter().filter(|(_, header)| !header.is_mark()).map(content).collect())
}

#[test]
fn an_intact_segment_is_read_to_its_end_and_nothing_is_written() {
    let mut machine = sealed(1, small());
    let (_, batches) = batch_positions(&machine, 0);
    machine.world.keep_trace(true);
    let found = scrub(&mut machine, 0).expect("read");
    let trace = machine.world.trace();
    let starts: Vec<_> = trace.iter().filter(|line| line.starts_with("start")).collect();
    assert!(!starts.is_empty(), "{trace:#?}");
    let reads = |line: &str| ["Read", "Open", "Sleep"].iter().any(|kind| line.contains(kind));
    assert!(starts.iter().all(|line| reads(line)), "{starts:#?}");
    assert_eq!((found.batches, found.damage, found.index), (batches.len() as u64, vec![], None));
    assert!(found.bytes > 3 * 3_000, "{} bytes", found.bytes);
    assert!(matches!(target(&mut machine, 9), Err(OperationError::NoSuchSegment { .. })));
}

#[test]
fn an_active_segment_is_scrubbed_whether_it_is_open_or_idle() {
    for pause in [Step::Idle, Step::Reopen] {
        let mut machine = sealed(1, small());
        machine
            .run(&[APPEND, Step::Respond, Step::Operation { log: 0, op: LogOp::Verify }, Step::Respond])
            .expect("written back");
        machine.run(&[pause, Step::OpenLog(0), Step::Respond]).expect("a log");
        let (path, batches) = batch_positions(&machine, 2);
        let found = scrub(&mut machine, 2).expect("read");
        assert_eq!((found.batches, found.damage, found.index), (6, vec![], None), "{pause:?}");
        machine.world.corrupt(&path, batches[1].0.0 + 500, 1);
        let found = scrub(&mut machine, 2).expect("read");
        assert_eq!(Vec::from_iter(found.damage.iter().map(|damage| damage.position)), [batches[1].0], "{pause:?}");
    }
}

/// Flips bits throughout a file. Each must be reported with its position, unless it is in unused space.
#[test]
fn a_flipped_bit_is_reported_with_its_position_and_the_file_is_unchanged() {
    let whole = sealed(2, small());
    let (path, batches) = batch_positions(&whole, 0);
    let size = whole.world.read_file(&path).expect("it is there").len() as u64;
    let (mut in_header, mut in_batches, mut in_index) = (0, 0, 0);
    for byte in (0..size).step_by(61) {
        let world = whole.world.snapshot();
        world.corrupt(&path, byte, 4);
        let mut machine = Machine::on(world, whole.config.clone(), whole.model.clone());
        machine.tolerant = true;
        machine.world.power_failure(Loss::KeepAll);
        machine.start(None).expect("it opens");
        machine.run(&[Step::OpenLog(0), Step::Respond]).expect("a log");
        let before = machine.world.read_file(&path);
        let ScrubResult { damage, index, .. } = scrub(&mut machine, 0).expect("read");
        assert_eq!(machine.world.read_file(&path), before, "byte {byte}");
        let hit = batches.iter().find(|(at, length)| (at.0..at.0 + length).contains(&byte));
        match (hit, &damage[..]) {
            (Some((at, _)), [damage]) => {
                assert_eq!((damage.position, index), (*at, None), "byte {byte}");
                assert!(damage.from < damage.to, "{damage:?}");
                in_batches += 1;
            }
            (None, [damage]) if byte < BLOCK as u64 => {
                assert_eq!((damage.position, index), (Position(0), None), "byte {byte}");
                in_header += 1;
            }
            // After the batches come the index, the footer, and unused space.
            (None, []) if byte >= BLOCK as u64 => in_index += usize::from(index.is_some()),
            // No checksum covers a batch's padding, or the bytes after a header's fields.
            (_, []) => assert_eq!(index, None, "byte {byte}"),
            other => panic!("byte {byte}: {other:?}"),
        }
    }
    assert!(in_header > 0 && in_batches > 100 && in_index > 0, "{in_header} {in_batches} {in_index}");
}

/// A segment that is removed, truncated or recycled during a scrub may look damaged, so the caller must recheck it.
#[test]
fn a_segment_removed_or_truncated_during_a_scrub_is_never_taken_for_damaged() {
    let mut changed = 0;
    for op in [LogOp::Trim(At::Back(1)), LogOp::Truncate(At::PerMille(200)), LogOp::Seal] {
        for turns in 0..40 {
            let mut machine = sealed(3, small());
            let before = target(&mut machine, 0).expect("it is sealed");
            let mut pending = begin(&mut machine, before.clone());
            for _ in 0..turns {
                machine.turn().expect("a turn");
            }
            let early = pending.try_take();
            machine.run(&[Step::Operation { log: 0, op }, Step::Respond]).expect("done");
            // New segments reuse the released files.
            for _ in 0..3 {
                machine.run(&[APPEND, Step::Respond, SEAL, Step::Respond]).expect("a segment");
            }
            let found = early.unwrap_or_else(|| response_of(&mut machine, pending));
            let now = target(&mut machine, 0);
            let is_same = now.as_ref() == Ok(&before);
            changed += usize::from(!is_same);
            if is_same {
                let found = found.expect("read");
                assert_eq!((found.damage, found.index), (vec![], None), "{op:?} after {turns} turns");
            } else {
                let gone = matches!(now, Ok(_) | Err(OperationError::NoSuchSegment { .. }));
                assert!(gone, "{op:?} after {turns} turns: {now:?}");
            }
        }
    }
    assert!(changed > 40, "{changed} were changed");
}

#[test]
fn any_operation_may_fail_during_a_scrub_and_the_log_continues() {
    fail_everywhere(
        |seed| sealed(seed, small()),
        |machine, k| {
            let target = target(machine, 0).expect("it is sealed");
            let pending = begin(machine, target);
            let reply = response_of(machine, pending);
            // An unreadable part of the disk counts as damage for as long as it is unreadable.
            let unread = |damage: &Damage| damage.reason.contains("cannot be read");
            assert!(reply.iter().flat_map(|found| &found.damage).all(unread), "operation {k:?}: {reply:?}");
            machine.world.clear_faults();
            machine.run(&[APPEND, Step::Respond]).expect("appends go on");
            assert!(scrub(machine, 0).expect("read").damage.is_empty(), "operation {k:?}");
        },
    );
}

/// Scrubs run one at a time, so later requests wait.
#[test]
fn concurrent_scrub_requests_run_one_after_the_other() {
    let mut machine = sealed(5, small());
    let targets = [0, 1, 0].map(|seq| target(&mut machine, seq).expect("it is sealed"));
    let pending = targets.map(|target| begin(&mut machine, target));
    for pending in pending {
        let found = response_of(&mut machine, pending).expect("read");
        assert_eq!((found.damage, found.index), (vec![], None));
    }
}

/// A shrunk segment has space only for its actual index, so its batches extend into the area that a full segment of
/// that size would reserve for the largest index.
#[test]
fn a_shrunk_segment_is_scrubbed_up_to_its_own_index() {
    let config = Config {
        segment_bytes: 4 << 20,
        batch_bytes_max: 64 << 10,
        commit_bytes_max: 128 << 10,
        arena_bytes: 8 << 20,
        ..small()
    };
    let mut machine = Machine::new(6, config);
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("a log");
    let append = Step::Append { log: 0, batches: 5, records: 1, bytes: 33_000 };
    for _ in 0..8 {
        machine.run(&[append, Step::Respond]).expect("appends");
    }
    machine.run(&[SEAL, Step::Respond, Step::Idle, APPEND, Step::Respond, Step::Idle]).expect("a seal");
    let (path, batches) = batch_positions(&machine, 0);
    let size = machine.world.read_file(&path).expect("it is there").len() as u64;
    let data_end = batches.last().map_or(0, |(at, length)| at.0 + length);
    assert!(
        size < 2 << 20 && data_end > batch_limit(size).0,
        "{size} bytes, data to {data_end}: the test proves nothing"
    );
    let found = scrub(&mut machine, 0).expect("read");
    assert_eq!((found.batches, found.damage, found.index), (batches.len() as u64, vec![], None));
    // With only the footer damaged, all data is readable and the footer can be rebuilt.
    machine.close().expect("a clean close");
    machine.world.corrupt(&path, size - 100, 1);
    machine.world.corrupt(&path, size - BLOCK as u64, 1);
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("a log");
    let found = scrub(&mut machine, 0).expect("read");
    assert!(found.damage.is_empty() && found.index.is_some(), "{found:?}");
    for held in machine.model.logs[0].held.clone() {
        let read = machine.read(0, held.first, 1).expect("a response").expect("it is intact");
        assert_eq!(read.batches[0].first(), held.first);
    }
    let (reply, pending) = pair();
    assert!(
        machine.running().try_submit(0, Operation::RebuildIndex { seq: Seq::default(), reply }),
        "the queue is full"
    );
    response_of(&mut machine, pending).expect("built again");
    let (reply, pending) = pair();
    assert!(machine.running().try_submit(0, Operation::Verify { seq: None, reply }), "the queue is full");
    assert_eq!(response_of(&mut machine, pending).expect("verified").corruption, []);
    assert_eq!(scrub(&mut machine, 0).expect("read").index, None);
}

/// A log whose first segment has some 60 batches of different sizes in 1.3 MB.
fn long() -> Machine {
    long_with(small().scrub_bytes_per_second)
}

/// The same in a store that scrubs at this rate.
fn long_with(scrub_bytes_per_second: u64) -> Machine {
    let small = Config { scrub_bytes_per_second, ..small() };
    let limits = Config { batch_bytes_max: 64 << 10, commit_bytes_max: 128 << 10, arena_bytes: 8 << 20, ..small };
    let mut machine = Machine::new(7, Config { segment_bytes: 4 << 20, ..limits });
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("a log");
    for bytes in (0..20).map(|number| 500 + number * 1_900) {
        machine.run(&[Step::Append { log: 0, batches: 3, records: 1, bytes }, Step::Respond]).expect("appends");
    }
    machine.run(&[SEAL, Step::Respond, Step::Idle]).expect("a seal");
    machine
}

/// A scrub must not disturb appends, so it takes the time that its rate implies, and little more.
#[test]
fn a_segment_is_read_no_faster_than_its_rate() {
    for rate in [256 << 10, 1 << 20] {
        let mut machine = long_with(rate);
        machine.apply(Step::Idle).expect("idle");
        // On an idle store, the pieces grow to their largest during a first scrub.
        machine.world.let_pass(1_000);
        scrub(&mut machine, 0).expect("read");
        machine.world.let_pass(10_000);
        let begun_ns = machine.world.now().boot_ns;
        let found = scrub(&mut machine, 0).expect("read");
        let took = (machine.world.now().boot_ns - begun_ns) as f64 / 1e9;
        // The initial burst allowance covers one piece.
        let at_least = found.bytes.saturating_sub(1 << 20) as f64 / rate as f64;
        assert!(took >= at_least && at_least > 0.05, "{} bytes in {took:.2} s at {rate} a second", found.bytes);
        assert!(took < 1.3 * found.bytes as f64 / rate as f64, "{took:.2} s at {rate} a second");
    }
}

/// Corrupts byte ranges of a file. A scrub must read one piece at a time, and find the same as a full scan.
#[test]
fn a_piecewise_scrub_reports_the_same_damage_as_a_full_scan() {
    let mut machine = long();
    let target = target(&mut machine, 0).expect("it is sealed");
    let (path, batches) = batch_positions(&machine, 0);
    let end = batches.last().map(|(at, length)| at.0 + length).expect("batches");
    let (world, mut seen) = (machine.world.snapshot(), [0; 4]);
    let damages = proptest::collection::vec((BLOCK as u64..end, 1..80_000_usize), 0..5);
    let mut runner = proptest::test_runner::TestRunner::new(proptest::test_runner::Config::with_cases(300));
    let counts = std::cell::RefCell::new(&mut seen);
    let result = runner.run(&(damages, 1..40_usize), |(damages, blocks)| {
        let world = world.snapshot();
        for (at, length) in damages {
            let length = length.min((end - at) as usize);
            world.stale(&path, at, &vec![0xee; length]);
        }
        let (disk, piece, closed) = (world.open(), blocks * BLOCK, target.clone().closed());
        let (found, whole) = drive(&disk, async {
            let pace = async |bytes| {
                assert!(
                    bytes <= 2 * piece as u64 + u64::from(machine.config.commit_bytes_max),
                    "{bytes} bytes at once, for a piece and the rest of a batch"
                );
                Some(IoSize::single(piece))
            };
            let found = strandline::simulation::scrub(&disk, target.clone(), pace).await?.expect("not stopped");
            let source = SegmentSource::open(&disk, &closed.id, closed.generation).await?;
            Ok::<_, DiskError>((found, scan(source, &closed.expected()).await?))
        })
        .expect("a disk without faults");
        counts.borrow_mut()[found.damage.len().min(3)] += 1;
        // Data is not read over and over.
        proptest::prop_assert!(found.bytes <= 2 * target.size);
        proptest::prop_assert_eq!((found.batches, found.damage), (whole.batches, whole.damage));
        Ok(())
    });
    result.unwrap_or_else(|why| panic!("{why}"));
    assert!(seen.iter().all(|&times| times > 10), "{seen:?}");
}

fn cursor(begun_ms: u64, seq: u32) -> ScrubCursor {
    let log = LogId { topic: Topic::new("t0").expect("a name"), partition: RangeNumber::default() };
    ScrubCursor { begun_ms, at: ScrubAt::Behind(SegmentId { log, seq: Seq::new(seq).expect("small") }) }
}

fn begin_saving(machine: &mut Machine, cursor: ScrubCursor) -> Pending<OperationResult<()>> {
    send(machine, 0, |_, reply, admitted| Command::ScrubCursor { cursor, reply, admitted })
}

#[test]
fn the_scrub_cursor_is_old_or_new_after_a_crash_at_any_turn() {
    let (old, new) = (cursor(5, 0), cursor(6, 1));
    let mut machine = sealed(4, small());
    let pending = begin_saving(&mut machine, old.clone());
    response_of(&mut machine, pending).expect("kept");
    let pending = begin_saving(&mut machine, new.clone());
    let (reply, snapshots) = snapshots(&mut machine, pending);
    assert_eq!((reply, machine.running().scrub_cursor()), (Ok(()), Some(new.clone())));
    let mut seen = [false; 2];
    let images = crash_everywhere(&machine, 4, snapshots, |found, responded| {
        let kept = found.running().scrub_cursor();
        seen[usize::from(kept.as_ref() == Some(&new))] = true;
        kept.as_ref() == Some(&new) || (!responded && kept.as_ref() == Some(&old))
    });
    assert!(images > 20 && seen == [true; 2], "{images} images, {seen:?}");
}
