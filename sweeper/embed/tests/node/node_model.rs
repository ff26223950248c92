//! Random histories of a node: a group never skips a record that it has not read, and a table equals its log.

use crate::common::StoreDir;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use strandline::Offset;
use strandline_embed::{AtomicWrite, Log, Strandline, Table};
use strandline_sweeper::tiering::RestoreMode;
use strandline_testkit::{Random, is_whole, seeds};

const TOPICS: [&str; 2] = ["a", "b"];

struct Model {
    dir: StoreDir,
    root: PathBuf,
    store: Option<Strandline>,
    table: Option<Table>,
    /// Every value is a new number.
    serial: u64,
    /// The values that the group has read, in any topic and history.
    read: BTreeSet<Vec<u8>>,
}

fn options(dir: &StoreDir, options: strandline::Config) -> strandline::Config {
    let bucket = dir.root().with_file_name("bucket");
    std::fs::create_dir_all(&bucket).expect("a directory");
    let bucket = strandline_remote::Remote::new(format!("file://{}", bucket.display())).connect().expect("a bucket");
    options.journal_bytes(1 << 20).remote(bucket)
}

fn values(log: &Log, offsets: std::ops::Range<u64>) -> Vec<Vec<u8>> {
    let records = log.records(offsets.start).map(|record| record.expect("a record"));
    let records = records.take_while(|record| record.offset() < offsets.end);
    records.map(|record| record.value().unwrap_or_default().to_vec()).collect()
}

impl Model {
    fn new() -> Model {
        let dir = StoreDir::new();
        let mut model = Model { root: dir.root(), dir, store: None, table: None, serial: 0, read: BTreeSet::new() };
        model.open();
        model
    }
    fn store(&self) -> &Strandline {
        self.store.as_ref().expect("open")
    }

    fn close(&mut self) {
        self.table = None;
        self.store.take().into_iter().for_each(|store| store.close().expect("closed"));
    }

    fn open(&mut self) {
        self.close();
        let bucket = options(&self.dir, strandline::Config::new(&self.root)).check().expect("valid");
        let bucket = bucket.bucket().expect("a bucket").clone();
        let builder = Strandline::builder(&self.root).configure(|config| config.reserve_bytes = 0);
        let store = builder.options(|options| options.journal_bytes(1 << 20).remote(bucket)).open().expect("a store");
        self.table = Some(store.table("table").expect("a table"));
        self.store = Some(store);
    }

    fn next_root(&mut self) -> PathBuf {
        self.serial += 1;
        self.dir.root().with_file_name(format!("store{}", self.serial))
    }

    fn apply(&mut self, kind: usize, topic: &str, random: &mut Random) {
        let store = self.store().clone();
        let log = store.log(topic, 0).expect("a log");
        let of_table = store.log("table", 0).expect("a log");
        match kind {
            0..=3 => (0..1 + random.below(4)).for_each(|_| _ = log.append(self.value()).expect("stored")),
            4..=6 => {
                let from = store.committed("g", &log).expect("offsets").unwrap_or(0).max(log.offsets().start);
                let end = log.offsets().end;
                self.read.extend(values(&log, from..end));
                if kind == 4 {
                    let table = self.table.clone().expect("open");
                    let mut write = AtomicWrite::default();
                    write.expect_row(&table, [0], table.get([0]).expect("a row").as_deref());
                    write.put(&table, [0], self.value()).commit("g", &log, end);
                    store.write(write).expect("written");
                } else {
                    store.commit("g", &log, end).expect("committed");
                }
            }
            7..=8 => {
                let table = self.table.clone().expect("open");
                let key = [random.below(3) as u8];
                let old = table.get(key).expect("a row");
                let new = (!random.one_in(4)).then(|| self.value());
                assert!(table.compare_and_set(key, old.as_deref(), new.as_deref()).expect("a swap"));
            }
            9..=10 => {
                let log = if random.one_in(3) { &of_table } else { &log };
                let end = log.offsets().end.saturating_sub(1 + random.below_u64(3)).max(log.offsets().start);
                // Evicted records cannot be truncated.
                let _refused = log.engine().truncate_to(Offset(end)).wait();
            }
            11 => store.delete_topic(topic).expect("deleted"),
            12 => _ = log.engine().seal().wait().expect("sealed"),
            step => {
                drop((store, log, of_table));
                self.restart(step == 15);
            }
        }
    }

    /// A restore from the bucket loses what was not sealed.
    fn restart(&mut self, loses_disk: bool) {
        self.close();
        if loses_disk {
            self.root = self.next_root();
            let options = options(&self.dir, strandline::Config::new(&self.root));
            strandline_sweeper::tiering::restore(options, RestoreMode::TakeOver).expect("a restore");
        }
        self.open();
    }

    fn value(&mut self) -> Vec<u8> {
        self.serial += 1;
        self.serial.to_string().into_bytes()
    }

    fn check(&self) -> Result<(), String> {
        for log in TOPICS.iter().filter_map(|topic| self.store().existing_log(topic, 0).ok()) {
            let committed = self.store().committed("g", &log).expect("offsets").unwrap_or(0);
            let skipped =
                values(&log, log.offsets().start..committed).into_iter().find(|value| !self.read.contains(value));
            if committed > log.offsets().end || skipped.is_some() {
                return Err(format!("{}: offset {committed} of {:?} skips {skipped:?}", log.topic(), log.offsets()));
            }
        }
        self.check_table()
    }

    fn check_table(&self) -> Result<(), String> {
        let mut rows = BTreeMap::<Vec<u8>, Vec<u8>>::new();
        self.store().log("table", 0).expect("a log").engine().table().catch_up(&mut rows).expect("rows");
        let table = BTreeMap::from(self.table.as_ref().expect("open").rows().expect("rows"));
        if table == rows { Ok(()) } else { Err(format!("the table has {table:?}, and its log {rows:?}")) }
    }
}

/// Two nodes take turns as leader. The replica copies some logs at random, and is promoted without catching up.
#[test]
fn a_group_skips_nothing_and_a_table_equals_its_log_across_leader_changes() {
    const LOGS: [&str; 3] = ["a", "table", "__consumer_offsets"];
    for seed in seeds(if is_whole() { 3 } else { 1 }) {
        let mut random = Random::new(seed);
        let mut nodes = [Model::new(), Model::new()];
        // Keep the two nodes' values distinct.
        nodes[1].serial = 1 << 32;
        for step in 1..80 {
            let [leader, replica] = &mut nodes;
            match random.below(16) {
                kind @ 0..=8 => leader.apply(kind, "a", &mut random),
                9..=12 => crate::offsets_and_tables::replicate(leader.store(), replica.store(), random.pick(&LOGS)),
                13 => nodes[random.below(2)].open(),
                _ => {
                    for topic in LOGS {
                        replica
                            .store()
                            .log(topic, 0)
                            .expect("a log")
                            .engine()
                            .begin_epoch(step)
                            .wait()
                            .expect("promoted");
                    }
                    nodes.swap(0, 1);
                }
            }
            nodes[1].read = nodes[0].read.clone();
            if random.one_in(2) {
                nodes[0]
                    .check()
                    .and(nodes[1].check_table())
                    .unwrap_or_else(|error| panic!("seed {seed}, step {step}: {error}"));
            }
        }
    }
}

#[test]
fn a_group_skips_nothing_and_a_table_equals_its_log() {
    for seed in seeds(if is_whole() { 3 } else { 1 }) {
        let mut model = Model::new();
        let mut random = Random::new(seed);
        for step in 0..80 {
            model.apply(random.below(16), random.pick(&TOPICS), &mut random);
            // Check only occasionally: a check corrects offsets in memory, which could mask a bug.
            if random.one_in(3) {
                model.check().unwrap_or_else(|error| panic!("seed {seed}, step {step}: {error}"));
            }
        }
    }
}
