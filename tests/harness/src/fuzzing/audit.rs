//! Fuzzes the audit log. Whatever its files contain, the next record must get the highest sequence number.

use super::{choices, cut};
use strandline::audit::{AuditLog, AuditRecord};
use strandline_disk::sim::{SimWorld, drive};

/// The size of the log, in bytes.
const BYTES: u64 = 64 << 10;

const FILES: [&str; 4] = ["audit/0.jsonl", "audit/1.jsonl", "audit/2.jsonl", "audit/3.jsonl"];

#[derive(serde::Deserialize)]
struct Read {
    seq: u64,
    #[serde(default)]
    actor: Option<String>,
}

/// The input is two bytes that select which files exist and how the rest is split, then the files' contents.
pub fn check(bytes: &[u8]) {
    let ([present, at], content) = choices::<2>(cut(bytes));
    let (one, other) = content.split_at(content.len() * usize::from(at) / 256);
    let world = SimWorld::new(1);
    world.set_pool_bytes(1 << 20);
    for (number, file) in FILES.into_iter().enumerate().filter(|(number, _)| present & 1 << number == 0) {
        world.put_file(file, if (present >> 4) as usize & 3 == number { one } else { other });
    }
    let disk = world.open();
    let mut log = AuditLog::default();
    for actor in ["first", "second"] {
        let record =
            AuditRecord { actor: actor.to_owned(), event: "fuzzed", outcome: "done", ..AuditRecord::default() };
        drive(&disk, log.note(&disk, BYTES, record)).expect("the record is written");
        assert_eq!(newest(&world).as_deref(), Some(actor), "the latest record has the highest number");
    }
    let mut log = AuditLog::default();
    let record = AuditRecord { actor: "third".to_owned(), ..AuditRecord::default() };
    drive(&disk, log.note(&disk, BYTES, record)).expect("the record is written");
    assert_eq!(newest(&world).as_deref(), Some("third"), "also after the log was opened again");
}

/// The actor with the highest sequence number among the last valid lines of the files. Numbers increase within a file.
/// Numbers too large for a JSON reader to represent exactly are ignored.
fn newest(world: &SimWorld) -> Option<String> {
    let last = |file| {
        let content = world.read_file(file).expect("all of them are there now");
        let lines = content.rsplit(|byte| *byte == b'\n');
        let mut good = lines.filter_map(|line| serde_json::from_slice::<Read>(line).ok());
        good.find(|read| read.seq < 1 << 53)
    };
    let newest = FILES.into_iter().filter_map(last).max_by_key(|read| read.seq)?;
    newest.actor
}
