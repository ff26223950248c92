//! A workload of atomic writes and ordinary appends, and a check that each write is whole or absent. The kill tests and
//! the power-cut tests share it.
//!
//! Write `n` of a writer appends to some logs, sets the writer's row to `n` and commits the offset `n` for it.

use std::collections::BTreeMap;
use strandline_embed::{AtomicWrite, Log, Policy, Record, Strandline, Table};
use strandline_testkit::Random;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The number of writers. The last one makes ordinary appends instead of atomic writes.
pub(crate) const WRITERS: usize = 5;
const LOGS: usize = 6;

/// How many writes of each writer were acknowledged.
pub(crate) type Acknowledged = [u64; WRITERS];

pub(crate) struct Transfers {
    store: Strandline,
    pub logs: Vec<Log>,
    table: Table,
}

fn is_ordinary(writer: usize) -> bool {
    writer == WRITERS - 1
}

/// The logs that a write appends to. A log may be listed twice.
fn logs_of(writer: usize, number: u64) -> Vec<usize> {
    let mut random = Random::salted(number, writer as u64);
    (0..if is_ordinary(writer) { 1 } else { 1 + random.below(3) }).map(|_| random.below(LOGS)).collect()
}

/// A write's record value. Some are large enough to need more than one chunk of the intent log.
fn value(writer: usize, number: u64) -> String {
    format!("{writer} {number} secret{}", ".".repeat(if number.is_multiple_of(16) { 15_000 } else { 100 }))
}

impl Transfers {
    pub(crate) fn open(store: &Strandline) -> Outcome<Transfers> {
        let logs = store.create_topic("transfers", LOGS as u32, &Policy::default())?;
        Ok(Transfers { table: store.table("rows")?, logs, store: store.clone() })
    }

    #[allow(dead_code, reason = "only the power cuts replicate")]
    pub(crate) fn partitions(&self) -> Vec<Log> {
        self.logs.iter().cloned().chain([self.table.log()]).collect()
    }

    /// Keeps the commits below the ends of their logs. A restore or a new epoch would otherwise move them back.
    pub(crate) fn add_input(&self) -> Outcome {
        for log in &self.logs {
            let mut input = log.batch();
            (0..200).try_for_each(|_| input.push(&Record::default()))?;
            log.append_replicated(input, std::time::Duration::MAX)?;
        }
        Ok(())
    }

    /// Performs a writer's write `number`, counting from 1.
    pub(crate) fn write(&self, writer: usize, number: u64) -> strandline_embed::Result<()> {
        let value = value(writer, number);
        let mut write = AtomicWrite::default();
        for log in logs_of(writer, number).into_iter().map(|log| &self.logs[log]) {
            let mut batch = log.batch();
            batch.push(&Record { value: Some(value.as_bytes()), ..Record::default() })?;
            if is_ordinary(writer) {
                return log.append_replicated(batch, std::time::Duration::MAX).map(drop);
            }
            write.append(log, batch);
        }
        let name = writer.to_string();
        let previous = (number > 1).then(|| (number - 1).to_string());
        write.expect_row(&self.table, &name, previous.as_ref().map(String::as_bytes));
        write.put(&self.table, &name, number.to_string()).commit(&name, &self.logs[writer], number);
        self.store.write(write).map(drop)
    }

    /// Returns how many writes of each writer are stored.
    pub(crate) fn check(&self, acknowledged: &Acknowledged) -> Outcome<Acknowledged> {
        let mut found = BTreeMap::<(usize, u64), Vec<usize>>::new();
        for (index, log) in self.logs.iter().enumerate() {
            let mut last = Acknowledged::default();
            for record in log.records(0) {
                let text = String::from_utf8(record?.value().unwrap_or_default().to_vec())?;
                let mut words = text.split(' ').map(str::parse::<u64>);
                let (Some(Ok(writer)), Some(Ok(number))) = (words.next(), words.next()) else { continue };
                if text != value(writer as usize, number)
                    || std::mem::replace(&mut last[writer as usize], number) > number
                {
                    return Err(format!("write {number} of writer {writer} is changed or out of order").into());
                }
                found.entry((writer as usize, number)).or_default().push(index);
            }
        }
        let mut stored = Acknowledged::default();
        for (writer, count) in stored.iter_mut().enumerate() {
            *count = found.keys().filter(|(other, _)| *other == writer).count() as u64;
            if *count < acknowledged[writer] {
                return Err(
                    format!("writer {writer} has {count} of {} acknowledged writes", acknowledged[writer]).into()
                );
            }
            for number in 1..=*count {
                let mut wanted = logs_of(writer, number);
                wanted.sort_unstable();
                let logs = found.get(&(writer, number));
                if logs != Some(&wanted) {
                    return Err(format!(
                        "write {number} of writer {writer} is in {logs:?}, not {wanted:?}, acknowledged or not"
                    )
                    .into());
                }
            }
            let row = self.table.get(writer.to_string())?.map_or(Ok(0), |row| String::from_utf8_lossy(&row).parse())?;
            let offset = self.store.committed(&writer.to_string(), &self.logs[writer])?.unwrap_or(0);
            if !is_ordinary(writer) && (row, offset) != (*count, *count) {
                return Err(format!(
                    "writer {writer} has {count} writes, acknowledged or not, but row {row} and offset {offset}"
                )
                .into());
            }
        }
        Ok(stored)
    }
}

/// Tries to append to each available log while a drive is offline. Such an append must not take the offset of an
/// unfinished atomic write's batch. Returns how many logs refused.
pub(crate) fn disturb(store: &Strandline) -> usize {
    let logs = (0..LOGS as u32).filter_map(|partition| store.existing_log("transfers", partition).ok());
    logs.filter(|log| log.engine().is_available() && log.append("meanwhile").is_err()).count()
}
