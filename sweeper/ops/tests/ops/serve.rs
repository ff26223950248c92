//! Runs `strandline serve` as a process, which prints its address, serves there, and closes the store on SIGTERM.

use crate::host::Host;
use crate::server::{TestServer, append, get, request_over, small};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use strandline::Store;
use strandline_sweeper::decide::Mode;
use strandline_sweeper::schedule::Schedule;

/// A child process that is killed when the test ends.
struct Served(Child);

impl Drop for Served {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn strandline() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_strandline"));
    command.env_clear().stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

#[test]
fn serve_listens_on_the_printed_addresses_and_closes_the_store_on_sigterm() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let store = Store::open(small(root.path())).expect("a store");
    append(&store, "orders", b"one");
    store.close().expect("closed");
    // A stale socket, as a killed process leaves it.
    drop(std::os::unix::net::UnixListener::bind(root.path().join("strandline.sock")).expect("a socket"));
    let mut command = strandline();
    command.arg("--root").arg(root.path()).args(["--json", "serve", "--listen", "127.0.0.1:0"]);
    let mut served = Served(command.spawn().expect("a process"));
    let mut line = String::new();
    BufReader::new(served.0.stdout.take().expect("a pipe")).read_line(&mut line).expect("a line");
    let addresses: Value = serde_json::from_str(&line).expect("JSON");
    let address =
        addresses["http"].as_str().and_then(|http| http.strip_prefix("http://")?.strip_suffix('/')?.parse().ok());
    let (address, token) = (address.expect("an address"), addresses["token"].as_str().expect("a token"));
    assert!(get(address, "/topics", token).body.contains("orders"));
    // The output is no terminal, so it may be a log.
    assert_eq!(get(address, "/records?topic=orders", token).status, 403);
    let delete = std::net::TcpStream::connect(address).expect("a connection");
    assert_eq!(
        request_over(delete, "DELETE", "/topics/orders", &format!("authorization: Bearer {token}\r\n"), b"").status,
        403
    );
    assert_eq!(get(address, "/topics", "another").status, 401);
    let socket = UnixStream::connect(addresses["socket"].as_str().expect("a path")).expect("a connection");
    assert_eq!(request_over(socket, "GET", "/topics", "", b"").status, 200);
    let stopped = Command::new("kill").args(["-TERM", &served.0.id().to_string()]).status().expect("kill");
    assert!(stopped.success() && served.0.wait().expect("an end").success());
    assert!(!root.path().join("strandline.sock").exists(), "the socket is removed");
    let again = Store::open(small(root.path())).expect("a store");
    assert_eq!(again.report().logs_recovered, 0, "it was closed cleanly");
}

#[test]
fn serve_survives_a_closed_standard_output() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let mut command = strandline();
    command.arg("--root").arg(root.path()).args(["serve", "--listen", "127.0.0.1:0"]).stderr(Stdio::inherit());
    let mut served = Served(command.spawn().expect("a process"));
    drop(served.0.stdout.take());
    let reached = || UnixStream::connect(root.path().join("strandline.sock"));
    while reached().is_err() && served.0.try_wait().expect("a process").is_none() {
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(reached().map(|socket| request_over(socket, "GET", "/topics", "", b"").status).ok(), Some(200));
}

#[test]
fn a_changed_configuration_applies_as_far_as_it_can_and_a_bad_one_changes_nothing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (root, file) = (dir.path().join("store"), dir.path().join("store.toml"));
    let write = |text: &str| std::fs::write(&file, text).expect("written");
    write("shards = 1\n[retention]\ninterval = \"60s\"\n");
    let mut command = strandline();
    command.arg("--root").arg(&root).arg("--config").arg(&file).args(["--json", "serve", "--listen", "127.0.0.1:0"]);
    let mut served = Served(command.spawn().expect("a process"));
    let mut stdout = BufReader::new(served.0.stdout.take().expect("a pipe")).lines();
    let mut stderr = BufReader::new(served.0.stderr.take().expect("a pipe")).lines();
    let mut line = || -> Value { serde_json::from_str(&stdout.next().expect("a line").expect("text")).expect("JSON") };
    assert!(line()["http"].is_string());
    let id = served.0.id().to_string();
    let send_signal =
        |signal: &str| assert!(Command::new("kill").args([signal, &id]).status().expect("kill").success());
    write("shards = 2\n[retention]\ninterval = \"30s\"\n");
    send_signal("-HUP");
    let reloaded = line();
    assert_eq!(reloaded["applied"], serde_json::json!([{ "name": "retention.interval", "from": "1m", "to": "30s" }]));
    assert_eq!(reloaded["after_a_restart"], serde_json::json!([{ "name": "shards", "from": "1", "to": "2" }]));
    write("shards = 2\n[retention]\nintervall = \"5s\"\n");
    send_signal("-HUP");
    let refused = stderr.by_ref().map_while(Result::ok).find(|line| !line.contains("POSIX backend")).expect("a line");
    assert!(refused.contains("unknown_key") && refused.contains("did you mean `retention.interval`?"), "{refused}");
    write("shards = 1\n[retention]\ninterval = \"30s\"\n");
    send_signal("-HUP");
    assert_eq!(
        line(),
        serde_json::json!({ "applied": [], "after_a_restart": [] }),
        "the file matches the running settings"
    );
    send_signal("-TERM");
    assert!(served.0.wait().expect("an end").success());
    let lines = crate::common::audit(&root);
    let records: Vec<_> = lines.iter().map(|line| [&line["event"], &line["outcome"], &line["settings"]]).collect();
    let (event, settings) = (Value::from("configuration_reloaded"), serde_json::json!({ "retention.interval": "30s" }));
    let wanted = [("done", settings), ("refused", Value::Null), ("done", Value::Null)]
        .map(|(outcome, settings)| (Value::from(outcome), settings));
    assert_eq!(records, wanted.each_ref().map(|(outcome, settings)| [&event, outcome, settings]));
}

#[test]
fn a_new_token_goes_to_stderr_and_its_token_file_line_to_stdout() {
    let made = strandline().args(["serve", "--new-token", "ann", "--reader"]).output().expect("a process");
    let [line, shown] = [made.stdout, made.stderr].map(|text| String::from_utf8(text).expect("text"));
    assert!(made.status.success() && line.starts_with("ann reader ") && line.lines().count() == 1, "{line}");
    let token = shown.trim().rsplit(' ').next().expect("a token");
    assert!(token.len() == 43 && !line.contains(token), "{shown}");
}

#[test]
fn tokens_that_others_may_write_are_refused() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let tokens = root.path().join("tokens");
    std::fs::write(&tokens, "").expect("a file");
    std::fs::set_permissions(&tokens, std::os::unix::fs::PermissionsExt::from_mode(0o666)).expect("a mode");
    let refused = strandline()
        .arg("--root")
        .arg(root.path())
        .arg("serve")
        .arg("--tokens")
        .arg(&tokens)
        .output()
        .expect("a process");
    assert_eq!(refused.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("chmod go-w"), "{refused:?}");
}

const ORPHANS: [&str; 3] = ["ghost-r0-s1", "ghost-r0-s2", "ghost-r0-s3"];

/// Provokes orphan passes through reloads and admin requests, and counts the orphans that survive.
fn orphans_after_extra_passes(root: &Path, reload: impl Fn()) -> usize {
    let request = |method, path| {
        let socket = UnixStream::connect(root.join("strandline.sock")).expect("connect");
        let response = request_over(socket, method, path, "", b"");
        assert_eq!(response.status, 200, "{response:?}");
        serde_json::from_str::<Value>(&response.body).expect("JSON")
    };
    let passes = || {
        let workers = request("GET", "/sweep");
        let worker = workers.as_array().into_iter().flatten().find(|worker| worker["worker"] == "orphans");
        worker.and_then(|worker| worker["passes"].as_u64()).expect("orphan worker")
    };
    let admin = || _ = ["/clock/confirm", "/sweep", "/compact"].map(|path| request("POST", path));
    for provoke in [&reload as &dyn Fn(), &admin].repeat(3) {
        let (before, started) = (passes(), Instant::now());
        provoke();
        while passes() == before {
            assert!(started.elapsed() < Duration::from_secs(60), "no orphan pass ran");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    ORPHANS.iter().filter(|name| root.join(name).exists()).count()
}

#[test]
fn rescheduling_and_admin_requests_cannot_bypass_the_orphan_guards() {
    for (sightings, survivors) in [(1, 2), (2, 3)] {
        let mut schedule = Schedule::default();
        schedule.orphans.interval = Duration::from_secs(3_600);
        let limits = &mut schedule.orphans.limits;
        (limits.age_min_ms, limits.review.mode) = (0, Mode::Delete);
        (limits.review.sightings, limits.review.removals_per_pass) = (sightings, 1);
        let server = TestServer::with(|_| {}, schedule);
        ORPHANS.iter().for_each(|name| std::fs::create_dir(server.root.path().join(name)).expect("mkdir"));
        assert_eq!(orphans_after_extra_passes(server.root.path(), || server.sweeper.reschedule(schedule)), survivors);
    }
}

#[test]
#[ignore = "waits for orphans.age_min, which `serve` does not accept below one minute"]
fn sighup_cannot_bypass_the_orphan_guards() {
    let dir = crate::common::StoreDir::filled("orders", 1);
    let (root, file) = (dir.root(), dir.root().with_extension("toml"));
    let config = "orphans = { mode = 'delete', removals_per_pass = 1, interval = '1h', sightings = 1, age_min = '1m' }";
    std::fs::write(&file, config).expect("write");
    ORPHANS.iter().for_each(|name| std::fs::create_dir(root.join(name)).expect("mkdir"));
    std::thread::sleep(Duration::from_secs(61));
    let mut command = strandline();
    command.arg("--root").arg(&root).arg("--config").arg(&file).args(["serve", "--listen", "127.0.0.1:0"]);
    let mut served = Served(command.spawn().expect("spawn"));
    BufReader::new(served.0.stdout.take().expect("pipe")).read_line(&mut String::new()).expect("ready");
    let pid = rustix::process::Pid::from_child(&served.0);
    let reload = || rustix::process::kill_process(pid, rustix::process::Signal::HUP).expect("SIGHUP");
    assert_eq!(orphans_after_extra_passes(&root, reload), 2);
}

/// The exit status of `serve`, or `None` if it starts serving.
fn status_of_serve(host: &Host, root: &str) -> Option<i32> {
    let mut command = strandline();
    command.args(["--root", &host.text(root), "--config", &host.text("config.toml")]);
    let mut served = Served(command.args(["serve", "--listen", "127.0.0.1:0"]).spawn().expect("a process"));
    let has_address = BufReader::new(served.0.stdout.take().expect("a pipe")).lines().next().is_some();
    if has_address { None } else { served.0.wait().expect("an end").code() }
}

#[test]
fn serve_makes_no_drive_of_a_root_that_the_settings_do_not_list() {
    let host = Host::new();
    host.configure(&format!("drives = {:?}", [host.text("a"), host.text("b")]));
    assert_eq!(status_of_serve(&host, "typo"), Some(2), "before the first start");
    assert_eq!(status_of_serve(&host, "."), Some(2), "a directory with other files");
    assert!(!host.path("a").exists() && !host.path("strandline.id").exists());
    Store::open(small(&host.path("other"))).expect("a store").close().expect("closed");
    host.open(&["a", "b", "c"]).close().expect("closed");
    std::fs::create_dir(host.path("empty")).expect("created");
    for root in ["typo", "empty", "a/store", "other"] {
        assert_eq!(status_of_serve(&host, root), Some(2), "{root}");
    }
    assert!(!host.path("typo").exists() && host.path("empty").read_dir().expect("listed").next().is_none());
    // Drive c is not listed, but the node knows it, even while it is away.
    assert_eq!(status_of_serve(&host, "c"), None);
    host.unmount("c");
    assert_eq!(status_of_serve(&host, "c"), None);
    host.mount("c");
    assert_eq!(host.open(&["a"]).drives().expect("listed").len(), 3);
}

#[test]
fn serve_adds_the_listed_drives_to_a_store_that_is_not_listed() {
    let host = Host::new();
    host.open(&["a"]).close().expect("closed");
    host.configure(&format!("drives = {:?}", [host.text("b")]));
    assert_eq!(status_of_serve(&host, "a"), None);
    assert!(host.path("b/strandline.id").exists());
}
