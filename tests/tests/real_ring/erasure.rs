//! `erase_within`, checked by searching real files.

use std::path::Path;
use std::time::Duration;
use strandline::Store;
use strandline_tests::real::{append, eventually, log_of, open, small, temp_dir, topic, values};

const SECRET: &str = "card 4111-1111-1111-1111 ";

fn is_found(root: &Path) -> bool {
    std::process::Command::new("grep").args(["-rqsaF", SECRET]).arg(root).status().expect("grep runs").code() != Some(1)
}

fn fill(store: &Store) {
    let (secret, other) = (log_of(store, "secret"), log_of(store, "other"));
    for _ in 0..100 {
        append(&secret, SECRET.repeat(200).as_bytes());
        append(&other, b"kept");
    }
}

#[test]
fn a_deleted_topic_and_the_original_of_its_repaired_segment_leave_every_file() {
    let dir = temp_dir();
    let root = dir.path().join("store");
    // Once erasure is on, it can outrun a search of the journal.
    let store = open(small(&root));
    fill(&store);
    store.close().expect("closes");
    assert!(is_found(&root.join("journal")));

    let store = Store::open(small(&root).erase_within(Duration::from_secs(1))).expect("opens");
    fill(&store);
    let aside = root.join("aside/secret-r0-s0");
    std::fs::create_dir_all(&aside).expect("created");
    std::fs::copy(root.join("secret-r0-s0/data.0"), aside.join(format!("{:032x}", 7))).expect("copied");
    store.delete_topic(&topic("secret")).expect("deleted");
    eventually("no file has the records", || !is_found(&root));
    assert_eq!(values(&log_of(&store, "other")), vec![b"kept"; 200]);
    store.close().expect("closes");
}
