//! Limits and conditions under pipelined and concurrent calls, and the credit of atomic writes.

use super::groups::{JOB_BYTES, fill};
use super::steps::{NAME, create_named, open, require};
use crate::simulation::clients::value_of;
use crate::simulation::cluster::PATIENCE;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::Rig;
use crate::simulation::drills::watched::{Draft, Name};
use crate::simulation::oracle::Rule;
use strandline_embed::{AtomicWrite, Batch, ErrorKind, Log, Policy, Record, Result, Strandline};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[
    pipelined_appends,
    concurrent_appends,
    concurrent_writes,
    concurrent_conditions,
    foreign_credit,
    table_on_full_disk,
];
const OTHER: Name = Name("other", 0);
const CALLS: usize = 20;

fn job(log: &Log) -> Result<Batch> {
    let mut batch = log.batch();
    batch.push(&Record::new(&value_of(1, JOB_BYTES)))?;
    Ok(batch)
}

fn end_of(rig: &Rig, name: Name) -> u64 {
    rig.call(move |store| Ok(name.log(store)?.offsets().end))
}

/// Runs a call on many threads at once.
fn race(rig: &Rig, call: fn(&Strandline) -> Result<()>) -> Vec<Result<()>> {
    let tasks = Vec::from_iter((0..CALLS).map(|_| rig.spawn(call)));
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.join(PATIENCE).unwrap_or_else(|| Rule::NoProgress.fail("a concurrent call does not end")));
    }
    results
}

/// Counts the calls that succeeded. The others must have this refusal.
fn count_accepted<T>(results: &[Result<T>], refusal: ErrorKind) -> u64 {
    let mut count = 0;
    for result in results {
        match result {
            Ok(_) => count += 1,
            Err(error) if error.kind() == refusal => {}
            Err(error) => Rule::UnexpectedError.fail(format!("a call gets {error}, instead of {refusal:?}")),
        }
    }
    count
}

/// Checks a queue that had `before` jobs and a limit of six. Padding may take the place of one or two.
fn check_filled<T>(rig: &Rig, before: usize, results: &[Result<T>]) {
    let jobs = before as u64 + count_accepted(results, ErrorKind::BacklogFull);
    Check::Backlog.note();
    require((4..=6).contains(&jobs), Rule::WrongBacklog, &format!("a queue for six jobs takes {jobs}"));
    require(end_of(rig, NAME) == jobs, Rule::WrongBacklog, "a refused job is not stored");
}

/// Appends that are still queued count towards the backlog.
fn pipelined_appends(random: &mut Random) {
    let rig = &open(random);
    let before = random.below(3);
    fill(rig, before, 6);
    let results = rig.call(|store| {
        let log = NAME.log(store)?;
        let mut pending = Vec::new();
        for _ in 0..CALLS {
            pending.push(log.submit_batch(job(&log)?)?);
        }
        Ok(Vec::from_iter(pending.into_iter().map(|append| append.wait())))
    });
    check_filled(rig, before, &results);
}

/// So do those of other threads, and the earlier batches of one call.
fn concurrent_appends(random: &mut Random) {
    let rig = &open(random);
    fill(rig, 0, 6);
    let results = race(rig, |store| {
        let log = NAME.log(store)?;
        log.append_batch(job(&log)?).map(drop)
    });
    check_filled(rig, 0, &results);
    rig.call(|store| store.delete_topic(NAME.0));
    fill(rig, 0, 6);
    let results = rig.call(|store| {
        let log = NAME.log(store)?;
        let batch = job(&log)?;
        Ok(store.append_many(vec![(&log, batch); CALLS]))
    });
    check_filled(rig, 0, &results);
}

/// An atomic write counts those that its round has admitted, and is refused whole.
fn concurrent_writes(random: &mut Random) {
    let rig = &open(random);
    fill(rig, 0, 6);
    create_named(rig, OTHER.0, Policy::default());
    let results = race(rig, |store| {
        let mut write = AtomicWrite::default();
        for name in [OTHER, NAME] {
            let log = name.log(store)?;
            write.append(&log, job(&log)?);
        }
        store.write(write).map(drop)
    });
    Check::Admission.note();
    check_filled(rig, 0, &results);
    require(end_of(rig, OTHER) == end_of(rig, NAME), Rule::WrongBacklog, "a refused write stores no part");
}

/// Of concurrent writes with the same condition, exactly one takes effect.
fn concurrent_conditions(random: &mut Random) {
    let rig = &open(random);
    fill(rig, 0, 1_000);
    rig.call(|store| store.table("rows").map(drop));
    let calls: [fn(&Strandline) -> Result<()>; 3] = [
        |store| {
            let log = NAME.log(store)?;
            let mut write = AtomicWrite::default();
            write.expect_end(&log, 0).append(&log, job(&log)?);
            store.write(write).map(drop)
        },
        |store| {
            let log = NAME.log(store)?;
            let mut write = AtomicWrite::default();
            write.expect_committed("workers", &log, None).commit("workers", &log, 1).append(&log, job(&log)?);
            store.write(write).map(drop)
        },
        |store| {
            let log = NAME.log(store)?;
            let table = store.table("rows")?;
            let mut write = AtomicWrite::default();
            write.expect_row(&table, "key", None).put(&table, "key", "value").append(&log, job(&log)?);
            store.write(write).map(drop)
        },
    ];
    for (end, call) in (1..).zip(calls) {
        let count = count_accepted(&race(rig, call), ErrorKind::Conflict);
        Check::Admission.note();
        require(count == 1 && end_of(rig, NAME) == end, Rule::WrongRow, &format!("one write wins: {count} do"));
    }
}

/// Consuming from one queue does not pay for output to another. A refused write commits nothing.
fn foreign_credit(random: &mut Random) {
    let rig = &open(random);
    fill(rig, 2, 2);
    let mut input = create_named(rig, OTHER.0, Policy::default().with_expires_consumed(true));
    input.append(rig, &[Draft::of(JOB_BYTES); 3]);
    let result = rig.try_call(|store| {
        let log = NAME.log(store)?;
        let mut write = AtomicWrite::default();
        write.append(&log, job(&log)?).commit("workers", &OTHER.log(store)?, 3);
        store.write(write)
    });
    Check::Admission.note();
    require(count_accepted(&[result], ErrorKind::BacklogFull) == 0, Rule::WrongBacklog, "a full queue slows its input");
    let committed = rig.call(|store| store.committed("workers", &OTHER.log(store)?));
    require(committed.is_none(), Rule::WrongBacklog, "a refused write commits nothing");
}

/// A full disk refuses a table's values, and takes its deletions down to a quarter of the threshold.
fn table_on_full_disk(random: &mut Random) {
    let rig = &mut Rig::new(1, random);
    rig.open();
    for key in ["a", "b", "c"] {
        rig.call(move |store| store.table("rows")?.put(key, "value"));
    }
    let delete = |key| {
        move |store: &Strandline| {
            let mut write = AtomicWrite::default();
            write.delete(&store.table("rows")?, key);
            store.write(write).map(drop)
        }
    };
    rig.leave_free(10);
    let put = rig.try_call(|store| store.table("rows")?.put("d", "value"));
    rig.call(|store| store.table("rows")?.delete("a"));
    rig.call(delete("b"));
    rig.leave_free(3);
    Check::Admission.note();
    let results = [put, rig.try_call(delete("c"))];
    require(count_accepted(&results, ErrorKind::Full) == 0, Rule::WrongBacklog, "a full disk refuses a table's writes");
}
