//! What `doctor`, `/warnings`, `/health` and the dashboard report.

use crate::common::{cli, strandline};
use crate::server::{TestServer, append, get, small};
use serde_json::Value;
use std::io::{Read, Write};
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use strandline::Store;
use strandline_sweeper::schedule::Schedule;
use strandline_testkit::child::NOBODY;
use strandline_testkit::mounted::Mounted;

fn is_loss_warning(line: &str, cause: &str) -> bool {
    line.contains(cause) && line.contains("lose acknowledged records")
}

const EXT4: [&str; 3] = ["mkfs.ext4", "-q", "-F"];
const FAST_COMMIT: [&str; 5] = ["mkfs.ext4", "-q", "-F", "-O", "fast_commit"];

#[test]
fn a_file_system_that_ignores_syncs_is_refused_unless_a_setting_accepts_it() {
    let Some(plain) = Mounted::new(128, &EXT4, &[], "rw") else { return };
    assert!(!cli(&plain.root(), &["doctor"]).out.lines().any(|line| is_loss_warning(line, "`")));
    let unflushed = Mounted::new(128, &EXT4, &[], "nobarrier");
    for (mounted, cause) in [(plain.overlay_with(",volatile"), "volatile"), (unflushed, "nobarrier")] {
        let Some(mounted) = mounted else { continue };
        let doctor = cli(&mounted.root(), &["doctor"]);
        assert!(doctor.code == 1 && doctor.out.lines().any(|line| is_loss_warning(line, cause)), "{}", doctor.out);
        let (has_opened, log) = try_to_serve(&mounted.root(), "false");
        assert!(!has_opened && log.contains(cause) && log.contains("accept_volatile"), "{log}");
        assert!(!mounted.root().join("manifest").exists());
        let (has_opened, log) = try_to_serve(&mounted.root(), "true");
        assert!(has_opened && log.lines().any(|line| is_loss_warning(line, cause)), "{log}");
    }
}

/// Whether a server starts, and its log.
fn try_to_serve(root: &Path, accepts_volatile: &str) -> (bool, String) {
    let mut serve = strandline();
    serve.env_remove("TESTS_ACCEPT_VOLATILE").env("STRANDLINE_ACCEPT_VOLATILE", accepts_volatile);
    serve.arg("--root").arg(root).args(["serve", "--listen", "127.0.0.1:0"]);
    let mut server = serve.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started");
    let has_opened = server.stdout.as_mut().expect("a pipe").read(&mut [0]).expect("read") == 1;
    server.kill().expect("killed");
    (has_opened, String::from_utf8(server.wait_with_output().expect("ended").stderr).expect("text"))
}

#[test]
fn an_ordinary_user_finds_out_whether_flushes_can_be_shared_on_ext4() {
    for (mkfs, expected) in [(&EXT4[..], "a sync of any file flushes"), (&FAST_COMMIT, "has `fast_commit` on")] {
        let Some(mounted) = Mounted::new(128, mkfs, &[], "rw") else { return };
        chown(mounted.at(""), Some(NOBODY), Some(NOBODY)).expect("changed");
        // The build directory may be unreadable for other users.
        let program = std::fs::File::open(strandline().get_program()).expect("the CLI");
        let mut doctor = std::process::Command::new("/proc/self/fd/0");
        doctor.stdin(program).uid(NOBODY).gid(NOBODY).arg("--root").arg(mounted.root()).args(["doctor", "--json"]);
        let out = String::from_utf8(doctor.output().expect("run").stdout).expect("text");
        assert!(out.contains(expected) && !out.contains("lose acknowledged records"), "{out}");
    }
}

#[test]
fn du_works_beside_an_unreadable_directory() {
    let dir = crate::common::StoreDir::filled("t", 1);
    let owned = std::process::Command::new("chown")
        .args(["-R", &NOBODY.to_string()])
        .arg(dir.root().parent().expect("a parent"))
        .output();
    if !owned.expect("chown").status.success() {
        return; // Needs root.
    }
    std::os::unix::fs::DirBuilderExt::mode(&mut std::fs::DirBuilder::new(), 0o700)
        .create(dir.root().join("lost+found"))
        .expect("created");
    let program = std::fs::File::open(strandline().get_program()).expect("the CLI");
    let mut du = std::process::Command::new("/proc/self/fd/0");
    let output =
        du.stdin(program).uid(NOBODY).gid(NOBODY).arg("--root").arg(dir.root()).arg("du").output().expect("run");
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_clock_hold_after_two_days_of_downtime_is_a_warning_and_not_a_failure() {
    let root = tempfile::tempdir().expect("a directory");
    let clock = strandline::HostClock::ahead_by(-2 * 86_400_000);
    let store = Store::open(strandline::Config { clock, ..small(root.path()) }).expect("a store");
    append(&store, "old", b"1");
    store.close().expect("closed");
    assert!(cli(root.path(), &["doctor"]).out.contains("strandline clock confirm"), "on a stopped store");

    let server = TestServer::at(root, |_| {}, Schedule::default());
    while server.sweeper.orphans().expect("a worker").health().passes == 0 {
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(get(server.address, "/health", "").status, 200);
    assert!(
        get(server.address, "/metrics", &server.reader).body.contains("strandline_worker_well{worker=\"orphans\"} 1")
    );
    let names_the_hold = || {
        let [warnings, overview] =
            ["/warnings", "/overview"].map(|path| get(server.address, path, &server.reader).body);
        [warnings, overview, cli(server.root.path(), &["doctor"]).out]
            .map(|text| text.contains("strandline clock confirm"))
    };
    assert_eq!(names_the_hold(), [true; 3]);
    assert_eq!(cli(server.root.path(), &["clock", "confirm"]).code, 0);
    assert_eq!(names_the_hold(), [false; 3]);
}

/// The warnings of a running store, once `doctor`, `/warnings` and `/overview` agree on them.
fn agreed_warnings(server: &TestServer) -> String {
    let json = |path| serde_json::from_str::<Value>(&get(server.address, path, &server.reader).body).expect("JSON");
    let since = Instant::now();
    loop {
        let (doctor, warnings) = (cli(server.root.path(), &["--json", "doctor"]), json("/warnings"));
        // The overview is cached, and free space changes.
        if doctor.json()["warnings"] == warnings && json("/overview")["warnings"] == warnings {
            assert_eq!(doctor.code, 1);
            return warnings.to_string();
        }
        assert!(since.elapsed() < Duration::from_secs(60), "{warnings}\n{}", doctor.out);
    }
}

#[test]
fn orphans_found_in_report_mode_are_warnings() {
    let mut schedule = Schedule::default();
    (schedule.orphans.limits.age_min_ms, schedule.orphans.limits.review.sightings) = (0, 1);
    let fill = |store: &Store| {
        append(store, "known", b"1");
        std::fs::create_dir(store.config().root.join("lost-r0-s3")).expect("created");
    };
    let mut server = TestServer::with(fill, schedule);
    while server.sweeper.orphans().expect("a worker").health().passes == 0 {
        std::thread::sleep(Duration::from_millis(5));
    }
    let warnings = agreed_warnings(&server);
    assert!(warnings.contains("lost-r0-s3 found and kept") && warnings.contains("orphans.mode"), "{warnings}");
    let root = std::mem::replace(&mut server.root, tempfile::tempdir().expect("a directory"));
    drop(server);
    assert!(cli(root.path(), &["doctor"]).out.contains("lost-r0-s3"), "on the stopped store too");
}

#[test]
fn rejected_appends_are_a_warning_even_if_the_disk_is_too_full_to_measure() {
    let Some(disk) = Mounted::new(64, &["mkfs.ext4", "-q", "-m0"], &[], "rw") else { return };
    let mut server =
        TestServer::at(tempfile::tempdir_in(disk.at("")).expect("a directory"), |_| {}, Schedule::default());
    assert!(!cli(server.root.path(), &["doctor"]).out.contains("Appends are rejected"));
    let mut other = std::fs::File::create(disk.at("other")).expect("created");
    let since = Instant::now();
    while get(server.address, "/health", "").status == 200 {
        while other.write_all(&[1; 4_096]).is_ok() {}
        server.store.inventory().expect("listing makes the store check its free space");
        assert!(since.elapsed() < Duration::from_secs(60));
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(get(server.address, "/health", "").body.contains("disk_full"));
    for path in ["/warnings", "/overview"] {
        assert!(get(server.address, path, &server.reader).body.contains("Appends are rejected"), "{path}");
    }
    let root = std::mem::replace(&mut server.root, tempfile::tempdir().expect("a directory"));
    let running = cli(root.path(), &["doctor"]);
    drop(server);
    for doctor in [running, cli(root.path(), &["doctor"])] {
        assert!(doctor.code == 1 && doctor.out.contains("Appends are rejected"), "{}{}", doctor.out, doctor.err);
    }
}

#[test]
fn data_that_is_deleted_but_not_freed_shows_on_every_surface() {
    let Some(image) = Mounted::new(256, &EXT4, &[], "rw") else { return };
    let directory = tempfile::tempdir_in(image.at("")).expect("a directory");
    let mut root = std::path::PathBuf::new();
    let fill = |store: &Store| {
        root.clone_from(&store.config().root);
        append(store, "stuck", b"a record");
        let immutable = std::process::Command::new("chattr").arg("+i").arg(root.join("stuck-r0-s0")).status();
        assert!(immutable.expect("chattr runs").success());
        store.delete_topic(&crate::server::topic("stuck")).expect("deleted");
        let deadline = Instant::now() + Duration::from_secs(60);
        while store.counters().removal.failures < 2 && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    let server = TestServer::at(directory, fill, Schedule::default());
    let text = |path| get(server.address, path, &server.reader).body;
    assert!(text("/warnings").contains("is deleted but not yet freed"), "{}", text("/warnings"));
    let overview: Value = serde_json::from_str(&text("/overview")).expect("JSON");
    assert!(overview["budget"]["exceeded_seconds"]["removal"].is_u64(), "{overview}");
    assert!(overview["writes"]["route"].is_string() && overview["writes"]["direct_bytes"].is_u64(), "{overview}");
    assert!(overview["reclaim"]["pending_age_ms"].as_u64() >= Some(1_000), "{overview}");
    let du = cli(&root, &["du", "--json"]).json();
    assert!(du["pending_removal_bytes"].as_u64() > Some(0), "{du}");
    assert_eq!(du["pending_removal_bytes"], overview["reclaim"]["pending_bytes"]);
    assert!(cli(&root, &["du"]).out.contains("pending removal, the oldest for at least"));
}
