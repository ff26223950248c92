//! What a node lacks is an error, and a command covers all of its drives.

use crate::common::{assert_output, until};
use crate::host::{ALL, Host, fill};
use strandline_embed::{ErrorKind, Policy};

#[test]
fn the_end_and_the_lag_of_a_partition_on_a_missing_drive_are_not_zero() {
    let host = Host::new();
    fill(&host.open(ALL), "t", 3, &Policy::default());
    host.unmount("a");
    let node = host.open(ALL);
    let log = node.log("t", 0).expect("listed");
    assert_eq!(node.consumer_lag().map_err(|error| error.kind()).err(), Some(ErrorKind::Unavailable));
    let end = log.offsets().end;
    let mut records = log.follow(end);
    host.mount("a");
    until(|| log.append("new").is_ok());
    assert!(
        strandline::pending::block_on(records.next()).is_some_and(|read| read.is_err()),
        "old records must not be replayed"
    );
    assert!(log.trim(end).is_err() && node.commit("group", &log, end).is_err());
    assert_eq!(log.offsets(), 0..3);
    until(|| node.consumer_lag().is_ok_and(|lags| lags.len() == 3));
}

#[test]
fn backup_and_verify_cover_every_drive() {
    let host = Host::new();
    fill(&host.open(&ALL[..2]), "t", 4, &Policy::default());
    let backup = host.cli("a", &["--json", "backup", &host.text("backups")]).json();
    let path = std::path::Path::new(backup["path"].as_str().expect("a path"));
    assert!(path.join("drive-0/t-r0-s0").exists() && path.join("drive-1/t-r1-s0").exists(), "{backup}");

    let file = host.path("b/t-r1-s0/data.0");
    let mut bytes = std::fs::read(&file).expect("read");
    bytes[4096 + 70] ^= 1;
    std::fs::write(file, bytes).expect("written");
    assert_eq!(host.cli("a", &["--json", "verify"]).code, 1);
    assert_eq!(host.cli("a", &["--json", "verify", "--this-drive"]).code, 0);
    assert_output(host.cli("a", &["trim", "t", "--before", "1"]), 2, "4 partitions");
}
