//! Many operations of all kinds at once.

use crate::support::{create_file, name, open_at, options, run, temp_dir, uses_io_uring};
use std::fs;
use std::time::Duration;
use strandline_disk::host::DiskOptions;
use strandline_disk::real::RealDisk;
use strandline_disk::{BLOCK, Directory, Disk, File, InFlight, Operation, Position, Success};
use strandline_testkit::Random;

const FILES: usize = 16;
const BLOCKS: usize = 64;

/// The expected result of an operation.
enum Expected {
    Done,
    Written,
    /// A read of a block that holds this value throughout.
    Read(u8),
}

struct Load {
    random: Random,
    root: Directory,
    files: Vec<File>,
    model: Vec<[u8; BLOCKS]>,
    names: u64,
}

impl Load {
    /// Starts a batch larger than the ring, in which no two operations touch the same block or name.
    fn start(&mut self, disk: &RealDisk) -> Vec<(Expected, InFlight)> {
        let mut touched = vec![[false; BLOCKS]; FILES];
        let count = 50 + self.random.below_u64(100);
        (0..count)
            .map(|_| {
                let file = self.random.below(FILES);
                let block = self.random.below(BLOCKS);
                let free = !std::mem::replace(&mut touched[file][block], true);
                self.start_one(disk, file, block, free)
            })
            .collect()
    }

    fn start_one(&mut self, disk: &RealDisk, file: usize, block: usize, free: bool) -> (Expected, InFlight) {
        let position = Position((block * BLOCK) as u64);
        let span = 0..BLOCK;
        let kind = self.random.below_u64(8);
        let (expected, operation) = match kind {
            0..=2 if free => {
                let mut buffer = disk.pool().take(BLOCK).expect("free space");
                let value = self.random.below_u64(255) as u8 + 1;
                buffer.fill(value);
                self.model[file][block] = value;
                let (file, durable) = (self.files[file].clone(), self.random.below_u64(2) == 0);
                (Expected::Written, Operation::Write { file, buffer, span, position, durable })
            }
            3..=5 if free => {
                let buffer = disk.pool().take(BLOCK).expect("free space");
                let expected = Expected::Read(self.model[file][block]);
                (expected, Operation::Read { file: self.files[file].clone(), buffer, span, position })
            }
            6 => {
                self.names += 1;
                let name = name(&format!("d{}", self.names));
                (Expected::Done, Operation::CreateDirectory { directory: self.root.clone(), name })
            }
            _ => {
                let duration = Duration::from_micros(self.random.below_u64(300));
                (Expected::Done, Operation::Sleep { duration })
            }
        };
        (expected, disk.start(operation))
    }
}

#[test]
fn ten_thousand_mixed_operations_each_complete_once() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &DiskOptions { entries: 8, ..options() });
    let root = disk.root();
    let files = (0..FILES).map(|index| create_file(&disk, &root, &format!("f{index}")).expect("created")).collect();
    let seed = 0x2545_f491_4f6c_dd1d;
    println!("seed {seed:#x}");
    let mut load = Load { random: Random::new(seed), root, files, model: vec![[0; BLOCKS]; FILES], names: 0 };
    let mut completed = 0;
    while completed < 10_000 {
        for (expected, in_flight) in load.start(&disk) {
            let outcome = run(&disk, in_flight);
            completed += 1;
            match (expected, outcome.result.expect("every operation works")) {
                (Expected::Done, Success::Done) => {}
                (Expected::Written, Success::Moved(moved)) => assert_eq!(moved, BLOCK),
                (Expected::Read(value), Success::Moved(moved)) => {
                    let buffer = outcome.buffer.expect("the buffer");
                    assert!(buffer[..moved].iter().all(|&byte| byte == value), "a read saw another value");
                    assert!(moved == BLOCK || value == 0, "only what was never written may be past the end");
                }
                (_, success) => panic!("an unexpected result: {success:?}"),
            }
        }
    }
    assert_eq!(disk.in_flight(), 0);
    let counters = disk.counters();
    // The ring's poll on the doorbell is still pending.
    assert_eq!(counters.submitted(), counters.completed() + u64::from(uses_io_uring(&disk)));
    for (index, blocks) in load.model.iter().enumerate() {
        let bytes = fs::read(dir.path().join(format!("f{index}"))).expect("it exists");
        for (block, piece) in bytes.chunks(BLOCK).enumerate() {
            assert!(piece.iter().all(|&byte| byte == blocks[block]), "file {index} block {block}");
        }
    }
}
