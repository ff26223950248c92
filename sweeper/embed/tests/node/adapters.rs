//! The calls of the facade that a broker's storage interface needs.

use crate::atomic::batch;
use crate::common::until;
use crate::host::{ALL, Host, is_online};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::RangeBounds;
use strandline_embed::{AtomicWrite, Codec, ErrorKind, Level, Policy, Record, Strandline};
use strandline_sweeper::decide::Pin;
use strandline_sweeper::node::{NodeError, Reason};

#[test]
fn a_read_stops_at_its_count_or_its_bytes() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let log = node.log("t", 0).expect("created");
    for (records, codec) in [(1, Codec::None), (7, Codec::Lz4), (2, Codec::None)] {
        let mut batch = log.batch().compressed(codec);
        for _ in 0..records {
            batch.push(&Record::new(&[7; 97]).with_key("key")).expect("it fits");
        }
        log.append_batch(batch).expect("stored");
        log.engine().seal().wait().expect("sealed");
    }
    for from in 0..=10 {
        for count in [0, 1, 3, usize::MAX] {
            for bytes in [0, 199, 200, 850, usize::MAX] {
                let read =
                    Vec::from_iter(log.read(from, count, bytes).expect("read").iter().map(|entry| entry.offset()));
                assert_eq!(
                    read,
                    Vec::from_iter((from..10).take(count).take((bytes / 100).max(1))),
                    "{count} records, {bytes} bytes"
                );
            }
        }
    }
    log.trim(2).expect("trimmed");
    for from in [1, 11] {
        assert_eq!(log.read(from, 1, 1).expect_err("outside").kind(), ErrorKind::OutOfRange);
    }
}

#[test]
fn a_scan_returns_no_record_that_was_truncated_after_it_was_read_ahead() {
    let host = Host::new();
    let node = host.open(&["a"]);
    // A read has about 100 of these records, so the scan is in its second read and has requested the third.
    for (partition, cut) in (0..).zip([140, 160, 250, 350]) {
        let log = node.log("t", partition).expect("created");
        let fill = |byte: u8| {
            while log.offsets().end < 400 {
                log.append([byte; 10_000]).expect("stored");
            }
        };
        fill(1);
        let mut scan = log.records(0);
        assert!(scan.by_ref().take(150).map(|entry| entry.expect("read").offset()).eq(0..150));
        log.engine().truncate_to(strandline::Offset(cut)).wait().expect("truncated");
        fill(2);
        let mut next = 150;
        for entry in scan {
            match entry {
                Ok(entry) => {
                    let byte = if next < cut { 1 } else { 2 };
                    assert_eq!((entry.offset(), entry.value().map(|value| value[0])), (next, Some(byte)));
                    next += 1;
                }
                Err(error) => assert_eq!((error.kind(), next), (ErrorKind::OutOfRange, cut.max(150))),
            }
        }
        assert_eq!(next, if cut < 200 { cut.max(150) } else { 400 }, "truncated at {cut}");
    }
}

#[test]
fn paused_scans_hold_up_no_other_reader_of_a_full_queue() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let builder = Strandline::builder(directory.path().join("data")).configure(|config| {
        config.outstanding_max = 1;
        config.tail_cache_bytes = 0;
    });
    let log = builder.open().expect("opened").log("t", 0).expect("created");
    for _ in 0..600 {
        log.append([1; 10_000]).expect("stored");
    }
    let mut scans = Vec::from_iter((0..8).map(|_| log.records(0)));
    for offset in 0..600 {
        for scan in &mut scans {
            assert_eq!(scan.next().expect("a record").expect("read").offset(), offset);
        }
    }
}

#[test]
fn a_table_has_ranges_and_prefixes() {
    let host = Host::new();
    let table = host.open(&["a"]).table("t").expect("created");
    let keys: [&[u8]; 7] = [b"", b"a", b"a\xff", b"a\xff\0", b"b", b"\xff", b"\xff\xff"];
    for key in keys {
        table.put(key, "value").expect("stored");
    }
    for from in keys {
        assert!(table.prefix(from).expect("read").keys().eq(keys.into_iter().filter(|key| key.starts_with(from))));
        for to in keys {
            for start in [Included(from), Excluded(from), Unbounded] {
                for end in [Included(to), Excluded(to), Unbounded] {
                    let expected = keys.into_iter().filter(|key| RangeBounds::<&[u8]>::contains(&(start, end), key));
                    let rows = table.range::<&[u8]>((start, end)).expect("read");
                    assert!(rows.keys().eq(expected), "{start:?} to {end:?}");
                }
            }
        }
    }
}

#[test]
fn the_rows_of_a_read_share_the_tables_memory_and_outlive_later_writes() {
    let host = Host::new();
    let store = host.open(&["a"]);
    let table = store.table("t").expect("created");
    for (key, value) in [("", "no key"), ("a", "bc"), ("ab", "c"), ("b", "")] {
        table.put(key, value).expect("stored");
    }
    let before = table.rows().expect("read");
    let address = |rows: &strandline_embed::Rows| rows.get("a").expect("a row").as_ptr();
    assert_eq!(address(&table.prefix("a").expect("read")), address(&before));

    table.put("a", "new").expect("stored");
    assert_ne!(table.rows().expect("read"), before, "values are compared too");
    table.delete("b").expect("deleted");
    assert_eq!(table.rows().expect("read").get("b"), None);
    store.delete_topic("t").expect("deleted");

    let expected: [(&[u8], &[u8]); 4] = [(b"", b"no key"), (b"a", b"bc"), (b"ab", b"c"), (b"b", b"")];
    assert_eq!(Vec::from_iter(&before), expected);
    assert_eq!(before.iter().next_back(), expected.last().copied());
    for (key, value) in expected {
        assert_eq!(before.get(key), Some(value));
    }
    assert!(!before.contains_key("abc"));
}

#[test]
fn keys_of_any_length_are_kept_apart_and_in_order() {
    let host = Host::new();
    let table = host.open(&["a"]).table("t").expect("created");
    let mut expected = Vec::new();
    for length in 0..40 {
        for last in [1, 2] {
            let key = [vec![0; length], vec![last]].concat();
            table.put(&key, [length as u8, last]).expect("stored");
            expected.push((key, vec![length as u8, last]));
        }
    }
    expected.sort();
    assert_eq!(Vec::from_iter(table.rows().expect("read")), expected);
    for (key, value) in expected {
        assert_eq!(table.get(key).expect("read"), Some(value));
    }
}

#[test]
fn one_setting_allows_large_messages_and_refusals_have_kinds() {
    let host = Host::new();
    assert_eq!(
        Strandline::builder(host.path("a")).message_bytes_max(usize::MAX).open().expect_err("too large").kind(),
        ErrorKind::Invalid
    );
    let node = Strandline::builder(host.path("a")).message_bytes_max(10 << 20).groups_max(1).open().expect("opened");
    let log = node.log("t", 0).expect("created");
    let message = "x".repeat(10 << 20);
    let mut write = AtomicWrite::default();
    write.append(&log, batch(&log, &message)).commit("group", &log, 0);
    node.write(write).expect("stored");
    assert!(log.read(0, 1, 1).expect("read")[0].value() == Some(message.as_bytes()));
    assert_eq!(log.append(message.repeat(2)).expect_err("refused").kind(), ErrorKind::TooLarge);
    assert_eq!(node.commit("second", &log, 0).expect_err("refused").kind(), ErrorKind::Limit);
    assert_eq!(node.register_consumer_group("group", "none").expect_err("refused").kind(), ErrorKind::NotFound);
    assert_eq!(log.append_with(batch(&log, "soon"), Level::Accepted).expect("accepted"), 1..2);
    assert_eq!((log.flush().expect("durable"), log.offsets()), (2, 0..2));
}

#[test]
fn nothing_of_a_deleted_topic_reaches_its_successor() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let old = node.create_topic("t", 1, &Policy::default().with_backlog_max_bytes(1)).expect("created").remove(0);
    node.register_consumer_group("old", "t").expect("registered");
    let pins = node.with(|_, sweeper| sweeper.pins().clone()).expect("open");
    pins.hold(old.engine().id(), Pin { holder: "reader".to_owned(), from: Default::default(), bytes_max: 1 << 30 });
    node.delete_topic("t").expect("deleted");

    let new = node.create_topic("t", 1, &Policy::default().with_expires_consumed(true)).expect("created").remove(0);
    for _ in 0..2 {
        new.append("record").expect("stored");
    }
    node.commit("new", &new, 1).expect("committed");
    until(|| new.offsets() == (1..2));
    assert_eq!(node.committed("new", &old).expect("known"), None);
    for error in [
        old.append("x").err(),
        old.read(0, 1, 1).err(),
        old.trim(0).err(),
        old.readable_bytes().err(),
        node.commit("new", &old, 0).err(),
    ] {
        assert_eq!(error.as_ref().expect("refused").kind(), ErrorKind::Deleted, "{error:?}");
    }
}

#[test]
fn each_reason_has_one_kind() {
    let table = [
        (Reason::BadTopic, ErrorKind::Invalid),
        (Reason::BadPartitions, ErrorKind::Invalid),
        (Reason::TopicExists, ErrorKind::Invalid),
        (Reason::NoSuchTopic, ErrorKind::Deleted),
        (Reason::InternalTopic, ErrorKind::Invalid),
        (Reason::RaftTopic, ErrorKind::Invalid),
        (Reason::SharedPolicy, ErrorKind::Invalid),
        (Reason::NotATable, ErrorKind::Invalid),
        (Reason::BadGroup, ErrorKind::Invalid),
        (Reason::Limit, ErrorKind::Limit),
        (Reason::UnconfirmedPolicy, ErrorKind::Invalid),
        (Reason::DriveOffline, ErrorKind::Unavailable),
        (Reason::BadDrive, ErrorKind::Invalid),
        (Reason::NotLeader, ErrorKind::NotLeader),
        (Reason::BadReplication, ErrorKind::Invalid),
        (Reason::Conflict, ErrorKind::Conflict),
        (Reason::Unconfirmed, ErrorKind::Unconfirmed),
        (Reason::TooFewCopies, ErrorKind::Unavailable),
    ];
    for (reason, kind) in table {
        let message = match reason {
            Reason::NoSuchTopic => "no topic \"t\"",
            Reason::Limit => "the limit of 1 topics is reached",
            _ => "refused",
        };
        let error = strandline_embed::Error::from(NodeError::Refused(reason, message.to_owned()));
        assert_eq!(error.kind(), kind, "{reason:?}");
    }
}

#[test]
fn a_handle_of_another_store_has_the_kind_of_a_deleted_topic() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let other = Strandline::builder(host.path("other")).open().expect("opened");
    let log = other.log("t", 0).expect("created");
    let mut write = AtomicWrite::default();
    write.append(&log, batch(&log, "record"));
    assert_eq!(node.write(write).expect_err("refused").kind(), ErrorKind::Deleted);
    assert_eq!(log.offsets(), 0..0);
}

#[test]
fn a_table_that_is_deleted_while_its_drive_is_away_has_no_rows() {
    let host = Host::new();
    let node = host.open(ALL);
    let table = node.table("t").expect("created");
    table.put("key", "value").expect("stored");
    assert!(table.get("key").expect("read").is_some());
    let root = node.with_drive_of("t", 0, |store, _| store.config().root.clone()).expect("online");
    let drive = ALL.iter().find(|drive| root.ends_with(drive)).expect("a drive");
    host.unmount(drive);
    until(|| !is_online(&node));
    node.delete_topic("t").expect("deleted");
    assert_eq!(table.get("key").expect_err("deleted").kind(), ErrorKind::Deleted);
    let successor = node.table("t").expect("created");
    host.mount(drive);
    until(|| is_online(&node));
    assert_eq!(table.put("key", "late").expect_err("deleted").kind(), ErrorKind::Deleted);
    assert_eq!(successor.get("key").expect("read"), None);
}
