//! The calls of a history. They are those of a program for one node, and go to any member, whether it leads or not.

use super::oracle::{LastWrite, Oracle};
use super::rig::Member;
use super::workers::{OUTPUT, Pool};
use crate::kernel::{now, sleep};
use crate::simulation::oracle::Rule;
use std::cell::RefCell;
use std::time::Duration;
use strandline_cluster::{TopicConfig, WriteId};
use strandline_embed::{AtomicWrite, Batch, Cleanup, Entry, ErrorKind, Level, Log, Policy, Record, Result, Table};
use strandline_testkit::Random;

const PRODUCERS: usize = 3;
const KEY: &str = "key";
const READERS: &str = "readers";
const WORKERS: &str = "workers";

/// The topics in which the clients write, one for each placement group.
pub(super) const WRITTEN: [&str; 3] = ["events", "state", "jobs"];

pub(super) fn topics(copies: usize) -> Vec<(&'static str, TopicConfig)> {
    let plain = TopicConfig::new(1).with_copies(copies);
    let shop = plain.clone().with_placement("shop");
    vec![
        ("events", plain.clone()),
        ("state", plain.with_policy(Policy::default().with_cleanup(Cleanup::Compact))),
        ("jobs", shop.clone().with_groups([WORKERS])),
        ("results", shop.clone()),
        (OUTPUT, shop),
    ]
}

pub(super) fn batch(log: &Log, value: u64) -> Batch {
    let mut batch = log.batch();
    batch.push(&Record::new(&value.to_be_bytes())).expect("it fits");
    batch
}

fn number(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(bytes.try_into().expect("a number"))
}

fn value_of(entry: &Entry) -> u64 {
    number(entry.value().expect("a value"))
}

/// The handles of one member. Use them only in its process.
#[derive(Clone)]
pub(super) struct Client {
    member: Member,
    oracle: &'static RefCell<Oracle>,
    events: Log,
    state: Table,
    jobs: Log,
    results: Log,
    pool: Pool,
}

impl Client {
    /// Waits until the member has the topics.
    pub(super) fn open(member: Member, oracle: &'static RefCell<Oracle>) -> Client {
        let cluster = member.cluster;
        let open = async || -> Result<Client> {
            let events = cluster.log("events", 0).await?;
            let state = cluster.table("state").await?;
            Ok(Client {
                member,
                oracle,
                events,
                state,
                jobs: cluster.log("jobs", 0).await?,
                results: cluster.log("results", 0).await?,
                pool: Pool::open(member, oracle).await?,
            })
        };
        loop {
            match member.block_on(open()) {
                Ok(client) => return client,
                Err(_) => sleep(Duration::from_millis(200)),
            }
        }
    }

    /// Starts threads that call until the process ends or `is_done`.
    pub(super) fn start(self, seed: u64, is_done: &'static std::cell::Cell<bool>) {
        let calls: [fn(&Client, &mut Random) -> Result<()>; 9] = [
            Client::append,
            Client::append_once,
            Client::scan,
            Client::put,
            Client::get,
            Client::commit,
            Client::read_commit,
            Client::submit_job,
            |client, random| client.pool.send(random),
        ];
        for (salt, call) in (0..).zip(calls) {
            let client = self.clone();
            self.member.process.spawn(move || {
                let random = &mut Random::salted(seed, salt);
                while !is_done.get() {
                    client.report(call(&client, random));
                    sleep(Duration::from_millis(random.below_u64(600)));
                }
            });
        }
        for salt in 9..12 {
            let client = self.clone();
            self.member.process.spawn(move || {
                let random = &mut Random::salted(seed, salt);
                loop {
                    client.report(client.pool.work(random));
                    sleep(Duration::from_millis(random.below_u64(100)));
                }
            });
        }
        self.member.process.spawn(move || {
            loop {
                self.report(self.work());
                sleep(Duration::from_millis(200));
            }
        });
    }

    fn report(&self, result: Result<()>) {
        self.oracle.borrow_mut().count(if result.is_ok() { "successes" } else { "errors" });
        let Err(error) = result else { return };
        match error.kind() {
            ErrorKind::NotLeader => {}
            ErrorKind::Unavailable
            | ErrorKind::Unconfirmed
            | ErrorKind::Full
            | ErrorKind::Conflict
            | ErrorKind::Closed => {
                trace!("  member {}: {:?}: {error}", self.member.cluster.name(), error.kind());
            }
            kind => Rule::UnexpectedError.fail(format!("{kind:?}: {error}")),
        }
    }

    fn next_value(&self) -> u64 {
        self.oracle.borrow_mut().next_value()
    }

    fn note_write(&self, topic: &'static str) -> std::cell::RefMut<'_, Oracle> {
        let mut oracle = self.oracle.borrow_mut();
        oracle.written_at.insert(topic, now());
        oracle
    }

    /// Each way to append has to mean the same.
    fn append(&self, random: &mut Random) -> Result<()> {
        let log = &self.events;
        let store = self.member.cluster.store();
        let value = self.next_value();
        let batch = batch(log, value);
        let offset = match random.below(9) {
            0 => log.append(value.to_be_bytes())?,
            1 => self.member.block_on(log.append_async(value.to_be_bytes()))?,
            2 => log.append_batch(batch)?.start,
            3 => log.submit_batch(batch)?.wait()?.first.0,
            4 => store.append_many([(log, batch)]).remove(0)?.start,
            5 => log.append_at(log.offsets().end, batch)?.start,
            6 => {
                let role = log.role();
                let offsets = log.append_with(batch, Level::Accepted)?;
                // A full disk or a later leader may have given its offset to another record.
                let is_kept = log.flush()? >= offsets.end && log.role() == role;
                let read = log.read(offsets.start, 1, 1).ok().filter(|_| is_kept).unwrap_or_default();
                let Some(entry) = read.first().filter(|entry| value_of(entry) == value) else { return Ok(()) };
                entry.offset()
            }
            7 => {
                self.member.block_on(self.member.cluster.append_once(WriteId::first(), vec![(log.clone(), batch)]))?[0]
            }
            _ => store.write(AtomicWrite::default().append(log, batch).clone())?[0].start,
        };
        self.note_write("events").events.note(offset, value, now());
        Ok(())
    }

    /// A producer's last write is repeated on any member, whatever became of it. Only one that has succeeded has a successor.
    fn append_once(&self, random: &mut Random) -> Result<()> {
        let producer = random.below(PRODUCERS);
        let last = self.oracle.borrow().producers.get(&producer).copied();
        let write = match last {
            Some(last) if !last.has_succeeded || random.one_in(2) => last,
            _ => {
                let id = last.map_or_else(WriteId::first, |last| last.id.next());
                LastWrite { id, value: self.next_value(), has_succeeded: false }
            }
        };
        self.oracle.borrow_mut().producers.insert(producer, write);
        let mut appends = vec![(self.events.clone(), batch(&self.events, write.value))];
        // A write of two batches takes another route.
        if write.value.is_multiple_of(4) {
            appends.push((self.events.clone(), batch(&self.events, !write.value)));
        }
        let result = self.member.block_on(self.member.cluster.append_once(write.id, appends));
        let oracle = &mut *self.oracle.borrow_mut();
        let last = oracle.producers.get_mut(&producer).expect("it has a write");
        if last.id != write.id && result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Invalid) {
            return Ok(());
        }
        last.has_succeeded |= last.id == write.id && result.is_ok();
        oracle.events.note(result?[0], write.value, now());
        oracle.events.check_distinct();
        Ok(())
    }

    fn scan(&self, random: &mut Random) -> Result<()> {
        let from = self.oracle.borrow().events.end().saturating_sub(3).min(self.events.offsets().end);
        self.scan_from(from, random.one_in(2))
    }

    fn scan_from(&self, from: u64, uses_read: bool) -> Result<()> {
        let started = now();
        let entries = if uses_read {
            self.events.read(from, usize::MAX, usize::MAX)?
        } else {
            self.events.records(from).collect::<Result<_>>()?
        };
        let oracle = &mut *self.oracle.borrow_mut();
        for entry in &entries {
            oracle.events.note(entry.offset(), value_of(entry), now());
        }
        oracle.events.check_distinct();
        oracle.events.check_end(from + entries.len() as u64, started);
        Ok(())
    }

    fn put(&self, _: &mut Random) -> Result<()> {
        let value = self.next_value();
        self.oracle.borrow_mut().row.begin(value, now());
        self.state.put(KEY, value.to_be_bytes())?;
        self.note_write("state").row.note(value, now());
        Ok(())
    }

    fn get(&self, _: &mut Random) -> Result<()> {
        let started = now();
        let value = self.state.get(KEY)?;
        self.oracle.borrow_mut().row.check_read("the row", value.as_deref().map(number), started, now());
        Ok(())
    }

    fn commit(&self, _: &mut Random) -> Result<()> {
        let offset = self.oracle.borrow().events.end();
        // An offset past a member's end, or one that a new handle has not read, would test nothing more.
        if offset > self.events.offsets().end
            || self.events.engine().check_leader().is_err()
            || !self.oracle.borrow_mut().commit.begin(offset, now())
        {
            return Ok(());
        }
        self.member.cluster.store().commit(
            READERS,
            &self.member.block_on(self.member.cluster.log("events", 0))?,
            offset,
        )?;
        self.oracle.borrow_mut().commit.note(offset, now());
        Ok(())
    }

    fn read_commit(&self, _: &mut Random) -> Result<()> {
        let started = now();
        let offset = self.member.cluster.store().committed(READERS, &self.events)?;
        self.oracle.borrow_mut().commit.check_read("the commit", offset, started, now());
        Ok(())
    }

    fn submit_job(&self, _: &mut Random) -> Result<()> {
        let value = self.next_value();
        let offset = self.jobs.append(value.to_be_bytes())?;
        self.note_write("jobs").jobs.note(offset, value, now());
        Ok(())
    }

    /// Gives each job one result.
    fn work(&self) -> Result<()> {
        let mut consumer = self.jobs.consumer(WORKERS)?;
        loop {
            let job = consumer.recv()?;
            self.oracle.borrow_mut().jobs.note(job.offset(), value_of(&job), now());
            let mut write = AtomicWrite::default();
            write.append(&self.results, batch(&self.results, value_of(&job)));
            consumer.commit_with(write)?;
        }
    }

    /// Makes the reads that end a history, as far as this member leads. Returns the topics that it has checked.
    pub(super) fn check_all(&self) -> Vec<&'static str> {
        let random = &mut Random::new(0);
        let results = || {
            let is_drained = self.jobs.lag(WORKERS)? == 0;
            let results = self.results.records(0).map(|entry| Ok(value_of(&entry?))).collect::<Result<Vec<_>>>()?;
            let jobs = Vec::from_iter(self.oracle.borrow().jobs.values());
            if is_drained && results != jobs {
                Rule::TornWrite.fail(format!("the jobs {jobs:?} have the results {results:?}"));
            }
            Result::Ok(is_drained)
        };
        let outcomes = [
            self.scan_from(0, false).and_then(|()| self.read_commit(random)).is_ok(),
            self.get(random).is_ok(),
            results().unwrap_or(false) && self.pool.check_outcomes().unwrap_or(false),
        ];
        WRITTEN.into_iter().zip(outcomes).filter(|(_, is_checked)| *is_checked).map(|(topic, _)| topic).collect()
    }
}
