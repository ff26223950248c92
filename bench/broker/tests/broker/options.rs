//! The broker's command-line options and startup.

use kafka_protocol::messages::MetadataRequest;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use strandline_broker::client::Client;
use strandline_testkit::seccomp;

/// The broker command with these options and its own store. It is killed after a minute.
fn broker(place: &Path, options: &[&str]) -> Command {
    let mut command = Command::new("timeout");
    // The broker would take the test environment's variables for settings.
    command.env_clear().args(["60", env!("CARGO_BIN_EXE_strandline-broker")]);
    if !options.contains(&"--admin-listen") {
        command.args(["--admin-listen", "127.0.0.1:0"]);
    }
    command.arg("--data").arg(place.join("store")).args(options);
    command
}

/// A client that is sent to 0.0.0.0 would connect to its own host.
#[test]
fn who_listens_everywhere_says_where_clients_connect() {
    let place = tempfile::tempdir().expect("a directory");
    let refused = broker(place.path(), &["--listen", "0.0.0.0:0"]).output().expect("run");
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && said.contains("--advertise HOST:PORT"), "{}: {said}", refused.status);

    let options = ["--insecure", "--listen", "0.0.0.0:0", "--advertise", "tide.example:1234"];
    let mut running = broker(place.path(), &options).stdout(Stdio::piped()).spawn().expect("run");
    let mut address = String::new();
    BufReader::new(running.stdout.take().expect("a pipe")).read_line(&mut address).expect("an address");
    let port = address.trim().rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    let mut client = Client::connect(([127, 0, 0, 1], port).into()).expect("connected");
    let answer = client.ask(9, &MetadataRequest::default()).expect("an answer");
    assert_eq!((&*answer.brokers[0].host, answer.brokers[0].port), ("tide.example", 1234));
    let ended = Command::new("kill").arg(running.id().to_string()).status().expect("kill");
    assert!(ended.success() && running.wait().is_ok());
}

/// For example, with `strandline-broker | head -1`.
#[test]
fn who_stops_listening_to_where_it_is_reached_does_not_end_it() {
    let place = tempfile::tempdir().expect("a directory");
    let mut command = broker(place.path(), &["--listen", "127.0.0.1:0"]);
    let mut running = command.stdout(Stdio::piped()).spawn().expect("run");
    drop(running.stdout.take());
    let socket = place.path().join("store").join(strandline_ops::admin::SOCKET);
    while !socket.exists() && running.try_wait().expect("a process").is_none() {
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    let ended = Command::new("kill").arg(running.id().to_string()).status().expect("kill");
    assert!(ended.success() && running.wait().expect("an end").success());
}

#[test]
fn ur_02_where_the_host_refuses_a_ring_it_serves_without_one() {
    let place = tempfile::tempdir().expect("a directory");
    let mut command = broker(place.path(), &["--listen", "127.0.0.1:0"]);
    // A seccomp filter applies to the thread that installs it and to its children.
    let filtered = std::thread::spawn(move || {
        seccomp::refuse(libc::SYS_io_uring_setup as u32, libc::EPERM);
        command.stdout(std::process::Stdio::piped()).spawn()
    });
    let mut child = filtered.join().expect("no panic").expect("run");
    let address = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.as_mut().expect("a pipe"))).next();
    let client = address.and_then(|line| strandline_broker::client::Client::connect(line.ok()?.parse().ok()?).ok());
    let created = client.map(|mut client| crate::common::create(&mut client, "t", 1, &[]));
    Command::new("kill").arg(child.id().to_string()).status().and_then(|_| child.wait()).expect("ended");
    assert_eq!(created, Some(0));
}

#[test]
fn other_hosts_are_let_in_by_name_and_encrypted_or_because_somebody_said_so() {
    let place = tempfile::tempdir().expect("a directory");
    let refused = |options: &[&str]| {
        let refused = broker(place.path(), options).output().expect("run");
        assert_eq!(refused.status.code(), Some(1));
        String::from_utf8_lossy(&refused.stderr).into_owned()
    };
    let said = refused(&["--listen", "0.0.0.0:0", "--advertise", "a:1"]);
    assert!(said.contains("--listen 0.0.0.0:0 accepts remote connections: add --users and --certificate"), "{said}");
    let said = refused(&["--listen", "127.0.0.1:0", "--admin-listen", "0.0.0.0:0"]);
    assert!(said.contains("--admin-listen 0.0.0.0:0 accepts remote connections: add --certificate"), "{said}");
}

#[test]
fn a_file_of_users_that_others_may_read_is_refused() {
    let place = tempfile::tempdir().expect("a directory");
    let users = place.path().join("users");
    std::fs::write(&users, "ann high tide at noon").expect("written");
    std::fs::set_permissions(&users, std::fs::Permissions::from_mode(0o644)).expect("set");
    let options = ["--listen", "127.0.0.1:0", "--users", users.to_str().expect("text")];
    let refused = broker(place.path(), &options).output().expect("run");
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && said.contains("chmod 600"), "{}: {said}", refused.status);
}

#[test]
fn the_journal_size_is_configurable() {
    let place = tempfile::tempdir().expect("a directory");
    let mut command = broker(place.path(), &["--listen", "127.0.0.1:0"]);
    let mut running = command.env("STRANDLINE_JOURNAL_BYTES", "3MiB").stdout(Stdio::piped()).spawn().expect("run");
    BufReader::new(running.stdout.take().expect("a pipe")).read_line(&mut String::new()).expect("an address");
    let ended = Command::new("kill").arg(running.id().to_string()).status().expect("kill");
    assert!(ended.success() && running.wait().is_ok());
    let journals = std::fs::read_dir(place.path().join("store/journal")).expect("a directory").flatten();
    assert_eq!(Vec::from_iter(journals.map(|file| file.metadata().expect("a file").len())), [3 << 20]);
}

#[test]
fn missing_parents_are_created_and_an_empty_tokens_file_is_reported() {
    let place = tempfile::tempdir().expect("a directory");
    let tokens = tempfile::NamedTempFile::new_in(&place).expect("a file");
    let options = ["--listen", "127.0.0.1:0", "--tokens", tokens.path().to_str().expect("text")];
    let mut command = broker(&place.path().join("a/b"), &options);
    let mut running = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("run");
    BufReader::new(running.stdout.take().expect("a pipe")).read_line(&mut String::new()).expect("an address");
    Command::new("kill").arg(running.id().to_string()).status().expect("kill");
    let log = String::from_utf8(running.wait_with_output().expect("an end").stderr).expect("text");
    assert!(place.path().join("a/b/store/manifest").exists() && log.contains("the file has no tokens"), "{log}");
}
