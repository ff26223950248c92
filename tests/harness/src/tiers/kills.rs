//! Tier T2 repeatedly sends SIGKILL to a child that appends to real files in one directory. Everything acknowledged
//! must survive, the log must be a gapless prefix, and appends must resume at its end. OS errors panic.

use super::killed_table::{self, KnownTable};
use super::tally::Tally;
use crate::harness::violation::{Checked, broken, ensure};
use crate::real::{self, bytes_of, log_of, open, temp_dir};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStderr, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::config::Sabotage;
use strandline::{Batch, Config, Log, Offset, Record, Store, StoredBatch};
use strandline_testkit::Random;
use strandline_testkit::oracle::first_unmatched;
use strandline_testkit::process::ChildGuard;
use tempfile::TempDir;

/// Environment variables that give the child the store's path, its incarnation, and whether to inject a defect.
const ROOT: &str = "STRANDLINE_KILL_ROOT";
const INCARNATION: &str = "STRANDLINE_KILL_LIFE";
const DEFECT: &str = "STRANDLINE_KILL_DEFECT";
const LOGS: [&str; 2] = ["left", "right"];
/// How many appends of each log the child keeps outstanding.
const OUTSTANDING: usize = 8;
/// The logs are checked from their start once in this many cycles.
const FULL_CHECK_EVERY: u64 = 25;
/// A new directory is started after this many cycles.
const CYCLES_MAX: u64 = 300;
/// One child in this many runs until it has compacted its table. On a slow host, no other would get that far.
const COMPACTS_EVERY: u64 = 10;
/// The longest wait for that compaction.
const COMPACTS_WITHIN: Duration = Duration::from_secs(30);

fn config(root: &Path) -> Config {
    Config { lock_wait: Duration::from_secs(30), manifest_bytes: 4 << 20, ..real::small(root) }
}

/// Batch `number` of an incarnation: one to three records of varying length, derived from the arguments.
fn batch(log: &Log, which: usize, incarnation: u64, number: u64) -> Batch {
    let mut builder = log.batch();
    for record in 0..number % 3 + 1 {
        builder
            .push(&Record { value: Some(&value(which, incarnation, number, record)), ..Record::default() })
            .expect("queue capacity");
    }
    let mut host = [0; 32];
    host[..8].copy_from_slice(&incarnation.to_le_bytes());
    host[8..16].copy_from_slice(&number.to_le_bytes());
    builder.set_host_bytes(host);
    builder.build().expect("records")
}

fn value(which: usize, incarnation: u64, number: u64, record: u64) -> Vec<u8> {
    let seed = incarnation << 40 | number << 8 | record << 4 | which as u64;
    bytes_of(seed, (seed.wrapping_mul(0x9e37_79b9) >> 7) as usize % 700)
}

/// The guarantee that acknowledged batches survive a kill.
pub const KEPT: &str = "what was acknowledged before a kill is there";
const RIGHT: &str = "bytes read equal bytes appended";
const PREFIX: &str = "what a life left is an unbroken prefix of what it appended";

/// Returns the incarnation and number that a batch claims, and checks that its records match [`batch`].
fn verify(which: usize, batch: &StoredBatch) -> Checked<(u64, u64)> {
    let host = batch.host_bytes();
    let number_at = |at: usize| u64::from_le_bytes(host[at..at + 8].try_into().expect("8 bytes"));
    let (incarnation, number) = (number_at(0), number_at(8));
    let count = u64::from(batch.record_count());
    ensure(count == number % 3 + 1, RIGHT, || format!("{count} records in batch {number}"))?;
    for (record, stored) in batch.records().enumerate() {
        let at = batch.first().plus(record as u64);
        let stored = stored.or_else(|error| broken(RIGHT, format!("{at}: {error}")))?;
        let same = stored.value == Some(&value(which, incarnation, number, record as u64)[..]);
        ensure(same && stored.offset == at, RIGHT, || format!("record {record} of batch {number} at {at}"))?;
    }
    Ok((incarnation, number))
}

/// The child's entry point. Appends until it is killed, or returns at once if no store path is set.
///
/// # Panics
/// When an append fails.
pub fn child() {
    let Ok(root) = std::env::var(ROOT) else { return };
    let sabotage = std::env::var(DEFECT).is_ok().then_some(Sabotage::RespondBeforeCompletion);
    let store = Arc::new(open(Config { sabotage, ..config(Path::new(&root)) }));
    let (logs, table) = (LOGS.map(|name| log_of(&store, name)), killed_table::log(&store));
    killed_table::compact(&store);
    let incarnation = std::env::var(INCARNATION).ok().and_then(|text| text.parse().ok()).expect("a number");
    let mut waiting = std::collections::VecDeque::new();
    let mut out = std::io::stderr();
    for number in 0..u64::MAX {
        for (which, log) in logs.iter().enumerate() {
            waiting.push_back((
                which,
                number,
                log.append(batch(log, which, incarnation, number)).expect("queue capacity"),
            ));
        }
        table
            .append(killed_table::batch(&table, incarnation, number))
            .expect("queue capacity")
            .wait()
            .expect("an append");
        out.write_all(format!("tab {incarnation} {number}\n").as_bytes()).expect("the parent listens");
        while waiting.len() >= 2 * OUTSTANDING {
            let Some((which, number, pending)) = waiting.pop_front() else { break };
            let receipt = pending.wait().expect("an append");
            let line = format!("ack {which} {} {} {incarnation} {number}\n", receipt.first, receipt.end);
            out.write_all(line.as_bytes()).expect("the parent listens");
        }
    }
}

/// A child that is killed and waited for, however the test ends.
struct Victim {
    child: ChildGuard,
    output: Option<BufReader<ChildStderr>>,
}

impl Victim {
    fn start(mut command: Command, root: &Path, incarnation: u64) -> Victim {
        command.env(ROOT, root).env(INCARNATION, incarnation.to_string()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = ChildGuard::spawn(&mut command).expect("a child");
        let output = child.stderr.take().map(BufReader::new);
        Victim { child, output }
    }

    /// Kills it at a random moment after its first acknowledgement, and after its first compaction if that comes
    /// within `compaction_wait`. Sometimes stops it first. Returns its output.
    fn kill(mut self, random: &mut Random, compaction_wait: Duration) -> Vec<String> {
        let mut output = self.output.take().expect("taken once");
        let mut lines = Vec::new();
        let (started, mut has_acknowledged, mut has_compacted) = (Instant::now(), false, false);
        while !has_acknowledged || (!has_compacted && started.elapsed() < compaction_wait) {
            let mut line = String::new();
            if output.read_line(&mut line).expect("a line") == 0 {
                break;
            }
            has_acknowledged |= line.starts_with("ack ");
            has_compacted |= line == killed_table::COMPACTED;
            lines.push(line);
        }
        // Keep draining its pipe, so that it never blocks on a write.
        let rest = std::thread::spawn(move || {
            let lines = output.lines().map_while(Result::ok).map(|line| line + "\n");
            lines.collect::<Vec<_>>()
        });
        std::thread::sleep(Duration::from_micros(random.below_u64(60_000)));
        let stopped = random.below_u64(5) == 0;
        if stopped {
            self.child.signal(Signal::STOP).expect("it runs");
            std::thread::sleep(Duration::from_millis(random.below_u64(20)));
        }
        if stopped && random.below_u64(2) == 0 {
            self.child.signal(Signal::CONT).expect("it is stopped");
            std::thread::sleep(Duration::from_millis(random.below_u64(10)));
        }
        let status = self.child.kill_and_wait().expect("a status");
        lines.extend(rest.join().expect("no panic"));
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9), "it ended by itself: {lines:?}");
        lines
    }
}

/// One log's acknowledged batches, by first offset, each with its end, incarnation and number.
#[derive(Debug, Default)]
struct Known {
    acknowledged: BTreeMap<u64, (u64, u64, u64)>,
    /// Everything before this offset was checked before the last kill.
    checked: u64,
    end: u64,
}

impl Known {
    fn note(&mut self, line: &str) -> Option<()> {
        let mut numbers = line.trim_end().split(' ').skip(2).map(str::parse::<u64>);
        let mut next = || numbers.next()?.ok();
        let (first, end, incarnation, number) = (next()?, next()?, next()?, next()?);
        self.acknowledged.insert(first, (end, incarnation, number));
        Some(())
    }

    /// Checks that the batches from `from` on are in order and intact, and that no acknowledged one is missing.
    fn check(&mut self, which: usize, log: &Log, from: u64) -> Checked<u64> {
        let read = real::read_from(log, Offset(from));
        let batches = read.or_else(|error| broken("what is there can be read", format!("from {from}: {error}")))?;
        let mut end = from;
        let mut last: Option<(u64, u64)> = None;
        let mut found = Vec::new();
        let mut bytes = 0;
        for batch in &batches {
            let follows = batch.first().0 == end;
            ensure(follows, "offsets are contiguous", || format!("{} stands where {end} was due", batch.first()))?;
            end = batch.end().0;
            let (incarnation, number) = verify(which, batch)?;
            let is_next = match last.filter(|(before, _)| *before == incarnation) {
                Some((_, before)) => number == before + 1,
                None => last.is_none() || number == 0,
            };
            ensure(is_next, PREFIX, || format!("batch {number} of life {incarnation} stands behind {last:?}"))?;
            last = Some((incarnation, number));
            found.push((batch.first().0, (end, incarnation, number)));
            bytes += batch.payload().len() as u64;
        }
        let acknowledged = self.acknowledged.range(from..).map(|(first, batch)| (*first, *batch));
        if let Some(missing) = first_unmatched(acknowledged, found.iter().copied()) {
            let actual = found.iter().find(|(first, _)| *first == missing.0);
            return broken(KEPT, format!("expected {missing:?}, found {actual:?}; the log ends at {end}"));
        }
        (self.checked, self.end) = (self.end, end);
        Ok(bytes)
    }
}

/// Opens the store, checks both logs, and appends a batch to each.
fn check(root: &Path, known: &mut [Known; 2], whole: bool, incarnation: u64) -> Checked<(Store, u64)> {
    let opened = Store::open(config(root));
    let store = opened.or_else(|error| broken("the store opens after a kill", error.to_string()))?;
    let report = store.report();
    ensure(report.damaged.is_empty(), "a kill damages nothing", || format!("{report:?}"))?;
    let mut bytes = 0;
    for (which, known) in known.iter_mut().enumerate() {
        let log = log_of(&store, LOGS[which]);
        let from = if whole { 0 } else { known.checked };
        bytes += known.check(which, &log, from)?;
        let receipt =
            log.append(batch(&log, which, incarnation, 0)).expect("queue capacity").wait().expect("an append");
        let (first, end) = (receipt.first.0, known.end);
        ensure(first == end, "appends go on where the log ends", || format!("at {first}, and it ended at {end}"))?;
        known.acknowledged.insert(receipt.first.0, (receipt.end.0, incarnation, 0));
        known.end = receipt.end.0;
    }
    Ok((store, bytes))
}

/// Totals over all cycles.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sums {
    /// Cycles.
    pub cycles: u64,
    /// Batches that were acknowledged, and found.
    pub acknowledged: u64,
    /// Payload bytes that were checked.
    pub bytes: u64,
    /// Bytes past the end that recoveries cleared.
    pub torn_bytes: u64,
    /// Cycles in which recovery cleared any.
    pub torn: u64,
    /// Records that compaction had dropped from the table of one directory.
    pub compacted: u64,
}

/// Runs kill cycles in a temporary directory.
pub struct Kills {
    child: Box<dyn Fn() -> Command>,
    random: Random,
    dir: TempDir,
    known: [Known; 2],
    table: KnownTable,
    /// Cycles in this directory.
    cycle: u64,
    sums: Sums,
}

impl std::fmt::Debug for Kills {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Kills({}, {:?})", self.dir.path().display(), self.sums)
    }
}

impl Kills {
    /// `child` is a command that runs [`child`]. The seed determines the kill times, up to the host's timing.
    #[must_use]
    pub fn new(seed: u64, child: impl Fn() -> Command + 'static) -> Kills {
        let (child, random) = (Box::new(child), Random::new(seed));
        Kills {
            child,
            random,
            dir: temp_dir(),
            known: Default::default(),
            table: KnownTable::default(),
            cycle: 0,
            sums: Sums::default(),
        }
    }

    /// Injects a defect into the child, which then acknowledges appends before their writes complete.
    #[must_use]
    pub fn with_a_defect(mut command: Command) -> Command {
        command.env(DEFECT, "1");
        command
    }

    /// The totals so far.
    #[must_use]
    pub fn sums(&self) -> Sums {
        self.sums
    }

    /// Starts a child, kills it, and checks the store.
    ///
    /// # Errors
    /// The first violation.
    ///
    /// # Panics
    /// On an OS error, or if the child's output is malformed.
    pub fn cycle(&mut self) -> Checked<Tally> {
        if self.cycle == CYCLES_MAX {
            self.check_all()?;
            (self.dir, self.known, self.cycle) = (temp_dir(), Default::default(), 0);
            self.table = KnownTable::default();
        }
        let incarnation = 2 * self.cycle;
        let compaction_wait =
            if (self.cycle + 1).is_multiple_of(COMPACTS_EVERY) { COMPACTS_WITHIN } else { Duration::ZERO };
        for line in Victim::start((self.child)(), self.dir.path(), incarnation).kill(&mut self.random, compaction_wait)
        {
            if line.starts_with("tab ") && line.ends_with('\n') {
                self.table.note(&line).expect("two numbers");
                continue;
            }
            // The last line may have been cut by the kill, and a panic of the child is no acknowledgement.
            let which = line.strip_prefix("ack ").and_then(|rest| rest.chars().next()?.to_digit(10));
            match which.filter(|_| line.ends_with('\n')) {
                Some(which) => {
                    self.known[which as usize].note(&line).expect("four numbers");
                    self.sums.acknowledged += 1;
                }
                None => ensure(!line.contains("panicked"), "nothing panics", || line)?,
            }
        }
        self.cycle += 1;
        let (store, read) =
            check(self.dir.path(), &mut self.known, self.cycle.is_multiple_of(FULL_CHECK_EVERY), incarnation + 1)?;
        self.sums.compacted = self.table.check(&store)?.max(self.sums.compacted);
        let torn = store.report().torn_bytes;
        self.sums.cycles += 1;
        self.sums.torn_bytes += torn;
        self.sums.torn += u64::from(torn > 0);
        self.sums.bytes += read;
        // The next child finds a store that was either closed or dropped.
        if self.random.below_u64(2) == 0 {
            store.close().expect("a clean close")
        } else {
            drop(store)
        }
        Ok(Tally { crashes: 1, ..Tally::default() })
    }

    /// Checks everything that was ever acknowledged in this directory.
    ///
    /// # Errors
    /// The first violation.
    ///
    /// # Panics
    /// When the store does not close.
    pub fn check_all(&mut self) -> Checked {
        if self.cycle > 0 {
            let incarnation = 2 * self.cycle + 1;
            let (store, read) = check(self.dir.path(), &mut self.known, true, incarnation)?;
            self.sums.bytes += read;
            self.cycle += 1;
            store.close().expect("a clean close");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A negative control for the check itself.
    #[test]
    fn a_lost_or_changed_acknowledgement_is_noticed() {
        let dir = temp_dir();
        let store = open(config(dir.path()));
        let log = log_of(&store, LOGS[0]);
        let mut known = Known::default();
        for number in 0..20 {
            let receipt = log.append(batch(&log, 0, 7, number)).expect("queue capacity").wait().expect("an append");
            known.acknowledged.insert(receipt.first.0, (receipt.end.0, 7, number));
            known.end = receipt.end.0;
        }
        known.check(0, &log, 0).expect("all is well");
        let noticed = |change: &dyn Fn(&mut Known)| {
            let mut changed = Known { acknowledged: known.acknowledged.clone(), ..Known::default() };
            change(&mut changed);
            changed.check(0, &log, 0).err().map(|violation| violation.promise)
        };
        assert_eq!(noticed(&|_| {}), None);
        assert_eq!(noticed(&|known| note(known, 1_000, (1_001, 7, 20))), Some(KEPT), "one is missing");
        assert_eq!(noticed(&|known| note(known, 0, (1, 7, 1))), Some(KEPT), "another batch is at that offset");
        assert_eq!(noticed(&|known| note(known, 2, (3, 7, 1))), Some(KEPT), "no batch starts at that offset");
        // A batch that no child would write.
        log.append(real::one(&log, b"strange")).expect("queue capacity").wait().expect("an append");
        assert_eq!(noticed(&|_| {}), Some(RIGHT));
    }

    fn note(known: &mut Known, first: u64, rest: (u64, u64, u64)) {
        known.acknowledged.insert(first, rest);
    }
}
