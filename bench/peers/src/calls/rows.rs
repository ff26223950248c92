//! The comparisons: each row's name, workload and sides.

use super::measure::Timing;
use super::part::Engine::{self, Files, Fjall, Kafka, Nats, NatsSync, Node, Ours, OursClient, Raft, Redb, Redis};
use super::workloads::logs::{self, Cache, Key, Operation, Reader, Readers};
use super::workloads::{Workload, beside, cluster, compact, queue, table};
use anyhow::{Result, ensure};
use std::time::Duration;

/// One engine's part in a row.
#[derive(Clone, Debug)]
pub struct Side {
    pub engine: Engine,
    /// How its workload differs from the row's, if it does.
    pub variant: Option<&'static str>,
    pub workload: Workload,
    /// A reference is shown, but is no peer: it does less, or is Strandline itself.
    pub is_reference: bool,
}

impl Side {
    /// Its name in a report. A leading `~` marks a reference.
    pub fn label(&self) -> String {
        let mark = if self.is_reference { "~" } else { "" };
        match self.variant {
            Some(variant) => format!("{mark}{} {variant}", self.engine.name()),
            None => format!("{mark}{}", self.engine.name()),
        }
    }
}

/// What a row compares.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Metric {
    Rate,
    MedianTime,
    P99,
}

/// One comparison.
#[derive(Clone, Debug)]
pub struct Row {
    pub name: String,
    /// The first is Strandline, which is compared with the others.
    pub sides: Vec<Side>,
    pub metric: Metric,
    pub timing: Timing,
}

impl Row {
    fn new(name: impl Into<String>, workload: impl Into<Workload>, peers: &[Engine]) -> Row {
        let workload = workload.into();
        let side = |engine: &Engine| Side { engine: *engine, variant: None, workload, is_reference: false };
        let sides = [Ours].iter().chain(peers).map(side).collect();
        let timing = Timing { warm_up: Duration::from_millis(500), length: Duration::from_secs(2) };
        Row { name: name.into(), sides, metric: Metric::Rate, timing }
    }

    fn with_reference(mut self, engine: Engine) -> Row {
        self.sides.push(Side { engine, is_reference: true, ..self.sides[0].clone() });
        self
    }

    /// Adds Strandline with another workload, as a reference.
    fn with_variant(mut self, variant: &'static str, workload: impl Into<Workload>) -> Row {
        self.sides.push(Side { engine: Ours, variant: Some(variant), workload: workload.into(), is_reference: true });
        self
    }

    /// Gives the first side a workload of its own.
    fn with_ours(mut self, variant: &'static str, workload: impl Into<Workload>) -> Row {
        self.sides[0].variant = Some(variant);
        self.sides[0].workload = workload.into();
        self
    }

    fn timed(self) -> Row {
        Row { metric: Metric::MedianTime, ..self }
    }

    fn lasting(mut self, seconds: f64) -> Row {
        self.timing.length = Duration::from_secs_f64(seconds);
        self
    }

    /// Reduces its data to the size of a smoke run.
    pub fn shrink(&mut self) {
        for side in &mut self.sides {
            side.workload.shrink();
        }
    }
}

/// The rows whose name starts with one of `prefixes`, or all rows without any.
pub fn select(prefixes: &[String]) -> Result<Vec<Row>> {
    let groups = [cluster_rows(), queue_rows(), table_rows(), read_rows(), small_rows(), upkeep_rows(), beside_rows()];
    let mut rows = groups.concat();
    for prefix in prefixes {
        let is_known = rows.iter().any(|row| row.name.starts_with(prefix));
        ensure!(is_known, "no row's name starts with {prefix:?}: see `calls --list`");
    }
    if !prefixes.is_empty() {
        rows.retain(|row| prefixes.iter().any(|prefix| row.name.starts_with(prefix)));
    }
    Ok(rows)
}

fn cluster_rows() -> Vec<Row> {
    use cluster::Settings;
    let row = |name: &str, settings: Settings| Row::new(format!("cluster.{name}"), settings, &[NatsSync]);
    let lone = Settings::default();
    let many = Settings { producers: 256, ..lone };
    let mut rows = vec![
        row("append.flight1", lone).with_reference(Nats).with_reference(Node),
        row("append.flight256", many).with_reference(Nats).with_reference(Node),
        row("append.batch16", Settings { producers: 64, batch: 16, ..lone }).with_reference(Nats),
        row("append.groups30", Settings { groups: 30, ..many }).with_reference(Nats),
        Row::new("cluster.append.idle1000", lone, &[])
            .with_reference(Ours)
            .with_ours("idle=1000", Settings { idle_partitions: 1_000, ..lone }),
        row("once.flight1", Settings { is_once: true, ..lone }),
        row("once.flight256", Settings { is_once: true, ..many }).with_reference(Nats).with_reference(OursClient),
        row("once.groups30", Settings { is_once: true, groups: 30, ..many }),
    ];
    for (partitions, jobs) in [(1, 32_000), (64, 128_000)] {
        let settings = queue::Settings { members: 3, partitions, jobs, has_output: true, ..Default::default() };
        let name = format!("cluster.commit_with.partitions{partitions}.per1");
        rows.push(Row::new(name, Workload::Drain(settings), &[NatsSync]));
    }
    rows
}

fn queue_rows() -> Vec<Row> {
    use queue::Settings;
    const PEERS: &[Engine] = &[Redis, NatsSync];
    let mut rows = Vec::new();
    for partitions in [1, 64] {
        let base = Settings { partitions, ..Settings::default() };
        for (call, has_output) in [("commit", false), ("commit_with", true)] {
            for jobs_per_commit in [1, 100] {
                let jobs = if partitions * jobs_per_commit == 1 { 32_000 } else { base.jobs };
                let settings = Settings { jobs, jobs_per_commit, has_output, ..base };
                let name = format!("queue.{call}.partitions{partitions}.per{jobs_per_commit}");
                let mut row = Row::new(name, Workload::Drain(settings), PEERS);
                if jobs_per_commit == 1 && !has_output {
                    let by_offset = Settings { commits_offsets: true, ..settings };
                    row = row.with_variant("commit=offset", Workload::Drain(by_offset));
                }
                rows.push(row);
            }
        }
        rows.push(Row::new(format!("queue.latency.partitions{partitions}"), Workload::Latency(base), PEERS).timed());
    }
    let one = Settings { jobs: 32_000, ..Settings::default() };
    let whole = Settings { partitions: 64, has_one_consumer: true, ..one };
    let row = Row::new("queue.one_consumer.partitions64", Workload::Drain(one), &[Redis]);
    rows.push(row.with_ours("partitions=64 whole=1", Workload::Drain(whole)));
    for partitions in [1, 64] {
        // A worker of the pool leases one job at a time, so a peer's worker fetches one at a time.
        let settings = Settings { partitions, prefetch: 1, ..Settings::default() };
        rows.push(Row::new(format!("queue.workers64.partitions{partitions}"), Workload::Pool(settings), PEERS));
    }
    for (batch, mib) in [(1, 2), (160, 16)] {
        let data = logs::Data { batch, mib, ..logs::Data::default() };
        let scan = |reader| data.with(Operation::Scan(Readers::warm(1), reader));
        let mut row = Row::new(format!("queue.recv.batch{batch}"), scan(Reader::Consumer), &[]).lasting(1.0);
        row.timing.warm_up = Duration::from_millis(200);
        rows.push(
            row.with_ours("via=consumer", scan(Reader::Consumer)).with_variant("via=records", scan(Reader::Records)),
        );
    }
    rows
}

fn table_rows() -> Vec<Row> {
    use table::Call::{All, Atomic, Get, Put, PutGet, Range};
    use table::{Operation, Settings};
    let calls = [
        ("put", Put, 1),
        ("put", Put, 64),
        ("put-get", PutGet, 1),
        ("atomic", Atomic, 1),
        ("atomic", Atomic, 64),
        ("get", Get, 1),
        ("get", Get, 4),
        ("range", Range, 1),
        ("all", All, 1),
    ];
    let mut rows = Vec::new();
    for (name, call, threads) in calls {
        let settings = Settings { operation: Operation::Repeat { call, threads }, rows: 100_000 };
        let seconds = if call.writes() { 1.5 } else { 1.0 };
        rows.push(Row::new(format!("table.{name}.threads{threads}"), settings, &[Fjall, Redb]).lasting(seconds));
    }
    // redb loads no rows when it opens.
    let open = Settings { operation: Operation::Open, rows: 1_000_000 };
    rows.push(Row::new("table.open.rows1000000", open, &[Fjall]).with_reference(Redb).timed());
    rows
}

fn read_rows() -> Vec<Row> {
    let large = logs::Data { logs: 64, record_bytes: 1_024, batch: 16, mib: 1_024, is_compressed: false };
    let small = logs::Data { record_bytes: 100, batch: 160, mib: 512, ..large };
    let single = logs::Data { batch: 1, mib: 32, ..small };
    let scan = |readers| Operation::Scan(readers, Reader::Records);
    let seek_cold = |threads, key, calls| Operation::Seek { readers: Readers::cold(threads), key, calls: Some(calls) };
    let seek_warm = |logs, key| Operation::Seek { readers: Readers::warm(logs), key, calls: None };
    let reads = [
        (large, "cold.readers1", scan(Readers::cold(1))),
        (large, "cold.readers16", scan(Readers::cold(16))),
        (large, "warm", scan(Readers::warm(64))),
        (large, "cold.readers1", seek_cold(1, Key::Offset, 8_000)),
        (large, "cold.readers16", seek_cold(16, Key::Offset, 8_000)),
        (large, "warm1gib", seek_warm(64, Key::Offset)),
        (large, "warm128mib", seek_warm(8, Key::Offset)),
        (large, "by_time.cold", seek_cold(1, Key::Time, 8_000)),
        (large, "by_time.warm128mib", seek_warm(8, Key::Time)),
        (small, "cold", scan(Readers::cold(1))),
        (single, "cold", scan(Readers::cold(1))),
        (single, "cold", seek_cold(1, Key::Offset, 1_000)),
        (single, "warm", seek_warm(64, Key::Offset)),
    ];
    let mut rows = Vec::new();
    for (data, name, operation) in reads {
        let (kind, peers): (_, &[Engine]) = match operation {
            // raft-engine has no search by time.
            Operation::Seek { key: Key::Time, .. } => ("random", &[Files]),
            Operation::Seek { .. } => ("random", &[Files, Raft]),
            _ => ("scan", &[Files, Raft]),
        };
        let name = format!("read.{kind}.{}x{}.{name}", data.batch, data.record_bytes);
        let row = Row::new(name, data.with(operation), peers);
        let is_warm = operation.readers().is_some_and(|readers| readers.cache != Cache::Cold);
        rows.push(if is_warm { row.lasting(1.0) } else { row });
    }
    rows
}

fn small_rows() -> Vec<Row> {
    let row = |name: &str, data: logs::Data, operation| Row::new(name, data.with(operation), &[Raft]);
    let on_logs = |logs| logs::Data { logs, ..logs::Data::default() };
    let mut rows = Vec::new();
    for threads in [1, 8, 64] {
        rows.push(row(&format!("small.append.threads{threads}"), on_logs(threads), Operation::Append { threads }));
    }
    for tasks in [1, 256] {
        let name = format!("small.append_async.tasks{tasks}");
        rows.push(row(&name, on_logs(tasks.min(16)), Operation::AppendAsync { tasks }));
    }
    let compressed = logs::Data { batch: 160, mib: 256, is_compressed: true, ..on_logs(16) };
    rows.push(row("small.lz4.append", compressed, Operation::AppendAsync { tasks: 64 }));
    rows.push(row("small.lz4.scan", compressed, Operation::Scan(Readers::cold(1), Reader::Records)));
    rows
}

fn upkeep_rows() -> Vec<Row> {
    let empty = logs::Data::default();
    let full = logs::Data { logs: 100, record_bytes: 1_024, batch: 16, mib: 1_024, is_compressed: false };
    let mut rows = vec![
        Row::new("open.empty", empty.with(Operation::Open), &[Raft]).timed(),
        Row::new("open.killed1gib", full.with(Operation::Reopen), &[Raft]).timed(),
    ];
    for threads in [1, 64] {
        let row = Row::new(format!("create.threads{threads}"), empty.with(Operation::Create { threads }), &[Files]);
        rows.push(row.with_reference(Raft).lasting(3.0));
    }
    for (value_bytes, keys) in [(100, 500_000), (1_024, 50_000)] {
        let settings = compact::Settings { mib: 256, keys, value_bytes, is_limited: true };
        let row = Row::new(format!("compact.bytes{value_bytes}"), settings, &[Kafka]);
        rows.push(row.with_variant("limit=off", compact::Settings { is_limited: false, ..settings }));
    }
    rows
}

/// The reference of each row is the same load, arriving steadily and without the other work.
fn beside_rows() -> Vec<Row> {
    use beside::{Settings, Work};
    let row = |name: &str, records_per_second: u32, batch: usize, work: Work| {
        let settings = Settings { records_per_second, batch, partition_mib: 512, work };
        let row = Row::new(format!("beside.{name}"), settings, &[]);
        let row = row.with_variant("alone", Settings { work: Work::default(), ..settings });
        let timing = Timing { warm_up: Duration::from_secs(5), length: Duration::from_secs(6) };
        Row { metric: Metric::P99, timing, ..row }
    };
    let none = Work::default();
    let mut late = row("late", 60_000, 16, Work { has_late_consumers: true, ..none }).lasting(30.0);
    late.timing.warm_up = Duration::from_secs(20);
    vec![
        row("scan.rate20000", 20_000, 1, Work { scans: true, ..none }),
        row("scan.rate80000", 80_000, 1, Work { scans: true, ..none }),
        row("delete", 20_000, 1, Work { deletes: true, ..none }),
        row("compact", 20_000, 1, Work { compacts: true, ..none }),
        row("all", 20_000, 1, Work { scans: true, deletes: true, compacts: true, ..none }),
        row("bursts", 70_000, 16, Work { has_bursts: true, ..none }),
        row("replica", 50_000, 16, Work { has_replica: true, ..none }),
        late,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn names(prefixes: &[&str]) -> Result<Vec<String>> {
        let rows = select(&Vec::from_iter(prefixes.iter().map(ToString::to_string)))?;
        Ok(rows.into_iter().map(|row| row.name).collect())
    }

    #[test]
    fn prefixes_select_each_row_once_and_in_order() {
        let selected = names(&["create", "open.e", "create.threads1"]).expect("known prefixes");
        assert_eq!(selected, ["open.empty", "create.threads1", "create.threads64"]);
    }

    #[test]
    fn an_unknown_prefix_is_refused_even_beside_a_known_one() {
        let error = names(&["open", "threads1"]).expect_err("no name starts with it");
        assert!(error.to_string().contains("\"threads1\""), "{error}");
    }

    #[test]
    fn names_and_labels_are_unique_and_strandline_comes_first() {
        let rows = select(&[]).expect("all rows");
        assert_eq!(BTreeSet::from_iter(rows.iter().map(|row| &row.name)).len(), rows.len());
        for row in &rows {
            assert!(row.sides[0].engine == Ours && !row.sides[0].is_reference && row.sides.len() > 1, "{}", row.name);
            assert_eq!(BTreeSet::from_iter(row.sides.iter().map(Side::label)).len(), row.sides.len(), "{}", row.name);
        }
    }
}
