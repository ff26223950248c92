//! Tests the dashboard in a browser. These tests are skipped if Chromium is not installed.

use crate::browser::Browser;
use crate::server::{TestServer, append, get, log_of, topic};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use strandline::{Evidence, Fields, ObservedDirectory, PolicyName, Record, Store, Topic};
use strandline_embed::{Policy, Strandline};
use strandline_ops::error::OpsError;
use strandline_ops::http::{Access, Budget, HttpApi, Token};
use strandline_ops::request::Role;
use strandline_ops::service::{AdminService, Application, ConsumerLag, GroupMember};
use strandline_sweeper::schedule::Schedule;
use strandline_testkit::mounted::Mounted;

fn fields(json: &str) -> Fields {
    serde_json::from_str(json).expect("fields")
}

/// Creates `topics` topics and binds some of them to policies, one of which is undefined.
fn fill(store: &Store, topics: usize) {
    let policies = store.policies();
    for (name, definition) in [
        (
            "short",
            r#"{"retention.max_age_ms": 3600000, "retention.max_bytes": null, "retention.segment_max_age_ms": 60000}"#,
        ),
        ("week", r#"{"retention.max_age_ms": 604800000, "retention.max_bytes": 10737418240}"#),
        ("keyed", r#"{"cleanup": "compact", "min_cleanable_dirty_ratio": "0.3", "retention.max_age_ms": null}"#),
        ("gone", "{}"),
    ] {
        policies.define(name, fields(definition), "test").expect("a policy");
    }
    std::thread::scope(|scope| {
        for part in 0..8 {
            scope.spawn(move || {
                (part..topics)
                    .step_by(8)
                    .for_each(|number| append(store, &name(number), &vec![b'x'; 1 + number * 7919 % 30_000]))
            });
        }
    });
    for number in 0..topics {
        let policy = ["short", "week", "keyed", "gone"].get(number % 7);
        policy.iter().for_each(|policy| drop(policies.bind(&topic(&name(number)), policy, "test").expect("bound")));
    }
    (0..topics).step_by(5).for_each(|number| drop(log_of(store, &name(number)).seal().wait().expect("sealed")));
    policies.delete("gone", true, "test").expect("deleted");
    assert!(!policies.list().expect("policies").definitions.contains_key(&PolicyName::new("gone").expect("a name")));
}

fn name(number: usize) -> String {
    let kinds =
        ["orders", "clicks", "payments.eu", "telemetry_raw", "<img src=x onerror=alert(1)>", "audit-log", "mail"];
    format!("{}.{number}", kinds[number % kinds.len()])
}

/// Quarantines an empty directory that is named like a segment.
fn orphan(store: &Store, root: &Path) {
    std::fs::create_dir(root.join("ghost-r0-s7")).expect("a directory");
    let entry =
        store.survey_root().expect("a listing").into_iter().find(|entry| entry.name == "ghost-r0-s7").expect("it");
    let seen = ObservedDirectory { evidence: Evidence::Empty, ctime_ms: entry.ctime_ms };
    let until_ms = store.now().wall_ms + 20 * 3_600_000;
    store.give_up_directory("ghost-r0-s7", seen, until_ms).expect("quarantined");
}

/// Loads the page, and returns the milliseconds until it showed the topics.
fn load(browser: &mut Browser, server: &TestServer) -> f64 {
    browser.set_viewport(1_400, 900, "dark");
    browser.navigate("about:blank");
    browser.navigate(&format!("http://{}/#token={}", server.address, server.administrator));
    browser.wait_for(
        "performance.getEntriesByName('shown').length && document.querySelectorAll('#topics tbody tr').length",
    );
    browser.evaluate("performance.getEntriesByName('shown')[0].startTime").as_f64().expect("a time")
}

#[test]
#[ignore = "a benchmark, which needs an idle machine"]
fn benchmark_a_thousand_topics_are_shown_within_a_second() {
    let _exclusive = crate::server::load_test();
    let Some(mut browser) = Browser::start() else { return };
    let server = TestServer::with(|store| fill(store, 1_000), Schedule::default());
    let load_times_ms: Vec<f64> = (0..5).map(|_| load(&mut browser, &server)).collect();
    println!("a thousand topics after {load_times_ms:.0?} ms");
    assert!(load_times_ms.iter().any(|ms| *ms < 1_000.0));
}

#[test]
fn a_thousand_topics_are_shown_without_browser_errors() {
    let _exclusive = crate::server::load_test();
    let Some(mut browser) = Browser::start() else { return };
    let server = TestServer::with(|store| fill(store, 1_000), Schedule::default());
    orphan(&server.store, server.root.path());
    server.append(300);
    std::thread::sleep(Duration::from_millis(500));
    server.append(300);
    load(&mut browser, &server);
    assert_eq!(browser.evaluate("location.hash"), "", "the token does not stay in the address");
    let height = browser.evaluate("document.documentElement.scrollHeight");
    assert!(height.as_u64() <= Some(2 * 768), "{height} px are more than two screens");
    browser.screenshot("wide-dark");
    browser.set_viewport(1_400, 900, "light");
    browser.screenshot("wide-light");
    browser.set_viewport(390, 844, "dark");
    browser.wait_for("document.querySelector('#latency').getAttribute('viewBox')?.startsWith('0 0 3')");
    assert_eq!(
        browser.evaluate("document.documentElement.scrollWidth <= innerWidth"),
        true,
        "the page fits a phone's width"
    );
    browser.screenshot("phone-dark");
    browser.evaluate("document.querySelector('#topics .pager a').click()");
    browser.wait_for("document.querySelectorAll('#topics tbody tr').length === 20");
    browser.evaluate("document.querySelectorAll('#topics .pager button')[1].click()");
    browser.wait_for("/21 to 40 of 1.?001/.test(document.querySelector('#topics .pager').innerText)");
    browser
        .evaluate("document.querySelector('#filter').value = 'onerror'; document.querySelector('#filter').oninput()");
    browser.wait_for("document.querySelector('#topics .pager').innerText.includes('1 to 20 of 143')");
    assert_eq!(
        browser.evaluate("document.querySelectorAll('#topics img').length"),
        0,
        "markup in a name is shown as text"
    );
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn an_orphan_is_restored_and_a_policy_changed_by_hand() {
    let Some(mut browser) = Browser::start() else { return };
    let server = TestServer::with(|store| fill(store, 12), Schedule::default());
    orphan(&server.store, server.root.path());
    browser.set_viewport(1_000, 800, "dark");
    browser.navigate(&format!("http://{}/", server.address));
    browser.wait_for("!document.querySelector('#entry').hidden");
    browser.screenshot("entry");
    let enter = |token: &str| {
        format!(
            "document.querySelector('#token').value = {}; document.querySelector('#entry').requestSubmit()",
            json!(token)
        )
    };
    browser.evaluate(&enter(&server.reader));
    browser.wait_for("document.querySelector('#alerts li')");
    browser.evaluate("location.hash = 'policies'");
    browser.wait_for("document.querySelector('#policies td')");
    browser.evaluate("location.hash = 'storage'");
    browser.wait_for("document.querySelectorAll('#orphans tbody tr').length === 1");
    let warnings = browser.evaluate("document.querySelectorAll('#alerts li.warning').length");
    browser.wait_for_text("state", &format!("{warnings} warning"));
    assert_eq!(
        browser.evaluate("document.querySelectorAll('#orphans button, #policies button').length"),
        0,
        "a reader changes nothing"
    );
    browser.click("#sign-out");
    browser.evaluate(&enter(&server.administrator));
    browser.wait_for("document.querySelector('#orphans button')");
    browser.evaluate("document.querySelector('#orphans button').click()");
    browser.wait_for("document.querySelector('#orphans').innerText.includes('restored')");
    assert!(server.root.path().join("ghost-r0-s7").is_dir());
    let change = "[...document.querySelectorAll('#policies tr')].find((row) => row.innerText.includes('week')).querySelector('button').click()";
    browser.evaluate("location.hash = 'policies'");
    browser.wait_for("document.querySelector('#policies button')");
    browser.evaluate(change);
    browser.wait_for("draft.step === 'editing'");
    browser.screenshot("editor");
    let set = |field: &str, state: &str, value: &str| {
        format!(
            "{{ const state = document.getElementById('field-{field}'); state.value = '{state}'; state.onchange(); \
             state.nextElementSibling.querySelector('input').value = '{value}' }}"
        )
    };
    browser.evaluate(&set("retention.segment_max_age_ms", "is", "5 s"));
    browser.evaluate("document.querySelector('#save').click()");
    browser.wait_for_text("refusal", "Segment roll time: it must be at least 1m, or off.");
    browser.evaluate(&set("retention.segment_max_age_ms", "is", "2 Hours"));
    browser.evaluate(&set("retention.max_age_ms", "off", ""));
    browser.evaluate(&set("retention.max_bytes", "inherits", ""));
    browser.evaluate("document.querySelector('#save').click()");
    browser.wait_for("!document.querySelector('#editor').open");
    let policies = server.store.policies().list().expect("policies");
    let week = &policies.definitions[&PolicyName::new("week").expect("a name")];
    assert_eq!(
        *week,
        fields(r#"{"retention.max_age_ms": null, "retention.segment_max_age_ms": 7200000}"#)
            .policy(&[])
            .expect("a policy")
    );
    let expected = |error: &String| error.contains("400 (Bad Request)") || error.contains("401 (Unauthorized)");
    assert!(browser.errors.iter().all(expected), "{:?}", browser.errors);
}

/// Reports a `bytes_out` value that the test controls.
#[derive(Debug, Default)]
struct Broker(AtomicU64);

impl Application for Broker {
    fn create_topic(&self, _: &Topic, _: u32, _: &str) -> Result<(), OpsError> {
        unreachable!("the dashboard creates no topics")
    }

    fn delete_topic(&self, _: &Topic, _: &str) -> Result<(), OpsError> {
        unreachable!("the dashboard deletes no topics")
    }

    fn groups(&self) -> BTreeMap<String, usize> {
        [("billing".to_owned(), 2)].into()
    }

    fn commit_offsets(&self, _: &str, _: &Topic, _: &BTreeMap<u32, u64>) -> Result<(), OpsError> {
        unreachable!("the dashboard commits nothing")
    }

    fn members(&self, _: &str) -> Vec<GroupMember> {
        let mut member = GroupMember::default();
        member.client = "<b>till</b>".to_owned();
        vec![member]
    }

    fn bytes_out(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed))
    }
}

#[test]
fn throughput_partitions_and_the_total_lag_of_a_group_are_shown() {
    let Some(mut browser) = Browser::start() else { return };
    let (server, broker) = (TestServer::new(), Arc::new(Broker::default()));
    // More partitions than the page lists, so that the total cannot come from that list.
    let logs = server.store.create_topic(&topic("wide"), 30).expect("created");
    for log in &logs {
        let mut batch = log.batch();
        (0..5).for_each(|_| batch.push(&Record::default()).expect("pushed"));
        log.append_blocking(batch.build().expect("a batch")).expect("appended");
    }
    let service = AdminService::new(server.store.clone(), None, Schedule::default())
        .with_consumers(move || logs.iter().map(|log| ConsumerLag::new("billing", log, 1)).collect())
        .with_application(broker.clone());
    let token = Token::random().expect("a token");
    let access = Access::parse(&token.line("ann", Role::Reader), Budget::default()).expect("access");
    let address = server.also(
        HttpApi::open(service.with_sampling_interval(Duration::from_millis(200)), access)
            .expect("an HTTP API")
            .router(),
    );
    let since = Instant::now();
    // Generate traffic until a throughput sample includes it.
    let rate = loop {
        server.append(1);
        broker.0.fetch_add(1 << 20, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(100));
        let overview: Value = serde_json::from_str(&get(address, "/overview", token.reveal()).body).expect("JSON");
        if let Some(busy) = overview["throughput"]
            .as_array()
            .expect("samples")
            .iter()
            .skip(1)
            .find(|sample| sample["bytes_out"] != 0 && sample["bytes_in"] != 0)
        {
            break busy.clone();
        }
        assert!(since.elapsed() < Duration::from_secs(60), "{overview}");
    };
    assert!(
        rate["bytes_out"].as_u64() > rate["bytes_in"].as_u64()
            && rate["bytes_in"].as_u64() > rate["records_in"].as_u64(),
        "{rate}"
    );
    browser.navigate(&format!("http://{address}/#token={}", token.reveal()));
    browser.wait_for("document.querySelectorAll('#throughput path').length === 2");
    let mut text = |selector: &str| {
        browser.evaluate(&format!("[...document.querySelectorAll('{selector}')].map((cell) => cell.innerText)"))
    };
    assert_eq!(text("#groups td"), json!(["billing", "2", "30", "120"]));
    let partitions = text("#topics td:nth-child(3)");
    assert!(partitions == json!(["30", "1"]) || partitions == json!(["1", "30"]), "{partitions}");
    assert!(
        text("#figures strong").as_array().expect("figures")[..2]
            .iter()
            .all(|rate| rate.as_str().is_some_and(|rate| rate.ends_with("B/s")))
    );
    browser.evaluate("document.querySelector('#groups a').click()");
    browser.wait_for("document.querySelector('#members').innerText.includes('<b>till</b>')");
    browser.wait_for("document.querySelector('#lags .pager').innerText.includes('of 30')");
    browser.screenshot("group");
    browser.evaluate("document.querySelector('#lags a').click()");
    browser.wait_for("document.querySelector('#readers').innerText.includes('120')");
    assert_eq!(browser.evaluate("document.querySelector('#browse').hidden"), true, "a reader gets no records");
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn an_administrator_reads_records_by_offset_or_time_as_text() {
    let Some(mut browser) = Browser::start() else { return };
    let server = TestServer::new();
    let log = log_of(&server.store, "..");
    let mut batch = log.batch();
    for day in 0..50 {
        let value = Some(&b"<img src=x onerror=alert(1)>\x1b"[..]);
        batch.push(&Record { value, timestamp_ms: Some(day * 86_400_000), ..Record::default() }).expect("space");
    }
    log.append_blocking(batch.build().expect("a batch")).expect("durable");
    assert_eq!(get(server.address, "/records?topic=..&partition=0", &server.reader).status, 403);
    browser.set_viewport(1_400, 900, "light");
    browser.navigate(&format!("http://{}/#token={}&topic=..", server.address, server.administrator));
    browser.wait_for("document.querySelector('#settings').innerText.includes('Retention time')");
    let starts_at = |offset: u64| format!("document.querySelector('#records td').innerText === '{offset}'");
    for (from, first) in [("", 30), ("1970-01-11", 10), ("7", 7)] {
        browser.evaluate(&format!(
            "document.querySelector('#from').value = '{from}'; document.querySelector('#browse').requestSubmit()"
        ));
        browser.wait_for(&starts_at(first));
    }
    browser.evaluate("document.querySelector('#records button').click()");
    browser.wait_for(&starts_at(27));
    browser.screenshot("topic");
    assert_eq!(
        browser.evaluate("document.querySelector('#records pre').innerText"),
        "<img src=x onerror=alert(1)>\\x1b"
    );
    assert_eq!(browser.errors, Vec::<String>::new());
}

/// Opens a node that serves the dashboard. The token is a reader's.
fn served_node(directory: &Path) -> (Strandline, SocketAddr, Token) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let token = Token::random().expect("a token");
    let access = Access::parse(&token.line("ann", Role::Reader), Budget::default()).expect("access");
    let node = Strandline::builder(directory.join("data")).http(listener, access).open().expect("opened");
    (node, address, token)
}

#[test]
fn the_page_of_a_queue_says_how_full_it_is_and_which_group_it_waits_for() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (node, address, token) = served_node(directory.path());
    let slow = "<img src=x onerror=alert(1)>";
    let limit = Policy::default().with_backlog_max_bytes(64 << 10);
    let jobs = node.create_queue("jobs", 1, &limit, &["fast", slow]).expect("created").remove(0);
    let unread = node.create_queue("unread", 1, &limit, &[]).expect("created").remove(0);
    node.create_queue("empty", 1, &Policy::default(), &["fast"]).expect("created");
    node.create_topic("plain", 1, &Policy::default()).expect("created");
    for log in [&jobs, &unread] {
        log.append(vec![0_u8; 80 << 10]).expect("stored");
    }
    node.commit("fast", &jobs, 1).expect("committed");

    let queue_of = |name: &str| {
        let response = get(address, &format!("/overview/topic?name={name}"), token.reveal());
        assert_eq!(response.status, 200, "{}", response.body);
        let page: Value = serde_json::from_str(&response.body).expect("JSON");
        page["queue"].clone()
    };
    for (name, group) in [("jobs", Some(slow)), ("unread", None)] {
        let queue = queue_of(name);
        assert_eq!(queue["has_groups"], group.is_some(), "{queue}");
        assert_eq!(queue["backlog"]["group"].as_str(), group, "{queue}");
        assert!(queue["backlog"]["ratio"].as_f64() >= Some(1.0), "{queue}");
    }
    assert_eq!(queue_of("empty"), json!({ "backlog_max_bytes": null, "has_groups": true, "backlog": null }));
    assert!(queue_of("plain").is_null());

    let Some(mut browser) = Browser::start() else { return };
    let shows = |text: &str| format!("document.querySelector('#queue').innerText.includes({})", json!(text));
    browser.navigate(&format!("http://{address}/#token={}&topic=jobs", token.reveal()));
    browser.wait_for(&shows(&format!("% full: its limit is 64 KiB per partition. It waits for group {slow}")));
    assert_eq!(browser.evaluate("document.querySelectorAll('#queue img').length"), 0, "markup is shown as text");
    browser.screenshot("queue");
    browser.evaluate("location.hash = 'topic=unread'");
    browser.wait_for(&shows("% full: its limit is 64 KiB per partition. It has no consumer group"));
    browser.evaluate("location.hash = 'topic=plain'");
    browser.wait_for("document.querySelector('#subject').innerText === 'Topic plain'");
    browser.wait_for("document.querySelector('#partitions td')");
    assert_eq!(browser.evaluate("document.querySelector('#queue').textContent"), "");
    assert_eq!(browser.errors, Vec::<String>::new());
}

fn overview_of(address: SocketAddr, token: &str) -> Value {
    serde_json::from_str(&get(address, "/overview", token).body).expect("JSON")
}

/// The severity of the alert whose message contains `text`.
fn severity_of<'a>(overview: &'a Value, text: &str) -> Option<&'a str> {
    let alerts = overview["alerts"].as_array().expect("alerts");
    alerts.iter().find(|alert| alert["message"].as_str().expect("a message").contains(text))?["severity"].as_str()
}

fn texts(browser: &mut Browser, selector: &str) -> Value {
    browser.evaluate(&format!("[...document.querySelectorAll({})].map((part) => part.textContent)", json!(selector)))
}

#[test]
fn discard_is_a_note_that_leaves_the_header_green_and_nobarrier_is_a_warning() {
    for (option, severity, header) in [("discard", "note", "good"), ("nobarrier", "warning", "warning")] {
        let Some(image) = Mounted::new(256, &["mkfs.ext4", "-q", "-O", "^fast_commit"], &[], option) else { return };
        let server =
            TestServer::at(tempfile::tempdir_in(image.at("")).expect("a directory"), |_| {}, Schedule::default());
        let overview = overview_of(server.address, &server.reader);
        assert_eq!(severity_of(&overview, &format!("`{option}`")), Some(severity), "{overview}");

        let Some(mut browser) = Browser::start() else { continue };
        load(&mut browser, &server);
        browser.wait_for_state(header);
        let code = texts(&mut browser, &format!("#alerts li.{severity} code"));
        assert!(code.as_array().expect("a list").contains(&json!(option)), "{code}");
        assert_eq!(browser.evaluate("document.querySelector('#notes').open"), false);
    }
}

#[test]
fn a_full_queue_is_critical_and_comes_first_and_its_names_stay_text() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (node, address, token) = served_node(directory.path());
    let group = "a `<img src=x onerror=alert(1)>` <b>b</b> c`d";
    let limit = Policy::default().with_backlog_max_bytes(64 << 10);
    let jobs = node.create_queue("jobs", 1, &limit, &[group]).expect("created").remove(0);
    jobs.append(vec![0_u8; 80 << 10]).expect("stored");
    let larger = node.create_topic("larger", 1, &Policy::default()).expect("created").remove(0);
    larger.append(vec![0_u8; 200 << 10]).expect("stored");

    let overview = overview_of(address, token.reveal());
    assert_eq!(overview["alerts"][0]["code"], "queue_held", "{overview}");
    assert_eq!(overview["alerts"][0]["severity"], "critical");
    let warnings = overview["warnings"].as_array().expect("warnings");
    assert_eq!(overview["alerts"].as_array().map(Vec::len), Some(warnings.len()));
    assert!(warnings.contains(&overview["alerts"][0]["message"]));

    let Some(mut browser) = Browser::start() else { return };
    browser.navigate(&format!("http://{address}/#token={}", token.reveal()));
    browser.wait_for("document.querySelector('#warnings li.critical')");
    browser.screenshot("critical");
    browser.wait_for_state("bad");
    assert_eq!(texts(&mut browser, "#topics td:first-child"), json!(["jobs full: rejects appends", "larger"]));
    assert_eq!(texts(&mut browser, "#topics td:last-child")[0], "once consumed");
    let code = json!(["<img src=x onerror=alert(1)>", "strandline group delete GROUP --topic TOPIC"]);
    assert_eq!(texts(&mut browser, "#warnings .critical code"), code);
    let text = texts(&mut browser, "#warnings .critical");
    assert!(text[0].as_str().is_some_and(|text| text.contains("<b>b</b> c`d")), "{text}");
    assert_eq!(browser.evaluate("document.querySelectorAll('img').length"), 0);
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn the_overview_omits_internal_topics_and_says_which_limit_deletes_next() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (node, address, token) = served_node(directory.path());
    let week = Policy::default().with_max_age(Duration::from_secs(7 * 86_400));
    for (name, max_bytes, bytes) in [("busy", 1 << 20, 200 << 10), ("quiet", 1 << 40, 1)] {
        let policy = week.clone().with_max_bytes(max_bytes);
        let log = node.create_topic(name, 1, &policy).expect("created").remove(0);
        log.append(vec![0_u8; bytes]).expect("stored");
        node.commit("readers", &log, 1).expect("committed");
    }
    let overview = overview_of(address, token.reveal());
    let topics = overview["topics"].as_array().expect("topics");
    let busy = topics.iter().find(|topic| topic["topic"] == "busy").expect("the topic");
    assert!(busy["forecast"]["by_size"].as_u64() > Some(0) && busy["forecast"]["next_ms"].is_null(), "{busy}");
    assert!(busy["horizon"]["by_size"] == 0 && busy["horizon"]["next_ms"].is_u64(), "{busy}");

    let Some(mut browser) = Browser::start() else { return };
    browser.navigate(&format!("http://{address}/#token={}", token.reveal()));
    browser.wait_for("document.querySelector('#topics td')");
    assert_eq!(texts(&mut browser, "#topics td:first-child"), json!(["busy", "quiet"]));
    let next = texts(&mut browser, "#topics td:last-child");
    assert!(next[0] == "at size limit" && next[1].as_str().is_some_and(|text| text.starts_with("within")), "{next}");
    assert_eq!(browser.evaluate("time(6.999 * 864e5)"), "7 d");
    browser.evaluate("document.querySelector('#topics .pager a').click()");
    browser.wait_for("document.querySelector('#topics .internal')");
    assert_eq!(texts(&mut browser, "#topics td:first-child")[2], "__consumer_offsets internal");
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn the_next_expiry_of_a_queue_names_the_limit_that_deletes_unread_jobs() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (node, address, token) = served_node(directory.path());
    let by_age = Policy::default().with_max_age(Duration::from_secs(3_600));
    let by_size = Policy::default().with_max_bytes(1 << 30);
    for (name, policy, bytes) in
        [("aged", &by_age, 3_000), ("sized", &by_size, 2_000), ("plain", &Policy::default(), 1_000)]
    {
        let log = node.create_queue(name, 1, policy, &["workers"]).expect("created").remove(0);
        log.append(vec![0_u8; bytes]).expect("stored");
    }
    node.create_queue("empty", 1, &by_age, &["workers"]).expect("created");

    let Some(mut browser) = Browser::start() else { return };
    browser.set_viewport(1_400, 900, "light");
    browser.navigate(&format!("http://{address}/#token={}", token.reveal()));
    browser.wait_for("document.querySelector('#topics td')");
    browser.screenshot("queues");
    assert_eq!(texts(&mut browser, "#topics td:first-child"), json!(["aged", "sized", "plain", "empty"]));
    let next = texts(&mut browser, "#topics td:last-child");
    assert!(
        next[0].as_str().is_some_and(|text| text.starts_with("within") && text.ends_with(", even if unread")),
        "{next}"
    );
    assert_eq!(next[1], "at size limit, even if unread");
    assert_eq!(next[2], "once consumed");
    assert_eq!(next[3], "at age limit, even if unread");
    let bars = browser.evaluate("[...document.querySelectorAll('#topics .strip i')].map((part) => part.className)");
    assert_eq!((&bars[1], &bars[2]), (&json!("by_size"), &json!("consumed")), "{bars}");
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn every_row_of_tiles_is_full_at_any_width() {
    let Some(mut browser) = Browser::start() else { return };
    let server = TestServer::new();
    load(&mut browser, &server);
    let row_lengths =
        "Object.values(Object.groupBy($('figures').children, (tile) => tile.offsetTop)).map((row) => row.length)";
    for remote in ["undefined", "{ uploaded_bytes: 0, remote_only_bytes: 0, backlog_bytes: 0, topics: {} }"] {
        for width in [390, 700, 800, 1_000, 1_200, 1_400, 1_920] {
            browser.set_viewport(width, 900, "dark");
            let lengths = browser.evaluate(&format!("store.remote = {remote}; figures(); {row_lengths}"));
            let lengths = lengths.as_array().expect("rows");
            assert!(lengths.iter().all(|length| *length == lengths[0]), "{lengths:?} at {width} px");
        }
    }
}
