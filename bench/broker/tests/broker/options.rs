//! The broker's command-line options and startup.

use kafka_protocol::messages::MetadataRequest;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use strandline_testkit::kafka::Client;
use strandline_testkit::seccomp;

/// The broker command with these options and its own store. It is killed after a minute.
fn broker(dir: &Path, options: &[&str]) -> Command {
    let mut command = Command::new("timeout");
    // The broker would read the test environment's variables as settings.
    command.env_clear().args(["60", env!("CARGO_BIN_EXE_strandline-broker")]);
    if !options.contains(&"--admin-listen") {
        command.args(["--admin-listen", "127.0.0.1:0"]);
    }
    command.arg("--data").arg(dir.join("store")).args(options);
    command
}

/// A client that is sent to 0.0.0.0 would connect to its own host.
#[test]
fn a_wildcard_listener_needs_an_advertised_address() {
    let dir = tempfile::tempdir().expect("a directory");
    let refused = broker(dir.path(), &["--listen", "0.0.0.0:0"]).output().expect("run");
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(
        refused.status.code() == Some(1) && stderr.contains("--advertise HOST:PORT"),
        "{}: {stderr}",
        refused.status
    );

    let options = ["--insecure", "--listen", "0.0.0.0:0", "--advertise", "tide.example:1234"];
    let mut running = broker(dir.path(), &options).stdout(Stdio::piped()).spawn().expect("run");
    let mut address = String::new();
    BufReader::new(running.stdout.take().expect("a pipe")).read_line(&mut address).expect("an address");
    let port = address.trim().rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    let mut client = Client::connect(([127, 0, 0, 1], port).into()).expect("connected");
    let response = client.request(9, &MetadataRequest::default()).expect("a response");
    assert_eq!((&*response.brokers[0].host, response.brokers[0].port), ("tide.example", 1234));
    let ended = Command::new("kill").arg(running.id().to_string()).status().expect("kill");
    assert!(ended.success() && running.wait().is_ok());
}

/// For example, with `strandline-broker | head -1`.
#[test]
fn a_closed_stdout_does_not_stop_the_broker() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = broker(dir.path(), &["--listen", "127.0.0.1:0"]);
    let mut running = command.stdout(Stdio::piped()).spawn().expect("run");
    drop(running.stdout.take());
    let socket = dir.path().join("store").join(strandline_ops::admin::SOCKET);
    while !socket.exists() && running.try_wait().expect("a process").is_none() {
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    let ended = Command::new("kill").arg(running.id().to_string()).status().expect("kill");
    assert!(ended.success() && running.wait().expect("an end").success());
}

#[test]
fn ur_02_the_broker_falls_back_when_io_uring_is_blocked() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = broker(dir.path(), &["--listen", "127.0.0.1:0"]);
    // A seccomp filter applies to the thread that installs it and to its children.
    let filtered = std::thread::spawn(move || {
        seccomp::refuse(libc::SYS_io_uring_setup as u32, libc::EPERM);
        command.stdout(std::process::Stdio::piped()).spawn()
    });
    let mut child = filtered.join().expect("no panic").expect("run");
    let address = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.as_mut().expect("a pipe"))).next();
    let client = address.and_then(|line| Client::connect(line.ok()?.parse().ok()?).ok());
    let created = client.map(|mut client| crate::common::create(&mut client, "t", 1, &[]));
    Command::new("kill").arg(child.id().to_string()).status().and_then(|_| child.wait()).expect("ended");
    assert_eq!(created, Some(0));
}

#[test]
fn a_remote_listener_needs_authentication_and_tls() {
    let dir = tempfile::tempdir().expect("a directory");
    let refused = |options: &[&str]| {
        let refused = broker(dir.path(), options).output().expect("run");
        assert_eq!(refused.status.code(), Some(1));
        String::from_utf8_lossy(&refused.stderr).into_owned()
    };
    let stderr = refused(&["--listen", "0.0.0.0:0", "--advertise", "a:1"]);
    assert!(
        stderr.contains("--listen 0.0.0.0:0 accepts remote connections: add --users and --certificate"),
        "{stderr}"
    );
    let stderr = refused(&["--listen", "127.0.0.1:0", "--admin-listen", "0.0.0.0:0"]);
    assert!(stderr.contains("--admin-listen 0.0.0.0:0 accepts remote connections: add --certificate"), "{stderr}");
}

#[test]
fn a_file_of_users_that_others_may_read_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let users = dir.path().join("users");
    std::fs::write(&users, "ann high tide at noon").expect("written");
    std::fs::set_permissions(&users, std::fs::Permissions::from_mode(0o644)).expect("set");
    let options = ["--listen", "127.0.0.1:0", "--users", users.to_str().expect("text")];
    let refused = broker(dir.path(), &options).output().expect("run");
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && stderr.contains("chmod 600"), "{}: {stderr}", refused.status);
}

#[test]
fn the_journal_size_is_configurable() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = broker(dir.path(), &["--listen", "127.0.0.1:0"]);
    let mut running = command.env("STRANDLINE_JOURNAL_BYTES", "3MiB").stdout(Stdio::piped()).spawn().expect("run");
    BufReader::new(running.stdout.take().expect("a pipe")).read_line(&mut String::new()).expect("an address");
    let ended = Command::new("kill").arg(running.id().to_string()).status().expect("kill");
    assert!(ended.success() && running.wait().is_ok());
    let journals = std::fs::read_dir(dir.path().join("store/journal")).expect("a directory").flatten();
    assert_eq!(Vec::from_iter(journals.map(|file| file.metadata().expect("a file").len())), [3 << 20]);
}

#[test]
fn missing_parents_are_created_and_an_empty_tokens_file_is_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let tokens = tempfile::NamedTempFile::new_in(&dir).expect("a file");
    let options = ["--listen", "127.0.0.1:0", "--tokens", tokens.path().to_str().expect("text")];
    let mut command = broker(&dir.path().join("a/b"), &options);
    let mut running = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("run");
    BufReader::new(running.stdout.take().expect("a pipe")).read_line(&mut String::new()).expect("an address");
    Command::new("kill").arg(running.id().to_string()).status().expect("kill");
    let log = String::from_utf8(running.wait_with_output().expect("an end").stderr).expect("text");
    assert!(dir.path().join("a/b/store/manifest").exists() && log.contains("the file has no tokens"), "{log}");
}
