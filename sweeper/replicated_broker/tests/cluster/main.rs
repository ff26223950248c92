//! Clusters of real processes. A seed chooses the faults, but not the timing.

mod golden;
mod harness;
mod members;
mod recovery;
mod upgrade;
mod visibility;
mod writes;

use harness::cluster::{Cluster, NAMES, PROGRAM, WAIT_MAX};
use harness::faults::{FAULTS, Fault, clear, copy, inject};
use harness::hosts;
use harness::workload::{PLACEMENTS, Pace, Workload};
use replicated_broker::{Client, Partition};
use std::num::NonZeroU64;
use std::process::{Command, Output};
use std::time::Duration;
use strandline_cluster::{Error, ErrorKind, Limits, Tls, TopicSpec, generate_certificates};
use strandline_testkit::{Random, skipped};

const PACE: Pace = Pace { batch: 10, pause: Duration::from_millis(20) };

fn spec(placement: &str) -> TopicSpec {
    TopicSpec { partitions: 1, placement: placement.to_owned(), groups: Vec::new(), limits: Limits::default() }
}

/// The kind of a call's error.
fn kind<T>(result: Result<T, Error>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

fn partition(topic: &str) -> Partition {
    Partition(topic.to_owned(), 0)
}

async fn append(client: &mut Client, topic: &str, value: &str) -> Result<Vec<u64>, Error> {
    client.write(vec![(partition(topic), vec![value.into()])], None).await
}

/// The values of partition 0, from its leader.
async fn values(client: &mut Client, topic: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut from = None;
    loop {
        let records = client.read(&partition(topic), None, from, 10_000).await.expect("read");
        let Some((last, _)) = records.values.last() else { return all };
        from = Some(last + 1);
        all.extend(records.values.iter().map(|(_, value)| String::from_utf8_lossy(value).into_owned()));
    }
}

/// Appends `count` records of about `bytes` each, and returns their values.
async fn fill(client: &mut Client, topic: &str, count: usize, bytes: usize) -> Vec<String> {
    let values = Vec::from_iter((0..count).map(|number| format!("record {number} {}", "x".repeat(bytes))));
    for batch in values.chunks((100_000 / (bytes + 20)).max(1)) {
        let batch = batch.iter().map(|value| value.clone().into_bytes()).collect();
        client.write(vec![(partition(topic), batch)], None).await.expect("acknowledged");
    }
    values
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Runs a command of the program's client, and returns what it prints.
#[track_caller]
fn succeed(cluster: &Cluster, line: &str) -> String {
    let output = cluster.command(line);
    assert!(output.status.success(), "{line}: {}", text(&output));
    text(&output)
}

#[track_caller]
fn fail(cluster: &Cluster, line: &str) -> String {
    let output = cluster.command(line);
    assert_eq!(output.status.code(), Some(1), "{line}: {}", text(&output));
    text(&output)
}

fn wipe(cluster: &mut Cluster, index: usize) {
    cluster.kill(index);
    clear(&cluster.directory(index));
}

async fn survive(mut cluster: Cluster, faults: &[(Fault, bool)]) {
    let workload = Workload::start(&mut cluster, &PLACEMENTS[..2], PACE).await;
    let mut random = Random::new(faults.len() as u64);
    for &(fault, hits_leader) in faults {
        let mut leaders = Vec::new();
        for placement in &PLACEMENTS[..2] {
            leaders.push(cluster.leader(placement).await);
        }
        let follower = (0..3).find(|index| !leaders.contains(index)).expect("there are fewer groups");
        let index = if hits_leader { random.pick(&leaders) } else { follower };
        let gap = inject(&mut cluster, &workload, fault, index, Duration::from_millis(random.below_u64(2_000))).await;
        eprintln!("{fault:?} of member {}: writes paused for {gap:.1?}", NAMES[index]);
    }
    // The whole cluster loses power.
    for index in 0..3 {
        cluster.kill(index);
    }
    for index in 0..3 {
        cluster.start(index);
    }
    workload.await_progress(&mut cluster).await;
    assert!(workload.finish(&mut cluster).await > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_survives_kills_pauses_and_lost_or_restored_disks() {
    let mut faults =
        Vec::from_iter(FAULTS.into_iter().filter(|fault| *fault < Fault::Isolate).map(|fault| (fault, true)));
    faults.extend([(Fault::Pause, false), (Fault::Restore, false)]);
    survive(Cluster::on_loopback(3), &faults).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_survives_partitions_and_full_disks() {
    if let Some(why) = hosts::obstacle() {
        return skipped(why);
    }
    let arguments = ["--exact", "--nocapture", "a_queue_survives_partitions_and_full_disks"].map(str::to_owned);
    let Some(place) = hosts::enter(&arguments) else { return };
    let faults = [(Fault::FullDisk, false), (Fault::Isolate, true), (Fault::CutLink, true), (Fault::FullDisk, true)];
    survive(Cluster::on_hosts(place, 3), &faults).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_an_empty_disk_serves_nothing_and_one_copy_acknowledges_nothing() {
    let mut cluster = Cluster::on_loopback(3);
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("t", spec("p")).await.expect("created");
    let jobs = (0..51).map(|number| format!("record {number}").into_bytes()).collect();
    cluster.settle().await;
    client.write(vec![(partition("t"), jobs)], None).await.expect("acknowledged");
    let end = client.read(&partition("t"), None, None, 1).await.expect("read").end;
    // Only the first member can form a cluster.
    for index in 0..3 {
        cluster.kill(index);
    }
    clear(&cluster.directory(0));
    cluster.start(0);
    cluster.start(1);
    let mut impatient = cluster.client(None, Duration::from_secs(4));
    assert_eq!(kind(impatient.read(&partition("t"), None, None, 1).await), Some(ErrorKind::Unavailable));
    cluster.start(2);
    let leader = cluster.leader("p").await;
    let copy = cluster.client(Some(0), WAIT_MAX).read_copy(&partition("t"), None, None, 1_000).await.expect("read");
    assert!(end >= 51 && copy.values.len() as u64 == end, "{} of {end} records", copy.values.len());
    for index in (0..3).filter(|index| *index != leader) {
        cluster.kill(index);
    }
    let error = append(&mut impatient, "t", "alone").await.expect_err("it has one copy");
    assert!(error.kind() == ErrorKind::Unavailable && error.may_have_taken_effect(), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_away_gets_the_deletions_policies_and_new_topics() {
    let mut cluster = Cluster::on_loopback(3);
    let mut client = cluster.client(None, WAIT_MAX);
    for topic in ["deleted", "recreated", "limited"] {
        client.create_topic(topic, spec("p")).await.expect("created");
        append(&mut client, topic, "old").await.expect("acknowledged");
    }
    let away = cluster.leader("p").await;
    cluster.kill(away);
    for topic in ["deleted", "recreated"] {
        client.delete_topic(topic).await.expect("deleted");
    }
    client.create_topic("recreated", spec("p")).await.expect("created");
    // There are so many changes that it needs a snapshot.
    for bytes in (1..=150).rev() {
        let limits = Limits { backlog_bytes: NonZeroU64::new(bytes), ..Limits::default() };
        client.set_limits("limited", limits).await.expect("changed");
    }
    append(&mut client, "recreated", "new").await.expect("acknowledged");
    cluster.start(away);
    cluster.settle().await;
    let mut own = cluster.client(Some(away), WAIT_MAX);
    let copy = own.read_copy(&partition("recreated"), None, None, 10).await.expect("read");
    assert!(!copy.values.is_empty() && copy.values.iter().all(|(_, value)| value[..] == *b"new"));
    assert_eq!(kind(append(&mut client, "deleted", "v").await), Some(ErrorKind::NotFound));
    let is_removed = async |cluster: &Cluster| {
        let mut entries = std::fs::read_dir(cluster.directory(away).join("data")).expect("listed").flatten();
        !entries.any(|entry| entry.file_name().to_string_lossy().starts_with("deleted"))
    };
    cluster.until("the deleted topic is removed", is_removed).await;
    let refused = append(&mut cluster.client(None, Duration::from_secs(2)), "limited", "v").await;
    assert_eq!(kind(refused), Some(ErrorKind::BacklogFull));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_requests_and_foreign_certificates_change_nothing() {
    let mut cluster = Cluster::on_loopback(1);
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("t", spec("p")).await.expect("created");
    client.create_topic("other", spec("q")).await.expect("created");
    let before = cluster.settle().await;
    let both = ["t", "other"].map(|topic| (partition(topic), vec![b"v".to_vec()])).to_vec();
    let results = [
        client.create_topic("t", spec("q")).await,
        client.create_topic("", spec("p")).await,
        client.create_topic("none", TopicSpec { partitions: 0, ..spec("p") }).await,
        client.delete_topic(&"x".repeat(2 << 20)).await,
        client.set_limits("missing", Limits::default()).await,
        client.write(both, None).await.map(drop),
        append(&mut client, "t", &"x".repeat(2 << 20)).await.map(drop),
    ];
    use ErrorKind::{Invalid, NotFound, TooLarge};
    assert_eq!(results.map(kind), [Invalid, Invalid, Invalid, Invalid, NotFound, Invalid, TooLarge].map(Some));

    // This client trusts the cluster, but the cluster does not trust it.
    let foreign = cluster.place.path().join("foreign");
    generate_certificates(&foreign, &["client".to_owned()]).expect("generated");
    std::fs::copy(cluster.place.path().join("tls/ca.pem"), foreign.join("ca.pem")).expect("copied");
    let address = cluster.members[0].parse().expect("valid");
    let mut stranger = Client::new(&[address], &Tls::load(&foreign, "client").expect("loaded"), Duration::ZERO);
    assert!(stranger.delete_topic("t").await.is_err());
    // A server has to have the certificate of its name.
    let misnamed = cluster.members[0].replace("a=", "b=");
    let mut status = Command::new(PROGRAM);
    status.args(["client", "--name", "client", "--certificates", "tls", "--members", &misnamed, "status"]);
    let output = status.current_dir(cluster.place.path()).output().expect("it starts");
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("certificate"));
    assert_eq!(cluster.settle().await.topics, before.topics);
    assert_eq!(client.read(&partition("t"), None, None, 1).await.expect("read").end, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_certificate_does_not_make_a_member() {
    let mut cluster = Cluster::on_loopback(3);
    let before = cluster.settle().await;
    cluster.kill(2);
    clear(&cluster.directory(2));
    let tls = cluster.place.path().join("tls");
    for kind in ["pem", "key"] {
        std::fs::copy(tls.join(format!("client.{kind}")), tls.join(format!("c.{kind}"))).expect("copied");
    }
    cluster.start(2);
    let is_refused = async |cluster: &Cluster| {
        std::fs::read_to_string(cluster.directory(2).with_extension("log"))
            .expect("read")
            .contains("c.pem is not for the DNS name c")
    };
    cluster.until("it is refused", is_refused).await;
    assert_eq!(cluster.client(Some(0), WAIT_MAX).status().await.expect("it responds").members, before.members);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_member_does_not_lead_on_the_word_of_one_that_was_away() {
    for part in ["", "data"] {
        let mut cluster = Cluster::on_loopback(3);
        let mut client = cluster.client(None, WAIT_MAX);
        client.create_topic("t", spec("p")).await.expect("created");
        append(&mut client, "t", "old").await.expect("acknowledged");
        let leader = cluster.leader("p").await;
        let [restored, away] = [1, 2].map(|step| (leader + step) % 3);
        cluster.kill(away);
        let counter = cluster.directory(restored).join("raft/identity");
        for _ in 0..20 {
            let before = std::fs::read(&counter).expect("read");
            cluster.until("it counts", async |_| std::fs::read(&counter).expect("read") != before).await;
        }
        cluster.kill(restored);
        let image = tempfile::tempdir().expect("a directory");
        let directory = cluster.directory(restored).join(part);
        copy(&directory, image.path());
        cluster.start(restored);
        let offset = append(&mut client, "t", "acknowledged").await.expect("acknowledged")[0];
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.kill(leader);
        cluster.kill(restored);
        clear(&directory);
        copy(image.path(), &directory);
        cluster.start(restored);
        cluster.start(away);
        let refused = append(&mut cluster.client(None, Duration::from_secs(6)), "t", "new").await;
        assert_eq!(kind(refused), Some(ErrorKind::Unavailable), "{part:?}");
        cluster.start(leader);
        cluster.settle().await;
        let read = client.read(&partition("t"), None, Some(offset), 1).await.expect("read");
        assert_eq!(read.values[0].1[..], *b"acknowledged");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_serves_only_its_own_member_and_cluster() {
    let mut cluster = Cluster::on_loopback(3);
    let mut other = Cluster::on_loopback(3);
    for cluster in [&mut cluster, &mut other] {
        cluster.settle().await;
        let counter = cluster.directory(2).join("raft/identity");
        for _ in 0..5 {
            let before = std::fs::read(&counter).expect("read");
            cluster.until("it counts", async |_| std::fs::read(&counter).expect("read") != before).await;
        }
        cluster.kill(2);
    }
    let before = cluster.client(Some(0), WAIT_MAX).status().await.expect("it responds").members;
    for (name, members) in [("c", cluster.members[2].clone()), ("b", cluster.members.join(","))] {
        let mut serve = Command::new(PROGRAM);
        serve.args(["serve", "--name", name, "--directory", "c", "--members", &members, "--certificates", "tls"]);
        serve.args(["--config", "settings.toml", "--listen", "127.0.0.1:0"]);
        let output = serve.current_dir(cluster.place.path()).output().expect("it starts");
        assert!(String::from_utf8_lossy(&output.stderr).contains("that of member c"), "{output:?}");
    }
    clear(&cluster.directory(2));
    copy(&other.directory(2), &cluster.directory(2));
    cluster.start(2);
    let log = cluster.directory(2).with_extension("log");
    let is_refused = async |_: &Cluster| std::fs::read_to_string(&log).expect("read").contains("of another cluster");
    cluster.until("it is refused", is_refused).await;
    assert_eq!(cluster.client(Some(0), WAIT_MAX).status().await.expect("it responds").members, before);
}
