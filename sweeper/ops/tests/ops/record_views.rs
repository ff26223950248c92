//! The tools show the records that are there, as they are.

use crate::common::until;
use crate::host::Host;
use crate::server::{TestServer, get, log_of};
use strandline::{Cleanup, Record, Store};
use strandline_embed::Policy;
use strandline_ops::dashboard::Overview;
use strandline_ops::service::AdminService;
use strandline_sweeper::node::{NewPolicy, Node};
use strandline_sweeper::schedule::Schedule;

#[test]
fn dump_keeps_long_numbers_exact_and_escapes_bidirectional_overrides() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let log = node.log("t", 0).expect("created");
    let long = ["123456789012345678901234567890", "0.1234567890123456789012"];
    for value in [
        long[0],
        &format!("{{\"n\": [{}]}}", long[1]),
        r#"{"n": 1.50, "s": "\"123456789012345678901234"}"#,
        "a\u{202e}b",
    ] {
        log.append(value).expect("appended");
    }
    node.close().expect("closed");
    for format in [&[][..], &["--json"]] {
        let out = host.succeed("a", &[format, &["dump", "t", "--values", "json"]].concat());
        assert!(long.iter().all(|number| out.contains(number)) && out.contains(r#"{"n":1.5,"#), "{out}");
        assert!(!out.contains('\u{202e}') && out.contains("202e"), "{out}");
    }
}

#[test]
fn the_newest_page_of_a_compacted_topic_is_full() {
    let fill = |store: &Store| {
        let log = log_of(store, "t");
        let fields = strandline::Fields::from(&Policy::default().with_cleanup(Cleanup::Compact));
        store.policies().define("compacted", fields, "a test").expect("defined");
        store.policies().bind(&log.id().topic, "compacted", "a test").expect("bound");
        let mut batch = log.batch();
        for number in 0..600 {
            let key = number.min(100).to_string();
            batch.push(&Record { key: Some(key.as_bytes()), value: Some(b"v"), ..Record::default() }).expect("it fits");
        }
        log.append_blocking(batch.build().expect("a batch")).expect("appended");
        log.seal().wait().expect("sealed");
    };
    let server = TestServer::with(fill, Schedule::default());
    let offsets = || {
        let page = get(server.address, "/records?topic=t&partition=0", &server.administrator).body;
        let page: serde_json::Value = serde_json::from_str(&page).expect("JSON");
        Vec::from_iter(
            page["records"].as_array().expect("records").iter().filter_map(|record| record["offset"].as_u64()),
        )
    };
    until(|| {
        server.sweeper.compaction().inspect(|worker| worker.nudge());
        !offsets().contains(&598)
    });
    assert_eq!(offsets(), Vec::from_iter((81..100).chain([599])));
}

#[test]
fn a_deleted_topic_leaves_the_metrics() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let has_series = || node.metrics().expect("open").contains("topic=\"clicks\"");
    node.log("clicks", 0).expect("created");
    assert!(has_series());
    node.delete_topic("clicks").expect("deleted");
    until(|| !has_series());
}

#[test]
fn the_dashboard_counts_the_writes_of_all_drives() {
    let host = Host::new();
    let config = strandline::Config { shards: 1, ..crate::server::small(&host.path("a")) };
    let options = config.write_route(strandline::WriteRoute::Direct);
    let node = Node::open_drives(options, &[host.path("b")]).expect("opened");
    for log in node.ensure_topic(&crate::server::topic("t"), 2, &NewPolicy::Inherited, "test").expect("created") {
        let mut batch = log.batch();
        batch.push(&strandline::Record { value: Some(&[7; 8_000]), ..Default::default() }).expect("fits");
        log.append_blocking(batch.build().expect("built")).expect("appended");
    }
    let pulse = node.pulse(std::time::Duration::from_secs(10), || None).expect("started");
    let service = AdminService::new(node.store().clone(), None, Default::default());
    let overview = Overview::new(pulse.into()).read(&service).expect("read");
    let writes = &serde_json::from_slice::<serde_json::Value>(&overview).expect("JSON")["writes"];
    let has_both = |field: &str| writes[field].as_u64() >= Some(16_000);
    assert!(writes["route"] == "direct" && has_both("appended_bytes") && has_both("direct_bytes"), "{writes}");
}
