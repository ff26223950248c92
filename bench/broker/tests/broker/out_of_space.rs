//! Data writes that run out of space, as with a quota, btrfs or a file size limit. The intact part of such a write
//! appears in the log when the log resumes.

use crate::common::{create, fetch, produce, produce_request};
use crate::producers::{numbered, producer};
use kafka_protocol::messages::ProduceRequest;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use strandline_testkit::kafka::Client;

const PRODUCERS: usize = 4;
const BATCHES: i32 = 5;
const BATCH_BYTES: usize = 10_000;

/// File size limits that fall within the produced data, both on and off a block boundary.
const LIMITS_BYTES: [u64; 4] = [100 << 10, (100 << 10) + 512, 102_500, 90_000];

/// A broker in a process of its own, which is killed when this is dropped.
struct Process(Child);

impl Process {
    /// Starts a broker that ignores SIGXFSZ, so that the file size limit causes write errors.
    fn start(root: &Path) -> (Process, SocketAddr) {
        let mut command = Command::new("sh");
        command.args(["-c", r#"trap "" XFSZ; exec "$0" "$@""#, env!("CARGO_BIN_EXE_strandline-broker")]);
        command
            .args(["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0", "--log", "error", "--data"])
            .arg(root);
        command.env_clear().envs([("STRANDLINE_SEGMENT_BYTES", "4MiB")]);
        // Logging fails too, which must not stop the store's thread.
        let full = File::options().write(true).open("/dev/full").expect("there");
        let mut process = Process(command.stdout(Stdio::piped()).stderr(full).spawn().expect("run"));
        let mut address = String::new();
        BufReader::new(process.0.stdout.as_mut().expect("a pipe")).read_line(&mut address).expect("an address");
        (process, address.trim().parse().expect("an address"))
    }

    fn limit_files(&self, current: Option<u64>) {
        let limit = Rlimit { current, maximum: None };
        prlimit(Some(Pid::from_child(&self.0)), Resource::Fsize, limit).expect("set");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already, in which case the test has failed.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A partly written batch must not be stored twice, and a half-written segment must not block later appends.
#[test]
fn a_batch_whose_write_ran_out_of_space_is_stored_once_on_retry() {
    let dir = tempfile::tempdir().expect("a directory");
    let (process, address) = Process::start(&dir.path().join("store"));
    let mut clients: Vec<_> = (0..PRODUCERS).map(|_| Client::connect(address).expect("a connection")).collect();
    let ids: Vec<_> = clients.iter_mut().map(producer).collect();
    let value = "v".repeat(BATCH_BYTES);
    let mut refused = 0;
    for round in 0..2 * LIMITS_BYTES.len() {
        let topic = &format!("t{round}");
        assert_eq!(create(&mut clients[0], topic, 1, &[]), 0);
        assert_eq!(produce(&mut clients[0], topic, numbered(ids[0], 0, "first")).error_code, 0);
        process.limit_files(Some(LIMITS_BYTES[round % LIMITS_BYTES.len()]));
        for (client, id) in clients.iter_mut().zip(&ids) {
            for sequence in 1..=BATCHES {
                client.send(9, &produce_request(topic, -1, numbered(*id, sequence, &value))).expect("sent");
            }
        }
        for client in &mut clients {
            for _ in 0..BATCHES {
                let response = client.receive::<ProduceRequest>(9).expect("a response");
                refused += i32::from(response.responses[0].partition_responses[0].error_code != 0);
            }
        }
        process.limit_files(None);
        let mut offsets: Vec<_> = clients
            .iter_mut()
            .zip(&ids)
            .flat_map(|(client, id)| {
                (1..=BATCHES).map(|sequence| until_stored(client, topic, *id, sequence, &value)).collect::<Vec<_>>()
            })
            .collect();
        offsets.sort_unstable();
        let all = PRODUCERS as i64 * i64::from(BATCHES);
        assert_eq!(
            (offsets, fetch(&mut clients[0], topic, 0).high_watermark),
            ((1..=all).collect(), all + 1),
            "{topic}"
        );
    }
    assert!(refused >= 8, "only {refused} were refused, too few for this test");
}

/// Retries a batch until it is acknowledged, as clients do, and returns its offset.
fn until_stored(client: &mut Client, topic: &str, id: i64, sequence: i32, value: &str) -> i64 {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let response = produce(client, topic, numbered(id, sequence, value));
        if response.error_code == 0 {
            return response.base_offset;
        }
        assert!(Instant::now() < deadline, "{topic}: {:?}", response.error_message);
        std::thread::sleep(Duration::from_millis(20));
    }
}
