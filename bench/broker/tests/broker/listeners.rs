//! What a broker reports about itself: its address on each listener, and its cluster ID.

use crate::common::{start, text};
use crate::drives::spawn;
use kafka_protocol::messages::{DescribeClusterRequest, FindCoordinatorRequest, MetadataRequest};
use std::path::Path;
use std::process::Command;
use strandline_testkit::kafka::Client;

#[test]
fn each_listener_advertises_its_own_address() {
    let dir = tempfile::tempdir().expect("a directory");
    let command = |more: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_strandline-broker"));
        command.env_clear().current_dir(dir.path());
        command.args(["--admin-listen=127.0.0.1:0", "--listen=127.0.0.1:0", "--listen=127.0.0.1:0"]).args(more);
        command
    };
    let refused = command(&["--advertise=inside:1"]).output().expect("it ends");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("2 --listen and 1 --advertise"));

    let (_broker, mut lines) = spawn(&mut command(&["--advertise=inside:1", "--advertise=outside:2"]));
    let advertised = Vec::from_iter(lines.next().expect("a line").split(' ').map(|address| {
        let mut client = Client::connect(address.parse().expect("an address")).expect("connected");
        let node = client.request(9, &MetadataRequest::default()).expect("a response").brokers.remove(0);
        let described = client.request(0, &DescribeClusterRequest::default()).expect("a response").brokers.remove(0);
        let coordinator =
            client.request(3, &FindCoordinatorRequest::default().with_key(text("g"))).expect("a response");
        assert_eq!([&described.host, &coordinator.host], [&node.host; 2]);
        format!("{}:{}", node.host, node.port)
    }));
    assert_eq!(advertised, ["inside:1", "outside:2"]);
}

#[test]
fn a_new_store_has_a_cluster_id_of_its_own_and_an_old_one_keeps_its_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let id = |root: &Path| {
        let response = start(root).client().request(9, &MetadataRequest::default()).expect("a response");
        response.cluster_id.expect("an ID").to_string()
    };
    let [first, second, again] = ["a", "b", "a"].map(|name| id(&dir.path().join(name)));
    assert!(first == again && first != second, "{first} {second} {again}");

    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden/store-4-rules.tar.gz");
    assert!(Command::new("tar").args(["-xzf", golden, "-C"]).arg(dir.path()).status().expect("tar").success());
    assert_eq!(id(&dir.path().join("store")), "strandline");
}
