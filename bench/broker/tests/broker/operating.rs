//! The broker process: short retention and compaction times, HTTP, reloads and restarts.

use crate::common::*;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{FindCoordinatorRequest, JoinGroupRequest, OffsetCommitRequest};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use strandline_kafka::{Entries, decompress, own};
use strandline_ops::commands;
use strandline_ops::error::{Exit, OpsError};
use strandline_testkit::kafka::Client;

pub(crate) struct Process {
    pub child: Child,
    pub addresses: Vec<String>,
    pub token: String,
}

impl Process {
    pub(crate) fn start(dir: &Path, listen: &str) -> Process {
        Process::start_with(dir, listen, "")
    }

    pub(crate) fn start_with(dir: &Path, listen: &str, settings: &str) -> Process {
        std::fs::write(dir.join("store.toml"), settings).expect("written");
        let token = strandline_ops::http::Token::random().expect("random");
        std::fs::write(dir.join("tokens"), token.line("test", strandline_ops::request::Role::Administrator))
            .expect("written");
        let mut command = Command::new(env!("CARGO_BIN_EXE_strandline-broker"));
        command.env_clear().current_dir(dir).args(["--config", "store.toml", "--tokens", "tokens", "--listen", listen]);
        let mut child = command
            .args(["--admin-listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"])
            .stdout(Stdio::piped())
            .spawn()
            .expect("started");
        let addresses = BufReader::new(child.stdout.take().expect("a pipe")).lines().take(3).flatten().collect();
        Process { child, addresses, token: token.reveal().to_owned() }
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.addresses[0].parse().expect("an address")).expect("connected")
    }

    pub(crate) fn get(&self, path: &str) -> String {
        self.request("GET", path)
    }

    pub(crate) fn request(&self, method: &str, path: &str) -> String {
        let mut response = String::new();
        self.send(method, path).read_to_string(&mut response).expect("a response");
        response
    }

    pub(crate) fn send(&self, method: &str, path: &str) -> std::net::TcpStream {
        let address = self.addresses[2].trim_start_matches("http://").trim_end_matches('/');
        let token = &self.token;
        let mut stream = std::net::TcpStream::connect(address).expect("connected");
        write!(stream, "{method} {path} HTTP/1.0\r\nauthorization: Bearer {token}\r\n\r\n").expect("sent");
        stream
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Polls until `is_done`. It times out before the sweeper's regular pass, so only an early pass can satisfy it.
#[track_caller]
pub(crate) fn until(mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < Duration::from_secs(45), "timed out");
        std::thread::sleep(Duration::from_millis(200));
    }
}

pub(crate) fn a1_b1_a2_b_null() -> Vec<u8> {
    let records = [(b"a", Some(&b"1"[..])), (b"b", Some(b"1")), (b"a", Some(b"2")), (b"b", None)];
    own::batch(0, records.into_iter().zip(0..).map(|((key, value), ms)| (Some(ms), Some(&key[..]), value, &[][..])))
}

#[test]
fn topic_configs_alone_make_quiet_topics_expire_and_compact() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = Process::start(dir.path(), "127.0.0.1:0");
    let client = &mut broker.client();
    let compacted = |trigger| vec![("cleanup.policy", "compact"), ("delete.retention.ms", "100"), (trigger, "100")];
    for (topic, configs) in [
        ("kept", vec![]),
        ("expires", vec![("retention.ms", "500")]),
        ("rolls", compacted("segment.ms")),
        ("lags", compacted("max.compaction.lag.ms")),
    ] {
        assert_eq!((create(client, topic, 1, &configs), produce(client, topic, a1_b1_a2_b_null()).error_code), (0, 0));
    }
    let policy = broker.get("/topics/expires/policy");
    assert!(policy.matches(r#""value":500}"#).count() == 2, "the age limit is also the roll age: {policy}");
    until(|| fetch(client, "expires", 4).log_start_offset == 4);
    for topic in ["rolls", "lags"] {
        until(|| {
            let batch = fetch(client, topic, 0).records.expect("records");
            let (header, records) = decompress(&batch).expect("one batch");
            // The last record of a log stays, so that every client reaches its end.
            header.time_max_ms == 3
                && Entries::new(&records, header.records, 0).flatten().map(|(entry, _)| entry.delta).eq([2, 3])
        });
    }
    assert_eq!(fetch(client, "kept", 0).records.expect("records"), a1_b1_a2_b_null());
}

/// Runs the CLI in this process, on the store of a running or stopped broker.
pub(crate) fn cli(dir: &Path, words: &[&str]) -> Result<Exit, OpsError> {
    let root = dir.join("strandline-data");
    let words = [&["strandline", "--root", root.to_str().expect("text")], words].concat();
    commands::run_matches(&commands::syntax().try_get_matches_from(words).expect("valid syntax"))
}

/// On a stopped store, [`cli`] reads variables such as `STRANDLINE_SKIP` as settings. If any is set, this runs the
/// test in a process without them and returns true.
pub(crate) fn ran_in_clean_environment(test: &str) -> bool {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("STRANDLINE_")) {
        command.env_remove(name);
    }
    if command.get_envs().len() == 0 {
        return false;
    }
    let output = command.args(["--exact", test]).output().expect("started");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}");
    true
}

#[test]
fn a_topic_whose_roll_age_is_off_does_not_roll() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = Process::start(dir.path(), "127.0.0.1:0");
    let client = &mut broker.client();
    let off = ["--set", "retention.max_age_ms=500", "--off", "retention.segment_max_age_ms"];
    cli(dir.path(), &[&["policy", "define", "off"], &off[..]].concat()).expect("defined");
    assert_eq!(create(client, "by-cli", 1, &[]), 0);
    cli(dir.path(), &["policy", "bind", "by-cli", "off"]).expect("bound");
    assert_eq!(create(client, "by-config", 1, &[("retention.ms", "500"), ("segment.ms", "-1")]), 0);
    assert_eq!(create(client, "control", 1, &[("retention.ms", "1500")]), 0);
    for topic in ["by-cli", "by-config", "control"] {
        assert_eq!(produce(client, topic, a1_b1_a2_b_null()).error_code, 0);
    }
    until(|| fetch(client, "control", 4).log_start_offset == 4);
    for topic in ["by-cli", "by-config"] {
        assert_eq!(fetch(client, topic, 4).log_start_offset, 0, "{topic}");
        let explained = broker.get(&format!("/topics/{topic}/explain"));
        assert!(explained.contains("segment_max_age_ms is off"), "{explained}");
    }
}

#[test]
fn internal_topics_keep_their_policy_and_records() {
    if ran_in_clean_environment("operating::internal_topics_keep_their_policy_and_records") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let mut broker = Some(Process::start(dir.path(), "127.0.0.1:0"));
    let client = &mut broker.as_ref().expect("running").client();
    client.request(2, &FindCoordinatorRequest::default().with_key(text("g"))).expect("a response");
    cli(dir.path(), &["policy", "define", "short", "--set", "retention.max_age_ms=1s"]).expect("defined");
    let own = "topic:__consumer_offsets";
    for _running_then_stopped in 0..2 {
        for words in [
            &["policy", "bind", "__consumer_offsets", "short"][..],
            &["policy", "unbind", "__consumer_offsets"],
            &["policy", "define", own, "--set", "retention.max_age_ms=1s"],
            &["policy", "define", own, "--set", "cleanup=compact,delete"],
            &["policy", "delete", own, "--force"],
            &["trim", "__consumer_offsets", "--before", "0", "--yes"],
        ] {
            let error = cli(dir.path(), words).expect_err(&words.join(" "));
            assert!(error.exit == Exit::Refused && error.message.contains("internal"), "{words:?}: {error}");
        }
        let tuned = ["policy", "define", own, "--set", "cleanup=compact", "--set", "min_cleanable_dirty_ratio=0.1"];
        cli(dir.path(), &tuned).expect("it stays compacted");
        drop(broker.take());
    }
    let store = strandline::Store::open(config(&dir.path().join("strandline-data"))).expect("a store");
    let topic = strandline::Topic::new("__consumer_offsets").expect("a name");
    assert!(store.policies().bind(&topic, "short", "test").is_err(), "the library refuses too");
}

fn commit(client: &mut Client, group: &str, topic: &str, offset: i64) {
    client.request(2, &FindCoordinatorRequest::default().with_key(text(group))).expect("a response");
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default().with_name(name(topic)).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default().with_group_id(text(group).into()).with_topics(vec![topic]);
    assert_eq!(client.request(7, &request).expect("a response").topics[0].partitions[0].error_code, 0);
}

#[test]
fn the_cli_manages_the_topics_and_groups_of_a_running_broker() {
    if ran_in_clean_environment("operating::the_cli_manages_the_topics_and_groups_of_a_running_broker") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let run = |words: &str| cli(dir.path(), &words.split(' ').collect::<Vec<_>>()).map_err(|error| error.code);
    let refused = |code: &str| Err(code.to_owned());
    let broker = Process::start(dir.path(), "127.0.0.1:0");
    let client = &mut broker.client();
    assert_eq!(run("topic create a/b"), refused("bad_topic"));
    assert_eq!(run("topic create t --partitions 2"), Ok(Exit::Well));
    assert_eq!(produce(client, "t", a1_b1_a2_b_null()).error_code, 0);
    commit(client, "g", "t", 1);
    assert_eq!(
        [run("group list"), run("group list g"), run("group list h")],
        [Ok(Exit::Well), Ok(Exit::Well), refused("no_such_group")]
    );
    let has_lag = |partitions: u32, lag: u32| {
        broker.get("/groups").contains(&format!(r#"{{"group":"g","members":0,"partitions":{partitions},"lag":{lag}}}"#))
    };
    assert_eq!(run("group reset g --topic t --to latest --dry-run"), Ok(Exit::Well));
    assert_eq!(run("group reset g --topic t --to 3 --yes"), refused("out_of_range"), "partition 1 is empty");
    assert_eq!(run("group reset g --topic t --to soon --yes"), refused("bad_position"));
    assert_eq!(run("group reset h --topic t --to latest --dry-run"), Ok(Exit::Well), "a new group");
    assert!(has_lag(1, 3), "nothing has changed");
    for (to, lag) in
        [("LATEST", 0), ("earliest", 4), ("3 --partition 0", 1), ("1970-01-01", 4), ("2026-01-31T12:00:00Z", 0)]
    {
        assert_eq!(run(&format!("group reset g --topic t --yes --to {to}")), Ok(Exit::Well));
        assert!(has_lag(2, lag), "{to}: {}", broker.get("/groups"));
    }
    let audit = std::fs::read_to_string(dir.path().join("strandline-data/audit/0.jsonl")).expect("an audit log");
    assert!(audit.contains(r#""topic":"t","range":0,"group":"g","to":"3","outcome":"done""#), "{}", audit.trim());

    let join = JoinGroupRequest::default()
        .with_group_id(text("g").into())
        .with_session_timeout_ms(600_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))]);
    assert_eq!(client.request(0, &join).expect("a response").error_code, 0);
    assert_eq!(run("group reset g --topic t --to earliest --yes"), refused("group_active"));

    assert_eq!(run("topic delete __consumer_offsets --yes"), refused("internal_topic"));
    assert_eq!([run("topic delete t --yes"), run("topic create t")], [Ok(Exit::Well), Ok(Exit::Well)]);
    assert!(broker.get("/consumers").ends_with("[]"), "the old offsets are gone");
    assert_eq!(produce(client, "t", a1_b1_a2_b_null()).base_offset, 0);
    drop(broker);
    // The kernel releases a killed store's lock only once its ring is torn down.
    until(|| run("topic delete t --yes") != refused("in_use"));

    assert_eq!([run("topic delete t --yes"), run("group list")], [refused("no_such_topic"), refused("not_running")]);
}

#[test]
fn http_shows_consumer_lag_and_what_sighup_reloaded() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = Process::start(dir.path(), "127.0.0.1:0");
    let client = &mut broker.client();
    assert_eq!((create(client, "t", 1, &[]), produce(client, "t", a1_b1_a2_b_null()).error_code), (0, 0));
    commit(client, "g", "t", 1);
    assert!(broker.get("/metrics").contains(r#"strandline_consumer_lag{group="g",topic="t",partition="0"} 3"#));
    assert!(broker.get("/overview").contains(r#""committed":1,"lag":3"#));

    std::fs::write(dir.path().join("store.toml"), "shards = 2\n[retention]\nmax_age_ms = 500").expect("written");
    kill_process(Pid::from_child(&broker.child), Signal::HUP).expect("signalled");
    until(|| fetch(client, "t", 4).log_start_offset == 4);
    let config = broker.get("/config");
    assert!(
        config.contains(r#""value":"500ms","origin":"store.toml""#) && config.contains(r#""shards","value":"1""#),
        "{config}"
    );
}

#[test]
fn a_restart_waits_for_its_port() {
    let dir = tempfile::tempdir().expect("a directory");
    let lingering = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = lingering.local_addr().expect("an address").to_string();
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(500));
        drop(lingering);
    });
    (0..3).for_each(|_| assert_eq!(Process::start(dir.path(), &address).addresses.first(), Some(&address)));
}

#[test]
fn a_users_file_may_have_stray_white_space_and_be_a_systemd_credential() {
    let users = strandline_broker::users::Users::parse(
        b"ann high tide at noon \r\nbo  low tide at night\rcy slack water at six\r",
    )
    .expect("users");
    for plain in
        ["\0ann\0high tide at noon", "\0ann\0high tide at noon ", "\0bo\0low tide at night", "\0cy\0slack water at six"]
    {
        assert!(users.known_by(plain.as_bytes()).is_some(), "{plain:?}");
    }
    let file = tempfile::NamedTempFile::new().expect("a file");
    file.as_file().set_permissions(PermissionsExt::from_mode(0o440)).expect("set");
    assert_eq!(
        strandline_broker::secrets::read(file.path()).is_ok(),
        file.as_file().metadata().expect("metadata").gid() == 0
    );
}

#[test]
fn ambiguous_passwords_are_reported_and_keep_working() {
    let dir = tempfile::tempdir().expect("a directory");
    let lines =
        ["ann high tide at noon # ops", "bo = low tide at night", "cy \"slack water at six\"", "di spring#tide=today"];
    let users = strandline_broker::users::Users::parse(lines.join("\n").as_bytes()).expect("users");
    assert!(lines.iter().all(|line| users.known_by(format!("\0{}", line.replacen(' ', "\0", 1)).as_bytes()).is_some()));
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, lines.join("\n")).expect("written");
    let mut command = Command::new(env!("CARGO_BIN_EXE_strandline-broker"));
    command.env_clear().current_dir(&dir).args(["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"]);
    command.args(["--connections", "1.5k", "--old-data-rate", "500KiB/s", "--users"]).arg(file.path());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started");
    let has_started = child.stdout.as_mut().expect("a pipe").read(&mut [0]).is_ok_and(|bytes| bytes == 1);
    child.kill().expect("killed");
    let log = String::from_utf8(child.wait_with_output().expect("ended").stderr).expect("text");
    assert_eq!([1, 2, 3, 4].map(|line| log.contains(&format!("line {line}:"))), [true, true, true, false], "{log}");
    assert!(has_started && !log.contains("tide") && !log.contains("water"), "{log}");
}
