//! The dashboard with an offline drive, a full disk, a bucket and a cluster.

use crate::served::{Editor, MIB, SIZE, Served, deleted};
use crate::server::reserve_port;
use serde_json::{Value, json};
use std::io::Write;
use std::time::Duration;
use strandline_cluster::{Address, Cluster, Tls, TopicConfig, generate_certificates};
use strandline_embed::Policy;
use strandline_testkit::mounted::Mounted;

#[test]
fn what_an_offline_drive_holds_is_unknown_and_not_zero() {
    let served = Served::new(3);
    let clicks = served.topic("clicks", 3, 1);
    for log in &clicks {
        served.node.commit("billing", log, 1).expect("committed");
    }
    served.ok("PUT /policies/small", json!({ "fields": { SIZE: MIB } }));
    let Some(mut editor) = served.page("").map(Editor) else { return };
    editor.0.wait_for_text("drives", "online");
    std::fs::rename(served.directory.path().join("1"), served.directory.path().join("away")).expect("renamed");
    editor.0.wait_for_state("bad");
    for (id, text) in [
        ("drives", "offline"),
        ("topics", "offline in 1 of 3 partitions"),
        ("topics", "at least "),
        ("figures", "without offline drives"),
        ("all", "the lag of its partitions is missing or outdated"),
    ] {
        editor.0.wait_for_text(id, text);
    }
    editor.0.screenshot("offline");
    editor.0.evaluate("location.hash = 'groups'");
    editor.0.wait_for_text("consumers", "billing");
    editor.0.wait_for_text("all", "the lag of its partitions is missing or outdated");
    editor.0.evaluate("location.hash = 'topic=clicks'");
    editor.0.wait_for_text("partitions", "Its drive is offline.");

    editor.0.activate("$('bind')");
    editor.0.click("#save");
    editor.wait_for_text("What this deletes is unknown.");
    editor.wait_for_text("is offline");
    editor.0.screenshot("offline-bind");
    editor.0.click("#confirm");
    editor.0.wait_for_text("binding", "It is bound to policy small.");
    editor.0.evaluate("location.hash = 'audit'");
    editor.0.wait_for_text("audit", "policy small");
    editor.0.wait_for_text("audit-warnings", "is offline");
    editor.0.assert_no_errors();
}

#[test]
fn a_full_disk_is_critical_and_a_lower_limit_can_still_be_set() {
    let Some(disk) = Mounted::new(512, &["mkfs.ext4", "-q", "-m0"], &[], "rw") else { return };
    let served = Served::at(tempfile::tempdir_in(disk.at("")).expect("a directory"), 1, |builder| builder);
    let clicks = served.topic("clicks", 1, 200);
    let Some(mut editor) = served.page("").map(Editor) else { return };
    let mut filler = std::fs::File::create(disk.at("filler")).expect("created");
    while filler.write_all(&[1; 1 << 16]).is_ok() {}
    editor.0.wait_for_text("state", "appends are rejected");
    editor.0.wait_for("store.alerts[0].code === 'disk_full' && $('figures').querySelector('.bad')");
    editor.0.wait_for_state("bad");
    editor.0.screenshot("full");

    editor.0.evaluate("location.hash = 'topic=clicks'");
    editor.0.activate("$('edit-policy')");
    editor.0.wait_for("draft.step === 'editing'");
    editor.set(SIZE, "1MiB");
    editor.0.click("#save");
    editor.wait_for_text("Save and delete");
    editor.0.click("#confirm");
    editor.0.wait_for_text("notice", "Policy logs is saved.");
    served.sweep();
    assert!(deleted(&clicks) > 0);
    editor.0.evaluate("location.hash = 'audit'");
    editor.0.wait_for_text("audit", "Retention size per partition: 1 MiB");
    editor.0.assert_no_errors();
}

#[cfg(feature = "remote")]
#[test]
fn a_bucket_has_its_tiles_and_fields_and_its_failure_is_a_warning() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (bucket, settings) = (directory.path().join("bucket"), directory.path().join("settings.toml"));
    std::fs::create_dir(&bucket).expect("created");
    let text = format!("remote.url = \"file://{}\"\nretention.interval = \"1s\"", bucket.display());
    std::fs::write(&settings, text).expect("written");
    let served = Served::at(directory, 1, |builder| builder.config_file(settings));
    let clicks = served.topic("clicks", 1, 10);
    served.ok("POST /topics/clicks/seal", Value::Null);
    let Some(mut editor) = served.editor("logs") else { return };
    editor.choose("remote.enabled", "true");
    editor.choose("cleanup", "compact");
    editor.0.click("#save");
    editor.wait_for_text("Tiered storage: a compacted topic");
    editor.choose("cleanup", "inherits");
    editor.set("remote.local_max_bytes", "0");
    editor.0.click("#save");
    editor.wait_until_closed();
    editor.0.evaluate("location.hash = ''");
    editor.0.wait_for_text("topics", "KiB remote");
    editor.0.wait_for_text("figures", "all sealed data is uploaded");

    // A file in place of the directory makes every upload fail.
    std::fs::rename(&bucket, bucket.with_file_name("away")).expect("renamed");
    std::fs::write(&bucket, "").expect("written");
    clicks[0].append("more").expect("stored");
    served.ok("POST /topics/clicks/seal", Value::Null);
    editor.0.wait_for("store.remote.error && $('figures').lastChild.querySelector('.bad')");
    editor.0.wait_for("store.alerts.some((alert) => alert.code === 'tiering' && alert.severity === 'warning')");
    editor.0.wait_for("['warning', 'bad'].includes($('state').className)");
    editor.0.screenshot("bucket");
    editor.0.assert_no_errors();
}

#[test]
fn a_member_leaves_policies_to_its_cluster_and_shows_the_loss_of_its_quorum() {
    let names = ["a", "b", "c"].map(str::to_owned);
    let certificates = tempfile::tempdir().expect("a temporary directory");
    let certificates = certificates.path().join("tls");
    generate_certificates(&certificates, &names).expect("generated");
    let ports = names.each_ref().map(|_| reserve_port());
    let mut addresses = Vec::<Address>::new();
    for (name, (_, address)) in names.iter().zip(&ports) {
        addresses.push(format!("{name}={address}").parse().expect("valid"));
    }
    let nodes = names.each_ref().map(|_| Served::new(1));
    let Some(mut browser) = nodes[0].page("topics") else { return };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let members = runtime.block_on(async {
        let mut members = Vec::new();
        for (name, served) in names.iter().zip(&nodes) {
            let tls = Tls::load(&certificates, name).expect("loaded");
            members.push(Cluster::builder(&served.node, &addresses, &tls).start().await.expect("started"));
        }
        for member in &members {
            member.ready().await.expect("it joins");
        }
        members
    });
    // The overview has the replicas of only 20 partitions.
    let config = TopicConfig::new(21).with_policy(Policy::default().with_max_age(Duration::from_secs(5_400)));
    crate::common::until(|| runtime.block_on(members[0].create_topic("orders", &config)).is_ok());

    browser.wait_for_text("topics", "1.5 h");
    browser.wait_for_text("topic-count", "1 topic and");
    browser.wait_for_text("replication", "orders");
    browser.screenshot("cluster-topics");
    browser.type_into("filter", "clicks");
    browser.wait_for_texts("#replication td", &[]);
    browser.wait_for_text("replication", "strandline replication list");
    browser.type_into("filter", "orders");
    browser.activate("$('topics').querySelector('a')");
    browser.wait_for_text("binding", "This topic belongs to the cluster.");
    browser.wait_for_texts("#binding button", &[]);
    browser.evaluate("location.hash = 'policies'");
    browser.wait_for_text("policies", "cluster");
    browser.wait_for_texts("#policies button", &["Edit", "Delete"]);

    browser.evaluate("location.hash = ''");
    let has_alert = |code, severity| {
        format!("store.alerts.some((alert) => alert.code === '{code}' && alert.severity === '{severity}')")
    };
    runtime.block_on(members[2].stop()).expect("stopped");
    browser.wait_for(&has_alert("cluster_member_down", "warning"));
    runtime.block_on(members[1].stop()).expect("stopped");
    browser.wait_for(&has_alert("cluster_no_quorum", "critical"));
    browser.wait_for_state("bad");
    browser.screenshot("cluster-outage");
    runtime.block_on(members[0].stop()).expect("stopped");
    browser.assert_no_errors();
}
