//! A node of the model: a child process that runs commands, and can be killed at any moment.

use crate::atomic::batch;
use crate::replication::{compact, poll};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::Stdio;
use std::time::{Duration, Instant};
use strandline::pending::block_until;
use strandline_embed::{AtomicWrite, Cleanup, Log, Policy, Result, Strandline, Table};
use strandline_sweeper::node::Defect;
use strandline_testkit::process::ChildGuard;

const CHILD: &str = "STRANDLINE_TEST_MODEL_NODE";
const LONG: Duration = Duration::from_secs(600);

pub const TOPICS: [&str; 5] = ["input", "left", "right", "queue", "table"];
pub const INPUT: usize = 0;
pub const OUTPUTS: [usize; 2] = [1, 2];
/// Trims and a size limit keep it short.
pub const QUEUE: usize = 3;
pub const TABLE: usize = 4;
pub const GROUPS: [&str; 2] = ["g", "h"];

/// The outputs of the write that processes an offset of the input.
pub fn outputs_of(offset: u64) -> &'static [usize] {
    [&OUTPUTS[..1], &OUTPUTS[1..], &OUTPUTS[..]][offset as usize % 3]
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Setup {
    pub drives: Vec<PathBuf>,
    pub defect: Option<Defect>,
}

/// A call that waits for replicas. It results in an offset, or 0.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Call {
    Append(usize, String),
    /// Processes the group's next offset in an atomic write.
    Transform(String),
    Commit(String),
    Put(String),
    Delete(String),
    Barrier(usize),
    /// A `compare_and_set` whose condition fails.
    Mismatch,
    Scan(usize),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Lead(Vec<(usize, u64, Vec<u64>)>),
    Follow {
        partition: usize,
        epoch: u64,
        leader: u64,
    },
    Start(u64, Call),
    Cancel(u64),
    /// Responds with the calls that have ended.
    Poll,
    /// A message is in the file.
    Request {
        replica: u64,
        leader: u64,
        lane: Option<usize>,
        file: PathBuf,
    },
    Serve {
        file: PathBuf,
        bytes: usize,
    },
    /// Responds with the conflicts.
    Apply(PathBuf),
    AwaitRound,
    Trim(u64),
    Expire,
    Compact,
    Contents,
    Recreate(usize),
    /// Drops the command's future after so many microseconds.
    Within(u64, Box<Command>),
}

/// What a node lets its clients read.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Contents {
    /// Of each log but the table.
    pub records: Vec<BTreeMap<u64, String>>,
    pub offsets: Vec<std::ops::Range<u64>>,
    pub rows: Option<BTreeMap<String, String>>,
    /// The commits that have taken effect.
    pub commits: BTreeMap<String, u64>,
}

pub struct Process {
    socket: BufReader<UnixStream>,
    _child: ChildGuard,
}

impl Process {
    pub fn start(setup: &Setup) -> Process {
        let (own, theirs) = UnixStream::pair().expect("a socket");
        own.set_read_timeout(Some(Duration::from_secs(120))).expect("set");
        let mut command = std::process::Command::new(std::env::current_exe().expect("this program"));
        command.args(["--exact", "--nocapture", "failover::no_history_breaks_a_rule"]);
        command.env(CHILD, json!(setup).to_string()).stdin(OwnedFd::from(theirs)).stdout(Stdio::null());
        Process { _child: ChildGuard::spawn(&mut command).expect("started"), socket: BufReader::new(own) }
    }

    /// The outer error means that the node has died or hangs.
    pub fn send<T: DeserializeOwned>(&mut self, command: &Command) -> std::io::Result<std::result::Result<T, String>> {
        self.socket.get_mut().write_all((serde_json::to_string(command)? + "\n").as_bytes())?;
        let mut line = String::new();
        self.socket.read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }
}

#[derive(Clone)]
struct Handles {
    store: Strandline,
    logs: Vec<Log>,
    table: Table,
}

type Calling = Pin<Box<dyn Future<Output = Result<u64>>>>;

struct Node {
    handles: Handles,
    calls: BTreeMap<u64, Calling>,
}

pub fn serve_if_child() {
    let Ok(setup) = std::env::var(CHILD) else { return };
    // An assertion on any thread ends the node.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(1);
    }));
    let handles = open(serde_json::from_str(&setup).expect("a setup")).expect("opened");
    let mut node = Node { handles, calls: BTreeMap::new() };
    let socket = UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned().expect("a socket"));
    for line in BufReader::new(&socket).lines().map_while(std::io::Result::ok) {
        let result = match serde_json::from_str(&line).expect("a command") {
            Command::Within(us, command) => {
                block_until(node.run(*command), Some(Instant::now() + Duration::from_micros(us)))
            }
            command => block_until(node.run(command), None),
        };
        let result = result.map_or(Err("cancelled".to_owned()), |result| result.map_err(|error| error.to_string()));
        _ = (&socket).write_all((serde_json::to_string(&result).expect("plain data") + "\n").as_bytes());
    }
    std::process::exit(0);
}

fn open(Setup { drives, defect }: Setup) -> Result<Handles> {
    let builder =
        Strandline::builder(&drives[0]).replica_timeout(LONG).options(|options| options.journal_bytes(512 << 10));
    let builder = builder.configure(|config| {
        config.segment_bytes = 256 << 10;
        config.batch_bytes_max = 16 << 10;
        config.commit_bytes_max = 64 << 10;
        config.read_bytes_max = 64 << 10;
        config.manifest_bytes = 512 << 10;
        config.arena_bytes = 4 << 20;
        config.spare_files_min = 0;
    });
    let store = drives[1..].iter().fold(builder, |builder, drive| builder.drive(drive)).open()?;
    if let Some(defect) = defect {
        store.replication()?.inject(defect);
    }
    let mut logs = Vec::new();
    for (partition, topic) in TOPICS.iter().enumerate() {
        let policy = match partition {
            QUEUE => Policy::default().with_max_bytes(1),
            TABLE => crate::replication::forgetful().with_cleanup(Cleanup::Compact),
            _ => Policy::default(),
        };
        logs.extend(store.create_topic(topic, 1, &policy)?);
    }
    Ok(Handles { table: store.table(TOPICS[TABLE])?, logs, store })
}

impl Node {
    async fn run(&mut self, command: Command) -> Result<Value> {
        let Handles { store, logs, .. } = &self.handles;
        match command {
            Command::Lead(all) => {
                let all =
                    Vec::from_iter(all.iter().map(|(partition, epoch, set)| (&logs[*partition], *epoch, &set[..])));
                store.become_leader_of_async(&all).await?;
            }
            Command::Follow { partition, epoch, leader } => logs[partition].become_replica_async(epoch, leader).await?,
            Command::Start(id, call) => drop(self.calls.insert(id, Box::pin(self.handles.clone().call(call)))),
            Command::Cancel(id) => drop(self.calls.remove(&id)),
            Command::Poll => {
                let mut ended = Vec::new();
                self.calls.retain(|id, call| {
                    poll(Pin::new(call))
                        .map(|result| ended.push((*id, result.map_err(|error| error.to_string()))))
                        .is_none()
                });
                return Ok(json!(ended));
            }
            Command::Request { replica, leader, lane: None, file } => {
                std::fs::write(file, store.fetch_request(replica, leader)?)?
            }
            Command::Request { replica, leader, lane: Some(lane), file } => {
                std::fs::write(file, store.pipelined_fetch_request(replica, leader, lane)?)?
            }
            Command::Serve { file, bytes } => {
                let response = store.serve_fetch_async(&std::fs::read(&file)?, bytes, Duration::from_millis(2)).await?;
                std::fs::write(file, response)?;
            }
            Command::Apply(file) => {
                let failures = store.apply_fetch_async(std::fs::read(file)?).await?;
                let describe = |(log, error): &(Log, strandline_embed::Error)| {
                    (log.topic(), error.is_conflict(), error.to_string())
                };
                return Ok(json!(Vec::from_iter(failures.iter().map(describe))));
            }
            Command::AwaitRound => _ = store.write_async(AtomicWrite::default()).await?,
            Command::Trim(kept) => _ = logs[QUEUE].trim_async(logs[QUEUE].offsets().end.saturating_sub(kept)).await?,
            Command::Expire => {
                logs[QUEUE].engine().seal().await?;
                store.with_drive_of(TOPICS[QUEUE], 0, |_, sweeper| sweeper.retention().nudge())?;
            }
            Command::Compact => compact(store, &logs[TABLE])?,
            Command::Contents => return Ok(json!(self.handles.contents().await?)),
            Command::Recreate(partition) => {
                store.delete_topic(TOPICS[partition])?;
                self.handles.logs[partition] = store.log(TOPICS[partition], 0)?;
            }
            Command::Within(..) => unreachable!("it is not nested"),
        }
        Ok(Value::Null)
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Handles {
    async fn call(self, call: Call) -> Result<u64> {
        let Handles { store, logs, table } = &self;
        match call {
            Call::Append(log, value) => {
                Ok(logs[log].append_replicated_async(batch(&logs[log], value), LONG).await?.start)
            }
            Call::Transform(group) => {
                let committed = store.committed(&group, &logs[INPUT])?;
                let offset = committed.unwrap_or(0);
                if offset >= logs[INPUT].offsets().end {
                    return Ok(0);
                }
                let mut write = AtomicWrite::default();
                for log in outputs_of(offset).iter().chain(offset.is_multiple_of(4).then_some(&QUEUE)) {
                    write.append(&logs[*log], batch(&logs[*log], format!("{group} {offset}")));
                }
                if group == GROUPS[0] {
                    write.put(table, &group, (offset + 1).to_string());
                }
                write.expect_committed(&group, &logs[INPUT], committed).commit(&group, &logs[INPUT], offset + 1);
                store.write_async(write).await.map(|_| offset + 1)
            }
            Call::Commit(group) => {
                let end = logs[QUEUE].offsets().end;
                store.commit_async(&group, &logs[QUEUE], end).await.map(|()| end)
            }
            Call::Put(key) => table.put_async(key, "v").await.map(|()| 0),
            Call::Delete(key) => table.delete_async(key).await.map(|()| 0),
            Call::Barrier(log) => logs[log].append_replicated_async(logs[log].batch(), LONG).await.map(|_| 0),
            Call::Mismatch => table.compare_and_set_async("absent", Some(b"v"), None).await.map(u64::from),
            Call::Scan(log) => {
                let mut records = logs[log].records_async(0);
                let mut end = 0;
                while let Some(record) = records.next().await {
                    end = record?.offset() + 1;
                }
                Ok(end)
            }
        }
    }

    async fn contents(&self) -> Result<Contents> {
        let offsets = Vec::from_iter(self.logs.iter().map(Log::offsets));
        let mut records = Vec::new();
        for (log, range) in self.logs[..TABLE].iter().zip(&offsets) {
            // Without its store, a log does not wait for the replicas.
            let mut scan = Log::from(log.engine().clone()).records_async(range.start);
            let mut own = BTreeMap::new();
            while let Some(record) = scan.next().await.transpose()? {
                own.insert(record.offset(), text(record.value().unwrap_or_default()));
            }
            records.push(own);
        }
        let mut rows = None;
        if offsets[TABLE].end == self.logs[TABLE].engine().latest().0 {
            rows = Some(self.table.rows_async().await?.iter().map(|(key, value)| (text(key), text(value))).collect());
        }
        let commits = self.store.consumer_lag()?.into_iter().map(|lag| (lag.group, lag.offset)).collect();
        Ok(Contents { records, offsets, rows, commits })
    }
}
