//! Generates the seed corpus from the golden files and from realistic file contents.

use super::folder;
use std::path::Path;
use strandline::format::batch::{BatchHeader, Codec, HEADER_BYTES};
use strandline::format::checksum::crc32c;
use strandline::format::journal::{Entry, FrameBuilder, JournalHeader};
use strandline::format::manifest::{Edit, ReleaseReason};
use strandline::id::{
    Epoch, Generation, LogId, Offset, RangeNumber, SegmentId, Seq, StoreId, StoreIncarnation, Topic, Uid,
};
use strandline::manifest::page::Page;
use strandline::manifest::state::State;
use strandline_disk::Position;
use strandline_tests::fuzzing::journal::HEADER_FIELD_BYTES;

const STORE: StoreId = StoreId(0x1112_1314_1516_1718_191a_1b1c_1d1e_1f20);
pub(crate) const UID: Uid = Uid(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);

/// Writes the seeds. Other files in the corpus are kept.
#[test]
#[ignore = "writes into the source: run it by name after a change of the format"]
fn seeds_are_written_into_the_corpus() {
    blocks();
    batches();
    journal();
    manifest();
    later_entries();
    names();
    policies();
    audit();
    keys_and_objects();
    checkpoint();
    node();
    intents();
    raft();
    found();
}

fn intents() {
    save("intent", "creation", b"topic.0=\\x74\ntopic.1=\\xff\npartitions=7\nexisting=2\npolicy=week\nat_ms=5");
    save("intent", "deletion", b"topic.0=\\x74\nat_ms=5");
}

/// Takes the records of a real Raft log.
fn raft() {
    use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
    use openraft::{CommittedLeaderId, Entry, EntryPayload, Vote};
    use std::io::Cursor;
    openraft::declare_raft_types!(Types);
    let id = |term, index| openraft::LogId::new(CommittedLeaderId::new(term, 1), index);
    let entry = |term, index| Entry::<Types> { log_id: id(term, index), payload: EntryPayload::Blank };
    let directory = tempfile::tempdir().expect("a directory");
    let store = strandline::Store::open(strandline::Config::new(directory.path().join("store"))).expect("opened");
    let log = store.log(&Topic::new("raft").expect("a name"), RangeNumber::default()).expect("created");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(async {
        let groups = strandline_openraft::Groups::<Types>::of(log.clone(), Default::default()).await.expect("opened");
        for number in [1, 2] {
            let mut group = groups.group(number);
            group.save_vote(&Vote::new(1, 1)).await.expect("stored");
            group.blocking_append((1..5).map(|index| entry(1, index))).await.expect("stored");
            group.truncate(id(1, 4)).await.expect("stored");
            group.blocking_append([entry(2, 4)]).await.expect("stored");
            group.save_committed(Some(id(1, 3))).await.expect("stored");
            group.purge(id(1, number)).await.expect("stored");
        }
    });
    let mut bytes = Vec::new();
    let mut next = Offset(0);
    while next < log.latest() {
        let read = log.read(next, 1 << 20).wait().expect("read");
        next = read.next;
        for record in read.batches.iter().flat_map(|batch| batch.records()).map(|record| record.expect("valid")) {
            for field in [record.key, record.value].map(Option::unwrap_or_default) {
                bytes.push(u8::try_from(field.len()).expect("a short field"));
                bytes.extend(field);
            }
        }
    }
    save("raft", "two-groups", &bytes);
}

fn checkpoint() {
    use strandline::format::checkpoint::RecordHeader;
    let index = golden("index");
    let mut file = Vec::new();
    for (entries, end) in [(&index[..32], None), (&index[..], Some(Position(1 << 30)))] {
        file.extend(RecordHeader::new(UID, Epoch(0), end, entries).encode());
        file.extend(entries);
    }
    save("checkpoint", "two-records", &file);
}

/// Takes a layout, the record of an atomic write and fetch messages from two real nodes.
fn node() {
    use std::time::Duration;
    use strandline_embed::{Policy, Record, Strandline};
    use strandline_sweeper::node::atomic::record;
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name| directory.path().join(name);
    let leader = Strandline::builder(path("a")).drive(path("b")).open().expect("opened");
    let replica = Strandline::builder(path("replica")).open().expect("opened");
    let logs = leader.create_topic("t", 2, &Policy::default()).expect("created");

    let file = std::fs::read(path("a/strandline.drives.0")).expect("a layout");
    let mut layout = strandline_sweeper::node::decode_layout(&file).expect("valid").expect("whole");
    for drive in &mut layout.drives {
        drive.path = "/data".into();
    }
    let lines = layout.checkpoint().map(|change| serde_json::to_string(&change).expect("JSON"));
    save("layout", "two-drives", lines.join("\n").as_bytes());

    let mut bytes = record::begin(7, false, &[1]);
    for log in &logs {
        let mut batch = log.engine().batch();
        batch.push(&Record { value: Some(b"value"), ..Record::default() }).expect("it fits");
        record::add_part(&mut bytes, log.engine().id(), [1, 0], Offset(5), &batch.build().expect("a batch"));
    }
    save("atomic", "two-parts", &bytes);

    logs[0].become_leader(1, &[]).expect("promoted");
    replica.log("t", 0).expect("created").become_replica(1, 0).expect("demoted");
    for round in 0..2 {
        logs[0].local().append("value").expect("stored");
        leader.commit("g", &logs[0], round).expect("committed");
        let request = replica.fetch_request(1, 0).expect("open");
        let response = leader.serve_fetch(&request, 1 << 20, Duration::from_secs(1)).expect("served");
        save("fetch", &format!("request-6-{round}"), &request);
        save("fetch", &format!("response-6-{round}"), &response);
        replica.apply_fetch(response).expect("applied");
    }
}

fn keys_and_objects() {
    use strandline::format::key::{KeyRecord, WrappedKey};
    let wrapped = WrappedKey::decode(&[1; _]).expect("a key");
    let record = KeyRecord { topic: Topic::new("t").expect("a name"), is_own: true, wrapped };
    save("keys", "master", format!("{} # current\n", "ab".repeat(32)).as_bytes());
    save("keys", "wrapped", &wrapped.encode());
    save("keys", "file", &trimmed(record.encode(STORE)[..4092].to_vec()));
    let page =
        strandline::manifest::catalog::pages(STORE, &State { keys: vec![record], ..State::of_a_new_store() }).next();
    save("objects", "entries", &trimmed(page.expect("a page")[32..].to_vec()));
    save("objects", "name", format!("segments/{UID}.0.0/0000").as_bytes());
}

fn save(target: &str, name: &str, bytes: &[u8]) {
    std::fs::create_dir_all(folder(target)).expect("the corpus");
    std::fs::write(folder(target).join(name), bytes).expect("a seed");
}

fn golden(name: &str) -> Vec<u8> {
    std::fs::read(Path::new("golden/format-1").join(format!("{name}.bin"))).expect("a golden file")
}

/// Strips a block's trailing zeros, which the fuzz target restores.
fn trimmed(mut block: Vec<u8>) -> Vec<u8> {
    let last = block.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    block.truncate(last);
    block
}

fn blocks() {
    for name in ["header-live", "header-prepared", "header-spare", "footer"] {
        save("segment", name, &trimmed(golden(name)));
    }
    save("segment", "header-whole", &golden("header-live"));
    for name in ["format", "identity", "region"] {
        save("marker", name, &trimmed(golden(name)));
    }
    save("marker", "identity-whole", &golden("identity"));
    let index = golden("index");
    let number = (index.len() as u32 / 32).to_le_bytes();
    save("index", "three-entries", &[&number[..], &crc32c(&index).to_le_bytes(), &index].concat());
    save("index", "none", &[0; 8]);
}

fn batches() {
    for name in ["batch-none", "batch-lz4", "batch-zstd", "batch-foreign-gzip", "mark-padded"] {
        save("batch", name, &golden(name));
    }
    let (whole, torn) = (file(12), [file(4), vec![0; 96], vec![7; 200]].concat());
    save("scan", "whole", &[&[255, 20, 3, 90][..], &whole].concat());
    save("scan", "torn", &[&[2, 0, 255, 1][..], &torn].concat());
    // The bits of the first byte select: a valid size, a valid look-ahead, a base, an end, an end near the base, a cut.
    let declared = |bits: u8, spared: u8| [bits, 8, 16, 40, 30, 3, 4, 0, 0, 0, 0, 0, 0, 0, 0, spared];
    save("recovery", "whole", &[&declared(0b111, 255)[..], &whole].concat());
    save("recovery", "torn", &[&declared(0b111, 255)[..], &torn].concat());
    save("recovery", "damaged-below-its-end", &[&declared(0b1_1111, 3)[..], &whole].concat());
    save("recovery", "truncated", &[&declared(0b10_0111, 255)[..], &whole].concat());
    save("recovery", "lying-numbers", &[&declared(0b1000, 4)[..], &whole].concat());
}

/// A segment's contents after its header block. Each batch records that the previous one is durable.
fn file(batches: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in 0..batches {
        let at = Position(4096 + bytes.len() as u64);
        let payload = vec![number as u8 + 1; 20 + number as usize * 17];
        let first = Offset(10 + 2 * number);
        let header = BatchHeader {
            payload_bytes: payload.len() as u32,
            payload_crc: crc32c(&payload),
            first,
            end: first.plus(2),
            store_time_ms: 1_700_000_000_000 + number,
            durable_to: first,
            epoch: Epoch(number / 6),
            store_incarnation: StoreIncarnation(3),
            records: 2,
            codec: Codec::None,
            uncompressed_bytes: payload.len() as u32,
            ..BatchHeader::default()
        };
        bytes.extend_from_slice(&header.encode(UID, at));
        bytes.extend_from_slice(&payload);
        bytes.resize(bytes.len().next_multiple_of(8), 0);
    }
    assert!(bytes.len() > HEADER_BYTES);
    bytes
}

/// Four frames with a batch and a durable end each. Their checksums are wrong until the fuzz target recomputes them.
fn journal() {
    let seeds = [
        ("whole", 0, [255, 255]),
        ("wrapped", 56 << 10, [255, 255]),
        ("torn", 0, [3, 255]),
        ("corrupt-frame", 0, [1, 255]),
        ("corrupt-batch", 0, [255, 4]),
    ];
    for (name, tail, unsigned) in seeds {
        let (capacity, frame_bytes) = (32 << 10, 8 << 10);
        let header = JournalHeader {
            store: STORE,
            store_incarnation: StoreIncarnation(3),
            salt: 7,
            capacity,
            frame_bytes,
            tail,
            ..JournalHeader::default()
        };
        let mut input = [&unsigned[..], &header.encode()[..HEADER_FIELD_BYTES]].concat();
        let (mut builder, mut frame, mut start) = (FrameBuilder::default(), [0; 4096], 0);
        for number in 0..4 {
            let mut batch = file(number + 1).split_off(start);
            batch[HEADER_BYTES] ^= 1;
            builder.space(&mut frame)[..batch.len()].copy_from_slice(&batch);
            let (position, durable) = (Position(4096).plus(start), Offset(10 + 2 * number));
            let entry = Entry { uid: UID, position, length: batch.len(), epoch: Epoch(0), end: durable.plus(2) };
            builder.push(entry);
            builder.push(Entry { position: Position(4096), length: 0, end: durable, ..entry });
            let length = builder.bytes();
            builder.finish(&mut frame, 0, 0, tail + 4096 * number);
            input.extend_from_slice(&frame[..length]);
            start += batch.len();
        }
        save("journal", name, &input);
    }
}

fn manifest() {
    let golden_files =
        std::fs::read_dir("golden/format-1").expect("golden files").map(|entry| entry.expect("an entry").file_name());
    let names = golden_files.filter_map(|name| name.into_string().ok()?.strip_suffix(".bin").map(str::to_owned));
    let mut edits: Vec<String> = names.filter(|name| name.starts_with("edit-")).collect();
    edits.sort();
    for edit in &edits {
        save("frame", edit.trim_start_matches("edit-"), &golden(edit));
    }
    let many: Vec<u8> = edits.iter().flat_map(|edit| payload(&golden(edit))).collect();
    save("frame", "edits-of-many-kinds", &many);
    let mut state = State::default();
    for edit in history() {
        state.apply(&edit).expect("a history");
    }
    let page = Page::snapshot(STORE, 42, &state).bytes;
    save("manifest", "a-page", &[&[0; 4][..], &page].concat());
    save("manifest", "a-damaged-twin", &[&[9, 0, 1, 0][..], &page].concat());
    save("manifest", "a-twin-that-was-behind", &[&[0, 0, 0, 40][..], &page].concat());
    let two = [page.clone(), page].concat();
    save("manifest", "a-page-behind-a-page", &[&[0; 4][..], &two].concat());
}

/// Manifest entries that format 1 lacks.
fn later_entries() {
    use strandline::format::manifest::Edit;
    use strandline::format::manifest::{FramePlace, encode_frame};
    let log = || LogId { topic: Topic::new("t").expect("a name"), partition: RangeNumber::default() };
    let entries = [
        Edit::LeaderEpoch { log: log(), epoch: 2, start: Offset(3) },
        Edit::HighWatermark { log: log(), offset: Some(Offset(3)) },
        Edit::Incarnation { log: log(), id: std::num::NonZeroU64::MAX },
        Edit::Provenance { log: log(), provenance: Default::default() },
    ];
    let place = FramePlace { store: STORE, sequence: 0, position: Position(0) };
    save("frame", "later-entries", &payload(&encode_frame(&entries, 0, place)));
}

/// The edits of a frame.
fn payload(frame: &[u8]) -> Vec<u8> {
    let length = u32::from_le_bytes(*frame[8..].first_chunk().expect("a header")) as usize;
    frame[32..32 + length].to_vec()
}

fn history() -> Vec<Edit> {
    let log = LogId { topic: Topic::new("t").expect("short"), partition: RangeNumber::default() };
    let segment = |seq| SegmentId { log: log.clone(), seq: Seq::new(seq).expect("small") };
    let prepared = |seq: u32| Edit::Prepared {
        segment: segment(seq),
        uid: Uid(u128::from(seq) + 1),
        generation: Generation(0),
        size: 65_536,
        look_ahead: 16_384,
        written: true,
    };
    let live = |seq, base| Edit::Live { segment: segment(seq), base: Offset(base), opened_at_ms: 5 };
    let sealed = Edit::Sealed {
        segment: segment(0),
        end: Offset(20),
        logical_bytes: 900,
        first_store_time_ms: 6,
        last_store_time_ms: 7,
        sealed_at_ms: 8,
    };
    vec![
        Edit::Opened { store_incarnation: StoreIncarnation(2) },
        Edit::LogCreated { log: log.clone() },
        prepared(0),
        live(0, 0),
        prepared(1),
        live(1, 20),
        sealed,
        Edit::Truncated { log: log.clone(), end: Offset(25), epoch: Epoch(1) },
        Edit::released(&segment(9), Uid(77), Generation(1), ReleaseReason::Orphan),
        Edit::LogFenced { log, until: Some(Offset(30)) },
        Edit::ClockSure { wall_ms: 9 },
        Edit::Journal { uid: Uid(9), is_listed: true },
        Edit::Journal { uid: Uid(9), is_listed: false },
    ]
}

fn names() {
    for (number, name) in
        ["t-r0-s1", "g2gCaAJtAAAAA2EvYmEAYQM", "data.7", "torn.12", "strandline.id"].iter().enumerate()
    {
        save("names", &format!("name-{number}"), name.as_bytes());
    }
    save("names", "a-topic-of-any-bytes", b"\x01\0\0\0\x02\0\0\0\xc3\xa9/..");
    save("names", "a-uid", b"000000000000000000000000000000ab");
}

fn policies() {
    let documents = [
        r#"{"retention.max_age_ms": 0, "retention.max_bytes": null, "spread_by": "rack"}"#,
        r#"{"retention.segment_max_age_ms": 60000, "a": null}"#,
        r#"{"retention.max_bytes": [1.5, {"cleanup": true}], "cleanup": -1}"#,
    ];
    for (number, document) in documents.iter().enumerate() {
        save("policies", &format!("document-{number}"), document.as_bytes());
    }
    for name in ["policy-defined", "policy-global", "policy-bound", "policy-finalized"] {
        save("policies", name, &payload(&golden(&format!("edit-{name}")))[5..]);
    }
}

fn audit() {
    let line = |seq: u64| {
        format!("{{\"seq\":{seq},\"time_ms\":1,\"event\":\"policy_defined\",\"actor\":\"me\",\"outcome\":\"done\"}}\n")
    };
    save("audit", "lines", format!("\0\u{60}{}{}{}", line(7), line(8), line(9)).as_bytes());
    save("audit", "a-torn-line", format!("\0\u{7f}{}{{\"seq\":9,\"ti", line(8)).as_bytes());
    save("audit", "zeros", format!("\u{1e}\0{}\0\0\0\0", line(1)).as_bytes());
}

/// Minimal regression inputs. The tests in `found.rs` describe the bugs.
fn found() {
    // The first byte has the same bits as above. With none set, the numbers are unconstrained.
    let declared = |bits: u8, numbers: [u8; 3]| {
        let [size, look_ahead, base] = numbers;
        [bits, size, look_ahead, base, 255, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 3]
    };
    save("recovery", "found-a-window-larger-than-memory", &[&declared(0, [255; 3])[..], &file(2)].concat());
    save("recovery", "found-a-size-of-nothing", &[&[0b110][..], &[0; 15], &file(2)].concat());
    save("recovery", "found-a-look-ahead-of-nothing", &[&declared(0b1_1111, [16, 0, 40])[..], &file(6)].concat());
    save("recovery", "found-a-size-that-no-file-has", &[&declared(0b1_1110, [39, 8, 40])[..], &file(6)].concat());
    let last = format!("\0\0{{\"seq\":{}}}\n", u64::MAX);
    save("audit", "found-a-number-without-a-next-one", last.as_bytes());
}
