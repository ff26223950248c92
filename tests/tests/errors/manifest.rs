//! Crafted manifests with valid checksums: inconsistent, oversized, or with exhausted offsets or segment numbers.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use strandline::format::block::StoreIdentity;
use strandline::format::manifest::{Edit, FramePlace, RegionHeader, encode_frame};
use strandline::id::{Epoch, Generation, NUMBER_MAX, SegmentId, Seq, Uid};
use strandline::{AppendError, Config, LogId, Offset, OpenError, RangeNumber, Receipt, Store};
use strandline_disk::Position;
use strandline_tests::real::{append, log_of, one, open, small, temp_dir, topic};

const MANIFEST_BYTES: u64 = 64 << 10;

fn config(root: &Path) -> Config {
    Config { manifest_bytes: MANIFEST_BYTES, ..small(root) }
}

fn log(name: &str) -> LogId {
    LogId { topic: topic(name), partition: RangeNumber::default() }
}

/// Creates a closed store whose manifest holds exactly these edits.
fn store_with(root: &Path, edits: &[Edit]) {
    open(config(root)).close().expect("a clean close");
    let identity = std::fs::read(root.join("strandline.id")).expect("an identity");
    let store = StoreIdentity::decode(&identity).expect("an identity").store;
    // An even sequence number selects the first half. This one exceeds the existing sequence number.
    let sequence = 1_000;
    let position = FramePlace { store, sequence, position: Position(4096) };
    let region = [
        &RegionHeader { store, sequence, region_bytes: MANIFEST_BYTES / 2 }.encode()[..],
        &encode_frame(edits, 0, position),
    ]
    .concat();
    assert!(region.len() as u64 <= MANIFEST_BYTES / 2, "{} bytes", region.len());
    for copy in ["manifest/a", "manifest/b"] {
        let file = OpenOptions::new().write(true).open(root.join(copy)).expect("a copy");
        file.write_all_at(&region, 0).expect("written");
    }
}

#[test]
fn a_manifest_that_contradicts_itself_is_refused() {
    let dir = temp_dir();
    let created = Edit::LogCreated { log: log("twice") };
    store_with(dir.path(), &[created.clone(), created]);
    let refused = Store::open(config(dir.path())).expect_err("a log is created once");
    assert!(matches!(&refused, OpenError::ManifestContradiction(text) if text.contains("twice")), "{refused}");
}

#[test]
fn a_manifest_that_its_files_cannot_hold_is_refused_with_the_bytes_that_it_needs() {
    let dir = temp_dir();
    let edits: Vec<_> = (0..100).map(|number| Edit::LogCreated { log: log(&format!("{number:0231}")) }).collect();
    store_with(dir.path(), &edits);
    let refused = Store::open(config(dir.path())).expect_err("twice as large as a snapshot");
    assert!(
        matches!(refused, OpenError::ManifestFull { needed, room } if needed > room && room == MANIFEST_BYTES / 2),
        "{refused}"
    );
}

fn try_append(store: &Store, name: &str) -> Result<Receipt, AppendError> {
    let log = log_of(store, name);
    log.append(one(&log, b"v")).expect("capacity").wait()
}

#[test]
fn exhausted_offsets_or_segment_numbers_affect_only_that_log() {
    let dir = temp_dir();
    let (full, last) = (1 << 62, SegmentId { log: log("numbers"), seq: Seq::new(NUMBER_MAX).expect("the last") });
    let edits = [
        Edit::LogCreated { log: log("offsets") },
        Edit::StartOffset { log: log("offsets"), start: Offset(full), epoch: Epoch(0) },
        Edit::LogCreated { log: log("numbers") },
        Edit::Prepared {
            segment: last,
            uid: Uid(1),
            generation: Generation(0),
            size: 128 << 10,
            look_ahead: 1 << 20,
            written: false,
        },
    ];
    store_with(dir.path(), &edits);
    let store = open(config(dir.path()));
    assert_eq!(try_append(&store, "offsets").expect("the last offset").end, Offset(full + 1));
    let offsets = AppendError::Exhausted { log: log("offsets"), what: "offsets" };
    assert_eq!(try_append(&store, "offsets"), Err(offsets));
    let numbers = AppendError::Exhausted { log: log("numbers"), what: "segment numbers" };
    assert_eq!(try_append(&store, "numbers"), Err(numbers));
    assert_eq!(append(&log_of(&store, "other"), b"v").first, Offset(0));
}
