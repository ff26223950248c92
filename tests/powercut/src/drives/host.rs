//! Drives on recording disks, and the programs that use them.

use super::{Options, Outcome};
use crate::disk::Disk;
use crate::image::Image;
use crate::mounted::{Device, FileSystem, Mounted};
use crate::server::{DiskServer, SharedDisk};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use strandline_testkit::process::ChildGuard;

const DISK_BYTES: u64 = 320 << 20;
const SETTINGS: [(&str, &str); 5] = [
    ("STRANDLINE_SEGMENT_BYTES", "256KiB"),
    ("STRANDLINE_BATCH_BYTES_MAX", "16KiB"),
    ("STRANDLINE_COMMIT_BYTES_MAX", "64KiB"),
    ("STRANDLINE_JOURNAL_BYTES", "512KiB"),
    ("STRANDLINE_MANIFEST_BYTES", "512KiB"),
];

/// Each drive has its own FUSE server, so that it can hang alone. The field order is the required drop order.
pub(crate) struct Drive {
    pub mounted: Option<Mounted>,
    pub disk: SharedDisk,
    number: u64,
    file: PathBuf,
    server: DiskServer,
    fs: FileSystem,
    pub temp_dir: tempfile::TempDir,
}

impl Drive {
    pub(crate) fn new(fs: FileSystem) -> Outcome<Drive> {
        let temp_dir = tempfile::tempdir()?;
        ["served", "mounted"].iter().try_for_each(|name| std::fs::create_dir(temp_dir.path().join(name)))?;
        let mut server = DiskServer::start(&temp_dir.path().join("served"))?;
        let (number, file, disk) = server.start_serving(Disk::new(Image::new(DISK_BYTES)));
        Device::attach(&file)?.format(fs)?;
        let mut drive = Drive { mounted: None, disk, number, file, server, fs, temp_dir };
        drive.mount().map(|()| drive)
    }

    pub(crate) fn point(&self) -> PathBuf {
        self.temp_dir.path().join("mounted")
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.point().join("data")
    }

    pub(crate) fn mount(&mut self) -> Outcome {
        self.mounted = None;
        self.mounted = Some(Device::attach(&self.file)?.mount(self.fs, &self.point())?);
        Ok(())
    }

    /// Mounts a disk image from a power cut.
    pub(crate) fn load(&mut self, image: Image) -> Outcome {
        self.mounted = None;
        self.server.stop_serving(self.number);
        (self.number, self.file, self.disk) = self.server.start_serving(Disk::new(image));
        self.mount()
    }
}

/// A broker process, killed on drop.
pub(crate) struct Broker {
    _process: ChildGuard,
    pub address: SocketAddr,
    http: SocketAddr,
}

fn command(options: &Options, program: &str) -> Command {
    let mut command = Command::new(options.programs.join(program));
    command.env_clear().envs(SETTINGS);
    command
}

impl Broker {
    pub(crate) fn start(options: &Options, drives: &[Drive]) -> Outcome<Broker> {
        let mut command = command(options, "strandline-broker");
        for flag in ["--listen", "--admin-listen", "--http-listen"] {
            command.args([flag, "127.0.0.1:0"]);
        }
        drives.iter().for_each(|drive| _ = command.arg("--data").arg(drive.root()));
        let log = drives[0].temp_dir.path().join("broker.log");
        command.arg("--no-auto-create").stdout(Stdio::piped()).stderr(std::fs::File::create(&log)?);
        let mut process = ChildGuard::spawn(&mut command)?;
        let lines = Vec::from_iter(
            BufReader::new(process.stdout.take().ok_or("no pipe")?).lines().map_while(Result::ok).take(3),
        );
        let [clients, _, http] = &lines[..] else {
            return Err(format!("the broker does not start: {}", std::fs::read_to_string(log)?).into());
        };
        Ok(Broker {
            _process: process,
            address: clients.parse()?,
            http: http.split('/').nth(2).ok_or("no URL")?.parse()?,
        })
    }

    /// The response to `GET /health`.
    pub(crate) fn health(&self) -> String {
        let get = || {
            let mut stream = TcpStream::connect(self.http)?;
            stream.set_read_timeout(Some(std::time::Duration::from_secs(5)))?;
            stream.write_all(b"GET /health HTTP/1.0\r\nhost: localhost\r\n\r\n")?;
            let mut response = String::new();
            stream.read_to_string(&mut response).map(|_| response)
        };
        get().unwrap_or_else(|error| error.to_string())
    }

    pub(crate) fn has_no_problem(&self) -> bool {
        self.health().trim_end().ends_with(r#"{"is_well":true}"#)
    }
}

pub(crate) fn cli(options: &Options, drive: &Drive, words: &[&str]) -> Outcome {
    let output = command(options, "strandline").arg("--root").arg(drive.root()).args(words).output()?;
    let printed = [output.stdout, output.stderr].concat();
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{words:?}: {}", String::from_utf8_lossy(&printed)).into())
    }
}
