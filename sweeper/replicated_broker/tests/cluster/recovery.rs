//! The ways back after a loss.

use crate::harness::cluster::{Cluster, NAMES, WAIT_MAX};
use crate::{append, fail, fill, partition, spec, succeed, text, values, wipe};
use replicated_broker::Commit;
use std::os::unix::fs::FileExt;
use std::path::Path;
use strandline_cluster::TopicSpec;

/// The arguments of [`strandline_command`], one on each line.
const COMMAND_LINE: &str = "COMMAND_LINE";

/// Runs the `strandline` command, in a process without this one's `STRANDLINE_*` variables.
pub(crate) fn strandline(root: &Path, arguments: &[&str]) {
    let line = [&["strandline", "--root", root.to_str().expect("UTF-8")], arguments].concat();
    let mut command = std::process::Command::new(std::env::current_exe().expect("this program"));
    command
        .args(["--exact", "recovery::strandline_command", "--ignored"])
        .env_clear()
        .env(COMMAND_LINE, line.join("\n"));
    let output = command.output().expect("it starts");
    assert!(output.status.success() && text(&output).contains("1 passed"), "{arguments:?}: {}", text(&output));
}

#[test]
#[ignore = "the other tests run it as a child"]
fn strandline_command() {
    let line = std::env::var(COMMAND_LINE).expect("the arguments");
    let matches = strandline_ops::commands::syntax().try_get_matches_from(line.lines()).expect("valid");
    assert_eq!(strandline_ops::commands::run_matches(&matches).expect("it runs"), strandline_ops::error::Exit::Well);
}

fn back_up(cluster: &Cluster, index: usize) {
    let backups = cluster.directory(index).with_extension("backups");
    std::fs::create_dir(&backups).expect("created");
    strandline(&cluster.directory(index).join("data"), &["backup", backups.to_str().expect("UTF-8")]);
}

/// Leaves the member stopped.
fn restore(cluster: &mut Cluster, index: usize, flags: &[&str]) {
    wipe(cluster, index);
    let entries = std::fs::read_dir(cluster.directory(index).with_extension("backups")).expect("listed");
    let backup = entries.flatten().map(|entry| entry.path()).find(|path| path.is_dir()).expect("a backup");
    let data = cluster.directory(index).join("data");
    strandline(
        &data,
        &[&["restore", backup.to_str().expect("UTF-8"), "--to", data.to_str().expect("UTF-8")], flags].concat(),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_disk_continues_once_the_loss_of_two_is_accepted() {
    let mut cluster = Cluster::on_loopback(3);
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("t", spec("p")).await.expect("created");
    let mut written = fill(&mut client, "t", 100, 100).await;
    cluster.settle().await;
    assert!(succeed(&cluster, "accept-loss --yes").contains("no loss to accept"));
    for index in [0, 1] {
        wipe(&mut cluster, index);
    }
    cluster.start(0);
    let preview = fail(&cluster, "accept-loss");
    assert!(preview.contains("member c, which was in sync") && preview.contains("from offset 100 on"), "{preview}");
    fail(&cluster, "status");
    assert!(succeed(&cluster, "accept-loss --yes").contains("do not respond, and what only they have is lost: b."));
    append(&mut client, "t", "later").await.expect("acknowledged");
    written.push("later".to_owned());
    cluster.start(1);
    cluster.balance().await;

    // The new Raft group survives a restart, and the loss of the member that it came from.
    for index in 0..3 {
        cluster.kill(index);
    }
    wipe(&mut cluster, 2);
    let mut cluster = cluster.started();
    cluster.settle().await;
    assert_eq!(values(&mut client, "t").await, written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_return_after_an_accepted_loss_give_way() {
    let mut cluster = Cluster::on_loopback(3);
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("t", spec("p")).await.expect("created");
    append(&mut client, "t", "kept").await.expect("acknowledged");
    cluster.settle().await;
    cluster.kill(2);
    append(&mut client, "t", "lost").await.expect("acknowledged");
    cluster.kill(0);
    cluster.kill(1);
    cluster.start(2);
    assert!(succeed(&cluster, "accept-loss --yes").contains("from offset 1 on are lost"));
    cluster.start(0);
    cluster.start(1);
    cluster.settle().await;
    append(&mut client, "t", "new").await.expect("acknowledged");
    for index in 0..3 {
        let has_both = async |cluster: &Cluster| {
            let copy =
                cluster.client(Some(index), WAIT_MAX).read_copy(&partition("t"), None, None, 9).await.expect("read");
            copy.values.iter().map(|(_, value)| &value[..]).eq([&b"kept"[..], b"new"])
        };
        cluster.until("it has the new history", has_both).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_without_an_in_sync_copy_continues_from_an_outdated_one() {
    let mut cluster = Cluster::on_loopback(5);
    cluster.settle().await;
    let mut client = cluster.client(None, WAIT_MAX);
    succeed(&cluster, "create t --placement p --copies 3");
    append(&mut client, "t", "kept").await.expect("acknowledged");
    let in_sync = cluster.balance().await.placements["p"].in_sync.clone();
    let mut holders = Vec::from_iter((0..5).filter(|index| in_sync.contains(NAMES[*index])));
    let outdated = holders.remove(1);
    cluster.kill(outdated);
    append(&mut client, "t", "lost").await.expect("acknowledged");
    for index in &holders {
        wipe(&mut cluster, *index);
    }
    for index in holders.into_iter().chain([outdated]) {
        cluster.start(index);
    }
    let has_quorum = async |cluster: &Cluster| {
        let status = cluster.client(None, WAIT_MAX).cluster().status().await.expect("a status");
        status.members.values().all(|member| member.is_ready)
    };
    cluster.until("Raft works again", has_quorum).await;
    assert!(fail(&cluster, "status").contains("take no writes: p."));
    let report = succeed(&cluster, "accept-loss --yes");
    assert!(report.contains(&format!("member {}, which may lack", NAMES[outdated])), "{report}");
    assert!(!report.contains("starts anew"), "{report}");
    cluster.settle().await;
    assert_eq!(values(&mut client, "t").await, ["kept"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_restored_from_the_backups_of_its_members() {
    let mut cluster = Cluster::on_loopback(3);
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("jobs", TopicSpec { groups: vec!["workers".to_owned()], ..spec("p") }).await.expect("created");
    let before = cluster.settle().await.topics;
    // The backups are of different times. The latest differs from the one before, which is the leader's, only by a commit.
    let leader = cluster.leader("p").await;
    let latest = (leader + 1) % 3;
    for index in [(leader + 2) % 3, leader, latest] {
        if index != latest {
            append(&mut client, "jobs", NAMES[index]).await.expect("acknowledged");
        } else {
            let commit = Commit { group: "workers".to_owned(), partition: partition("jobs"), expected: None, next: 1 };
            client.write(Vec::new(), Some(commit)).await.expect("acknowledged");
        }
        back_up(&cluster, index);
    }
    append(&mut client, "jobs", "lost").await.expect("acknowledged");
    for index in 0..3 {
        restore(&mut cluster, index, &[]);
    }
    let mut cluster = cluster.started();
    assert!(fail(&cluster, "status").contains("accept-loss"));
    let report = succeed(&cluster, "accept-loss --yes");
    assert!(
        report.contains(&format!("of member {}", NAMES[latest])) && report.contains("from offset 2 on"),
        "{report}"
    );
    assert_eq!(cluster.settle().await.topics, before);
    let records = client.read(&partition("jobs"), Some("workers"), None, 9).await.expect("read");
    assert_eq!((records.committed, records.values.len()), (Some(1), 1));
    assert_eq!(append(&mut client, "jobs", "new").await.expect("acknowledged"), [2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_member_need_not_list_one_that_was_removed_after_the_backup() {
    let mut cluster = Cluster::on_loopback(4);
    cluster.settle().await;
    let mut client = cluster.client(None, WAIT_MAX);
    succeed(&cluster, "create t --placement p --copies 3");
    append(&mut client, "t", "kept").await.expect("acknowledged");
    let in_sync = cluster.balance().await.placements["p"].in_sync.clone();
    let restored = (1..4).find(|index| in_sync.contains(NAMES[*index])).expect("a holder");
    back_up(&cluster, restored);
    cluster.remove(0).await;
    for index in 0..4 {
        wipe(&mut cluster, index);
    }
    restore(&mut cluster, restored, &[]);
    cluster.start(restored);
    let report = succeed(&cluster, "accept-loss --yes");
    assert!(report.contains("what only they have is lost: a, "), "{report}");
    for index in (1..4).filter(|index| *index != restored) {
        cluster.start(index);
    }
    append(&mut client, "t", "new").await.expect("acknowledged");
    succeed(&cluster, "remove-member a");
    cluster.settle().await;
    assert_eq!(values(&mut client, "t").await, ["kept", "new"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hold_of_one_restored_member_stops_retention_on_every_leader() {
    let mut cluster = Cluster::on_loopback(3);
    let mut client = cluster.client(None, WAIT_MAX);
    let mut written = Vec::new();
    for topic in ["p", "q"] {
        client.create_topic(topic, spec(topic)).await.expect("created");
        written = fill(&mut client, topic, 60, 100_000).await;
    }
    cluster.settle().await;
    back_up(&cluster, 0);
    for index in 1..3 {
        wipe(&mut cluster, index);
    }
    restore(&mut cluster, 0, &["--hold-retention"]);
    let mut cluster = cluster.started();
    succeed(&cluster, "accept-loss --yes");
    assert_eq!(cluster.balance().await.members["a"].leads, 1);
    for topic in ["p", "q"] {
        succeed(&cluster, &format!("set-limits {topic} --max-bytes {}", 1 << 20));
    }
    // Retention runs every second.
    tokio::time::sleep(std::time::Duration::from_secs(4)).await;
    for topic in ["p", "q"] {
        assert!(values(&mut client, topic).await == written, "{topic} has lost records");
    }
    strandline(&cluster.directory(0).join("data"), &["policy", "delete", "strandline:hold"]);
    for topic in ["p", "q"] {
        let has_expired = async |_: &Cluster| client.read(&partition(topic), None, Some(0), 1).await.is_err();
        cluster.until("they expire", has_expired).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_lost_only_its_raft_log_joins_as_a_new_node() {
    let mut cluster = Cluster::on_loopback(3);
    cluster.settle().await;
    succeed(&cluster, "create t");
    let before = cluster.settle().await.members;
    cluster.until("it has joined", async |cluster| cluster.log(1).contains("has joined")).await;
    cluster.kill(1);
    std::fs::remove_dir_all(cluster.directory(1).join("raft/log")).expect("removed");
    cluster.start(1);
    let after = cluster.settle().await.members;
    assert!(after["b"] != before["b"] && after["a"] == before["a"], "{before:?}, {after:?}");
}

/// Flips a bit in the record that begins with `start`, once that is in a segment's file.
fn corrupt(data: &Path, start: &[u8]) -> bool {
    let list = |path: &Path| std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let segments =
        list(data).filter(|path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"t-r0")));
    for path in Vec::from_iter(segments).iter().flat_map(|segment| list(segment)) {
        let bytes = std::fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(start.len()).position(|window| window == start) {
            let file = std::fs::File::options().write(true).open(path).expect("opened");
            file.write_all_at(&[bytes[at] ^ 1], at as u64).and_then(|()| file.sync_all()).expect("written");
            return true;
        }
    }
    false
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_copy_is_replaced_once_a_read_or_a_scrub_finds_it() {
    let mut cluster = Cluster::on_loopback(3);
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("t", spec("p")).await.expect("created");
    let written = fill(&mut client, "t", 1_500, 10_000).await;
    // A restart empties the caches.
    for index in 0..3 {
        cluster.kill(index);
    }
    let mut cluster = cluster.started();
    let leader = cluster.leader("p").await;
    let data = |cluster: &Cluster, index| cluster.directory(index).join("data");
    for (index, is_scrubbed) in [(leader, false), ((leader + 1) % 3, true)] {
        cluster
            .until("the record is written back", async |cluster| corrupt(&data(cluster, index), b"record 7 x"))
            .await;
        if is_scrubbed {
            let path = cluster.place.path().join("settings.toml");
            let settings = std::fs::read_to_string(&path).expect("read");
            std::fs::write(path, settings + "scrub.interval = \"1s\"\nscrub.round = \"2s\"\n").expect("written");
            cluster.kill(index);
            cluster.start(index);
        } else {
            assert!(values(&mut client, "t").await == written);
        }
        cluster.until("it is repaired", async |cluster| cluster.log(index).contains("is corrupt, and is copied")).await;
        cluster.settle().await;
        let copy =
            cluster.client(Some(index), WAIT_MAX).read_copy(&partition("t"), None, Some(7), 1).await.expect("read");
        assert_eq!(copy.values[0].1[..], *written[7].as_bytes());
    }
}
