//! A consumer group and DescribeLogDirs while a drive is missing. `strandline-powercut drives` has the other faults.

use crate::kcat::{SHORT_POLL, kcat};
use kafka_protocol::messages::DescribeLogDirsRequest;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use strandline_client::Client;
use strandline_testkit::process::ChildGuard;

fn spawn(command: &mut Command) -> (ChildGuard, impl Iterator<Item = String> + use<>) {
    let mut process = ChildGuard::spawn(command.stdout(Stdio::piped()).stderr(Stdio::null())).expect("started");
    let lines = BufReader::new(process.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    (process, lines)
}

fn start(place: &Path) -> (ChildGuard, SocketAddr) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_strandline-broker"));
    command.env_clear().envs([("STRANDLINE_DRIVES", "a,b,c"), ("STRANDLINE_SHARDS", "1")]).current_dir(place);
    let (process, mut lines) =
        spawn(command.args(["--listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0", "--partitions=3"]));
    (process, lines.next().expect("a line").parse().expect("an address"))
}

#[test]
fn a_group_reads_the_other_drives_and_resumes_on_a_missing_one_when_it_returns() {
    let place = tempfile::tempdir().expect("a directory");
    let (broker, address) = start(place.path());
    let produce = |word: &str| {
        ["0", "1", "2"].iter().try_for_each(|number| {
            kcat(address, &["-P", "-t", "t", "-p", number], &format!("{word}{number}\n")).map(drop)
        })
    };
    let Some(()) = produce("old") else { return };
    let group =
        ["-G", "g", "-u", "-c3", SHORT_POLL, "-Xauto.offset.reset=earliest", "-Xheartbeat.interval.ms=100", "t"];
    kcat(address, &group, "");
    produce("new");
    drop(broker);
    std::fs::rename(place.path().join("c"), place.path().join("away")).expect("moved");

    let (_broker, address) = start(place.path());
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let directories =
        Client::connect(address).and_then(|mut client| client.ask(2, &request)).expect("a response").results;
    assert_eq!(Vec::from_iter(directories.iter().map(|directory| directory.error_code)), [0, 0, 56]);
    let (mut consumer, mut lines) =
        spawn(Command::new("timeout").args(["120", "kcat", "-b", &address.to_string()]).args(group));
    assert_eq!(
        std::collections::BTreeSet::from_iter(lines.by_ref().take(2)),
        ["new0".to_owned(), "new1".to_owned()].into()
    );
    std::fs::rename(place.path().join("away"), place.path().join("c")).expect("moved");
    assert_eq!(lines.next().as_deref(), Some("new2"));
    consumer.wait().expect("it ends");
}
