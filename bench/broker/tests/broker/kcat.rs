//! Tests with an independent client, Debian's kcat, which uses librdkafka.

use crate::certificate;
use crate::common::{start, start_secured};
use std::io::Write;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use strandline_broker::limits::Limits;
use strandline_testkit::skipped;

/// kcat detects the end of a partition by an empty fetch, which takes 500 ms by default.
pub(crate) const SHORT_POLL: &str = "-Xfetch.wait.max.ms=20";

/// Runs kcat and returns its output. If kcat is not installed, reports the test as skipped and returns `None`.
pub(crate) fn kcat(address: SocketAddr, arguments: &[&str], input: &str) -> Option<String> {
    let mut command = Command::new("timeout");
    command.args(["60", "kcat", "-b", &address.to_string()]).args(arguments);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("timeout");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).ok();
    let output = child.wait_with_output().expect("an end");
    if output.status.code() == Some(127) {
        skipped("there is no kcat: apt-get install kcat");
        return None;
    }
    assert!(output.status.success(), "kcat {arguments:?}: {}", output.status);
    Some(String::from_utf8(output.stdout).expect("text"))
}

#[test]
fn kcat_reads_what_kcat_wrote_in_every_codec() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let (mut lines, mut expected) = (String::new(), String::new());
    for number in 0..1_000 {
        lines += &format!("key{number}:value {number}\n");
        expected += &format!("{number} key{number} value {number} h=1\n");
    }
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let topic = format!("tide-{codec}");
        let Some(_) = kcat(broker.address, &["-P", "-t", &topic, "-K:", "-H", "h=1", "-z", codec], &lines) else {
            return;
        };
        let log =
            broker.store.log(&strandline::Topic::new(&topic).expect("a name"), Default::default()).expect("a log");
        let stored = log.read(log.earliest(), 1 << 20).wait().expect("a read").batches;
        // A tiny batch may not be worth compressing.
        assert_eq!(
            stored.iter().max_by_key(|batch| batch.record_count()).map(|batch| batch.codec().name()),
            Some(codec)
        );
        let consume = ["-C", "-t", &topic, "-o", "beginning", "-e", "-q", SHORT_POLL, "-f", "%o %k %s %h\\n"];
        assert_eq!(kcat(broker.address, &consume, "").as_deref(), Some(&expected[..]), "{codec}");
    }
    let listed = kcat(broker.address, &["-L"], "").unwrap_or_default();
    assert!(listed.contains("5 topics") && listed.contains("topic \"tide-zstd\" with 1 partitions"), "{listed}");
}

#[test]
fn kcat_reads_null_keys_and_values_back_as_null() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let produced = kcat(broker.address, &["-P", "-t", "t", "-K:", "-Z"], "a:1\na:\n:2\n");
    let read = produced.and_then(|_| {
        kcat(broker.address, &["-C", "-t", "t", "-o", "beginning", "-e", "-q", SHORT_POLL, "-f", "%K %S\\n"], "")
    });
    assert!(
        read.is_none_or(|read| read == "1 1\n1 -1\n-1 1\n"),
        "lengths of keys and values, -1 where they are absent"
    );
}

#[test]
fn kcat_authenticates_over_tls() {
    let dir = tempfile::tempdir().expect("a directory");
    let certificate = certificate::create(dir.path());
    let users = Some("ann high tide at noon");
    let broker = start_secured(&dir.path().join("store"), Limits::default(), users, Some(certificate.server()));
    let authority = format!("ssl.ca.location={}", certificate.certificate.display());
    let security = [
        ["-X", "security.protocol=SASL_SSL"],
        ["-X", "sasl.mechanisms=PLAIN"],
        ["-X", "sasl.username=ann"],
        ["-X", "sasl.password=high tide at noon"],
        ["-X", &authority],
    ]
    .concat();
    let run = |arguments: &[&str], input: &str| kcat(broker.address, &[&security, arguments].concat(), input);
    let produced = run(&["-P", "-t", "t"], "1\n2\n");
    let read = produced.and_then(|_| run(&["-C", "-t", "t", "-o", "beginning", "-e", "-q", SHORT_POLL], ""));
    assert!(read.is_none_or(|read| read == "1\n2\n"));
}

#[test]
fn kafka_batches_are_encrypted() {
    let dir = tempfile::tempdir().expect("a directory");
    let key = std::sync::Arc::new(strandline::encryption::MasterKey::new([1; 32]));
    let options = || crate::common::config(dir.path()).encryption(key.clone());
    let start = || crate::common::start_configured(options(), Limits::default(), None, None);
    let broker = start();
    let Some(_) = kcat(broker.address, &["-P", "-t", "t", "-K:", "-H", "hidden=hidden"], "hidden:hidden\n") else {
        return;
    };
    drop(broker);
    let search = Command::new("grep").args(["-rlaF", "hidden"]).arg(dir.path()).output().expect("grep");
    assert_eq!(search.status.code(), Some(1), "{search:?}");
    let broker = start();
    let read =
        kcat(broker.address, &["-C", "-t", "t", "-o", "beginning", "-e", "-q", SHORT_POLL, "-f", "%k %s %h"], "");
    assert_eq!(read.as_deref(), Some("hidden hidden hidden=hidden"));
}
