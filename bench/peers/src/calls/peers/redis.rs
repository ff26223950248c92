//! Redis Streams with `appendfsync always`: one stream for each partition, and one connection for each user of it.

use crate::calls::part::{Part, Setup};
use crate::calls::process::{Server, connect, free_ports};
use crate::calls::workloads::queue::{GROUP, Partitioned, Phase, Progress, Queue, Settings};
use anyhow::{Context as _, Result, bail, ensure};
use std::collections::VecDeque;
use std::io::Write;
use std::process::Stdio;
use std::slice::Chunks;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

const READ_BUFFER_BYTES: usize = 64 << 10;

struct Connection {
    stream: BufReader<TcpStream>,
    commands: Vec<u8>,
    replies_due: usize,
}

impl Connection {
    async fn open(port: u16) -> Result<Connection> {
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, connect(port).await?);
        Ok(Connection { stream, commands: Vec::new(), replies_due: 0 })
    }

    /// Queues a command of the words in `start`, followed by `rest`.
    fn queue<'a>(&mut self, start: &'a str, rest: impl IntoIterator<Item = &'a [u8]>) {
        let words = Vec::from_iter(start.split(' ').map(str::as_bytes).chain(rest));
        _ = write!(self.commands, "*{}\r\n", words.len());
        for word in words {
            _ = write!(self.commands, "${}\r\n", word.len());
            self.commands.extend(word);
            self.commands.extend(b"\r\n");
        }
        self.replies_due += 1;
    }

    /// Sends the queued commands, and returns the strings and numbers in their replies.
    async fn run(&mut self) -> Result<Vec<Vec<u8>>> {
        self.stream.write_all(&std::mem::take(&mut self.commands)).await?;
        let mut strings = Vec::new();
        let mut line = String::new();
        while self.replies_due > 0 {
            self.replies_due -= 1;
            line.clear();
            self.stream.read_line(&mut line).await?;
            match line.trim_end().split_at_checked(1).context("Redis has closed the connection")? {
                ("-", error) => bail!("Redis: {error}"),
                ("*", count) => self.replies_due += count.parse().unwrap_or(0),
                (":", text) | ("$", text @ "-1") => strings.push(text.into()),
                ("$", length) => {
                    let length: usize = length.parse()?;
                    let mut string = vec![0; length + "\r\n".len()];
                    self.stream.read_exact(&mut string).await?;
                    string.truncate(length);
                    strings.push(string);
                }
                _ => {}
            }
        }
        Ok(strings)
    }
}

pub struct Streams {
    server: Server,
    port: u16,
    producers: Vec<Mutex<Connection>>,
    settings: Settings,
}

struct Job {
    id: Vec<u8>,
    value: Vec<u8>,
}

pub struct Worker {
    connection: Connection,
    partition: usize,
    /// The command that requests its next jobs.
    fetch: String,
    fetched: VecDeque<Job>,
    /// The IDs of the jobs since the last commit.
    received: Vec<Vec<u8>>,
}

fn start_server(setup: &Setup, port: u16) -> Result<Server> {
    let port = port.to_string();
    let arguments = [
        ["--bind", "127.0.0.1"],
        ["--port", &port],
        ["--dir", setup.directory.to_str().context("the directory's name is not UTF-8")?],
        ["--logfile", "/dev/null"],
        ["--save", ""],
        ["--appendonly", "yes"],
        ["--appendfsync", "always"],
        ["--auto-aof-rewrite-percentage", "0"],
    ];
    Server::start("Redis", &Part::program("redis-server", arguments.as_flattened()), Stdio::inherit())
}

impl Queue for Streams {
    type Worker = Worker;

    async fn start(setup: &Setup, settings: Settings, _phase: Phase) -> Result<Streams> {
        ensure!(settings.members == 1, "Redis runs without replicas here");
        let port = free_ports(1)?[0];
        let server = start_server(setup, port)?;
        let mut producers = Vec::new();
        for partition in 0..settings.partitions {
            let mut connection = Connection::open(port).await?;
            connection.queue(&format!("XGROUP CREATE jobs{partition} {GROUP} 0 MKSTREAM"), []);
            connection.run().await?;
            producers.push(Mutex::new(connection));
        }
        Ok(Streams { server, port, producers, settings })
    }

    fn servers(&self) -> Vec<u32> {
        vec![self.server.id()]
    }

    async fn push(&self, partition: usize, jobs: Chunks<'_, u8>) -> Result<()> {
        let mut connection = self.producers[partition].lock().await;
        let add = format!("XADD jobs{partition} * v");
        for job in jobs {
            connection.queue(&add, [job]);
        }
        connection.run().await.map(drop)
    }

    async fn worker(&self, number: usize) -> Result<Worker> {
        let partition = number % self.settings.partitions;
        let prefetch = self.settings.prefetch;
        let fetch = format!("XREADGROUP GROUP {GROUP} w{number} COUNT {prefetch} BLOCK 0 STREAMS jobs{partition} >");
        let connection = Connection::open(self.port).await?;
        Ok(Worker { connection, partition, fetch, fetched: VecDeque::new(), received: Vec::new() })
    }

    async fn receive(&self, worker: &mut Worker, visit: impl FnOnce(&[u8])) -> Result<()> {
        if worker.fetched.is_empty() {
            worker.connection.queue(&worker.fetch, []);
            // The stream's name comes first, and then each job's ID, field and value.
            let mut strings = worker.connection.run().await?.into_iter().skip(1);
            while let Some(id) = strings.next() {
                worker.fetched.push_back(Job { id, value: strings.nth(1).context("a job has no value")? });
            }
        }
        let job = worker.fetched.pop_front().context("no job has arrived")?;
        visit(&job.value);
        worker.received.push(job.id);
        Ok(())
    }

    async fn commit(&self, worker: &mut Worker, output: Option<&[u8]>) -> Result<()> {
        let Worker { connection, partition, received, .. } = worker;
        if let Some(output) = output {
            let add = format!("XADD results{partition} * v");
            connection.queue("MULTI", []);
            for _ in 0..received.len() {
                connection.queue(&add, [output]);
            }
        }
        connection.queue(&format!("XACK jobs{partition} {GROUP}"), received.iter().map(Vec::as_slice));
        received.clear();
        if output.is_some() {
            connection.queue("EXEC", []);
        }
        connection.run().await.map(drop)
    }
}

impl Partitioned for Streams {
    async fn progress(&self, partition: usize) -> Result<Progress> {
        let mut connection = self.producers[partition].lock().await;
        connection.queue(&format!("XLEN results{partition}"), []);
        connection.queue(&format!("XINFO GROUPS jobs{partition}"), []);
        let words = connection.run().await?;
        // `entries-read` is null until the group has read a job.
        let number = |index: usize| String::from_utf8_lossy(&words[index]).parse::<u64>().unwrap_or(0);
        let field = |name: &str| {
            let label = words.iter().position(|word| word == name.as_bytes());
            label.map(|index| number(index + 1)).with_context(|| format!("XINFO has no field {name}"))
        };
        Ok(Progress { committed: field("entries-read")? - field("pending")?, results: number(0) })
    }
}
