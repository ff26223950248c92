//! A keyed log materialized as an application's table, including a trim past the table's position.

use std::collections::HashMap;
use strandline::{Log, Offset, ReadError, Record};
use strandline_tests::real::{block_on, log_of, open, small, temp_dir};

type Rows = HashMap<Vec<u8>, Vec<u8>>;

/// Sets a key's value. `None` appends a tombstone.
fn put(log: &Log, key: &str, value: Option<&str>) {
    let mut batch = log.batch();
    let record = Record { key: Some(key.as_bytes()), value: value.map(str::as_bytes), ..Record::default() };
    batch.push(&record).expect("fits");
    log.append(batch.build().expect("a batch")).expect("capacity").wait().expect("durable");
}

fn row(key: &str, value: &str) -> (Vec<u8>, Vec<u8>) {
    (key.into(), value.into())
}

#[test]
fn a_table_catches_up_follows_and_restarts_after_a_trim_past_its_position() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, "table");
    [("a", "1"), ("b", "1"), ("a", "2")].iter().for_each(|(key, value)| put(&log, key, Some(value)));
    let (mut table, mut rows) = (log.table(), Rows::new());
    let applied = table.catch_up(&mut rows).expect("caught up");
    assert_eq!((applied.puts, applied.removes, table.position()), (3, 0, Offset(3)));
    assert_eq!(rows, Rows::from([row("a", "2"), row("b", "1")]));
    std::thread::scope(|scope| {
        scope.spawn(|| put(&log, "a", None));
        let applied = block_on(table.next(&mut rows)).expect("the next one");
        assert_eq!((applied.puts, applied.removes, table.position()), (0, 1, Offset(4)));
    });
    assert_eq!(rows, Rows::from([row("b", "1")]));
    ["c", "d"].iter().for_each(|key| put(&log, key, Some("1")));
    log.trim(Offset(5)).wait().expect("trimmed");
    assert!(matches!(table.catch_up(&mut rows), Err(ReadError::OutOfRange { .. })));
    assert_eq!((rows.len(), table.position()), (1, Offset(4)), "nothing was taken over");
    rows.clear();
    table.restart();
    table.catch_up(&mut rows).expect("caught up");
    assert_eq!(rows, Rows::from([row("d", "1")]));
}
