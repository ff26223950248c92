//! A private MinIO server for one test, on loopback with dummy keys.

use crate::process::ChildGuard;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The access key.
pub const KEY_ID: &str = "dummykey";
/// The secret key.
pub const SECRET: &str = "dummysecret";
/// The one bucket.
pub const BUCKET: &str = "archive";

/// A server that is stopped and deleted when this is dropped.
#[derive(Debug)]
pub struct Minio {
    /// `http://127.0.0.1:PORT`.
    pub endpoint: String,
    process: ChildGuard,
    _directory: tempfile::TempDir,
}

impl Minio {
    /// Runs `minio` from `PATH` with its data under `parent`. If there is none, reports the test as skipped.
    pub fn start(parent: &Path) -> Option<Minio> {
        let directory = tempfile::tempdir_in(parent).expect("a directory");
        std::fs::create_dir_all(directory.path().join("data").join(BUCKET)).expect("a bucket");
        let address = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a port");
        let mut command = Command::new("minio");
        command.args(["server", "--quiet", "--address", &address.to_string(), "--certs-dir", "certs", "data"]);
        command.envs([("MINIO_ROOT_USER", KEY_ID), ("MINIO_ROOT_PASSWORD", SECRET)]);
        command.envs(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|name| (name, "off")));
        command.current_dir(&directory).stdout(Stdio::null()).stderr(Stdio::null());
        let Ok(process) = ChildGuard::spawn(&mut command) else {
            crate::skipped("there is no minio: install minio-server from conda-forge");
            return None;
        };
        let (server, started) =
            (Minio { endpoint: format!("http://{address}"), process, _directory: directory }, Instant::now());
        let is_ready = || -> std::io::Result<bool> {
            let (mut stream, mut status) = (TcpStream::connect(address)?, [0; 12]);
            stream.write_all(b"GET /minio/health/cluster HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")?;
            stream.read_exact(&mut status).map(|()| status.ends_with(b"200"))
        };
        while !is_ready().unwrap_or(false) {
            assert!(started.elapsed() < Duration::from_secs(120), "minio did not start");
            std::thread::sleep(Duration::from_millis(50));
        }
        Some(server)
    }

    /// Freezes the server, so that requests hang, or resumes it.
    pub fn freeze(&self, is_frozen: bool) {
        self.process.signal(if is_frozen { Signal::STOP } else { Signal::CONT }).expect("a signal");
        if is_frozen {
            // Its threads keep serving until each has taken the signal.
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(Pid::from_child(&self.process)), options).expect("it stops");
        }
    }
}
