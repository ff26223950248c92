//! Atomic writes: their conditions, and that they are whole or absent under kills, outages, overload and backups.

#[path = "../../../../tests/powercut/src/drives/transfers.rs"]
mod transfers;

use crate::common::until;
use crate::host::{ALL, Host, has_problem, is_online, values};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};
use strandline::Offset;
use strandline::pending::block_until;
use strandline_embed::{AtomicWrite, Batch, Error, Log, Policy, Record, Strandline};
use strandline_testkit::drive_fault::{DriveFault, TwoDrives};
use strandline_testkit::process::ChildGuard;
use strandline_testkit::{Random, seeds};
use transfers::{Acknowledged, Transfers, WRITERS, disturb};

pub(crate) fn batch(log: &Log, value: impl AsRef<[u8]>) -> Batch {
    let mut batch = log.batch();
    batch.push(&Record { value: Some(value.as_ref()), ..Record::default() }).expect("it fits");
    batch
}

fn append_to_each(logs: &[Log], value: &str) -> AtomicWrite {
    let mut write = AtomicWrite::default();
    logs.iter().for_each(|log| _ = write.append(log, batch(log, value)));
    write
}

#[test]
fn a_write_that_is_refused_changes_nothing() {
    let host = Host::new();
    let node = host.open(ALL);
    let logs = node.create_topic("t", 3, &Policy::default()).expect("created");
    let table = node.table("table").expect("created");
    let deleted = node.log("deleted", 0).expect("created");
    node.delete_topic("deleted").expect("deleted");
    let other = Host::new();
    let foreign = other.open(&["a"]).log("t", 0).expect("created");
    table.put("k", "old").expect("stored");
    let whole = || {
        let mut write = append_to_each(&logs, "new");
        write.put(&table, "k", "new").delete(&table, "absent").commit("g", &logs[2], 1);
        write
    };
    let refusal = |change: &dyn Fn(&mut AtomicWrite) -> &mut AtomicWrite| {
        let mut write = whole();
        change(&mut write);
        node.write(write).expect_err("refused")
    };
    assert!(refusal(&|write| write.expect_end(&logs[0], 0).expect_end(&logs[1], 1)).is_conflict());
    assert!(refusal(&|write| write.expect_row(&table, "k", None)).is_conflict());
    assert!(refusal(&|write| write.expect_row(&table, "absent", Some(b""))).is_conflict());
    assert!(refusal(&|write| write.append(&deleted, batch(&deleted, "v"))).to_string().contains("deleted"));
    assert!(refusal(&|write| write.append(&foreign, batch(&foreign, "v"))).to_string().contains("not of this store"));
    assert!(refusal(&|write| write.append(&table.log(), batch(&logs[0], "v"))).to_string().contains("without a key"));
    assert!(matches!(refusal(&|write| write.append(&logs[0], logs[0].batch())), Error::Record(_)));
    assert!(matches!(refusal(&|write| write.put(&table, "large", vec![0; 2 << 20])), Error::Record(_)));
    assert!(logs.iter().all(|log| log.offsets() == (0..0)));
    assert_eq!(
        (table.get("k").expect("read"), node.committed("g", &logs[2]).expect("read")),
        (Some(b"old".into()), None)
    );

    let mut write = whole();
    write.expect_end(&logs[0], 0).expect_row(&table, "k", Some(b"old")).append(&logs[0], batch(&logs[0], "last"));
    assert_eq!(node.write(write).expect("written"), [0..1, 0..1, 0..1, 1..2]);
    assert_eq!(
        (table.get("k").expect("read"), node.committed("g", &logs[2]).expect("read")),
        (Some(b"new".into()), Some(1))
    );
}

#[test]
fn the_internal_topic_takes_no_deletion_append_or_policy() {
    for drives in [ALL, &["a"]] {
        let host = Host::new();
        let node = host.open(drives);
        let logs = node.create_topic("t", 3, &Policy::default()).expect("created");
        node.write(append_to_each(&logs, "first")).expect("written");
        let error = node.delete_topic("strandline:atomic").expect_err("refused").to_string();
        assert!(error.contains("internal"), "{error}");
        assert!(node.set_policy("strandline:atomic", &Policy::default().with_max_bytes(1)).is_err());
        assert!(node.log("strandline:atomic", 0).and_then(|log| log.append("outside")).is_err());
        for words in [
            &["policy", "unbind", "strandline:atomic"][..],
            &["policy", "delete", "topic:strandline:atomic", "--force"],
        ] {
            assert!(host.cli("a", words).err.contains("internal"), "{words:?}");
        }
        node.write(append_to_each(&logs, "second")).expect("written");
    }
}

#[test]
fn conditions_hold_against_other_writers_under_overload() {
    let host = Host::new();
    host.configure("outstanding_max = 4");
    let node = host.open(&["a", "b"]);
    let logs = node.create_topic("t", 2, &Policy::default()).expect("created");
    let table = node.table("table").expect("created");
    let increment = |is_atomic: bool| loop {
        let old = table.get("count").expect("read");
        let new = (old.as_ref().map_or(0, |old| old[0]) + 1).to_le_bytes();
        let end = logs[0].offsets().end;
        let mut write = append_to_each(&logs, &end.to_string());
        write.expect_row(&table, "count", old.as_deref()).put(&table, "count", new).expect_end(&logs[0], end);
        let result = match is_atomic {
            true => node.write(write).map(|_| true),
            false => table.compare_and_set("count", old.as_deref(), Some(&new)),
        };
        match result {
            Ok(true) => break,
            Err(error) if !error.is_conflict() && !error.is_overloaded() => panic!("{error}"),
            _ => {}
        }
    };
    std::thread::scope(|scope| {
        for thread in 0..12 {
            let (increment, log) = (&increment, &logs[thread % 2]);
            scope.spawn(move || {
                (0..15).for_each(|_| {
                    if thread < 6 { increment(thread < 4) } else { _ = log.append("plain").expect("stored") }
                })
            });
        }
    });
    assert_eq!(table.get("count").expect("read"), Some(vec![90]));
    let atomic = Vec::from_iter(values(&logs[0]).into_iter().enumerate().filter(|(_, value)| value != "plain"));
    assert!(atomic.len() == 60 && atomic.iter().all(|(offset, value)| offset.to_string() == *value), "{atomic:?}");
    assert_eq!(logs[1].offsets().end, 60 + 45);
}

#[test]
fn a_write_waits_for_a_correction_of_the_offsets() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let truncated = node.log("truncated", 0).expect("created");
    let logs = node.create_topic("t", 8, &Policy::default()).expect("created");
    // The node corrects the offsets of truncated logs once a second.
    let end = Instant::now() + Duration::from_millis(3_500);
    std::thread::scope(|scope| {
        for log in &logs {
            scope.spawn(|| {
                let mut writes = 0;
                while Instant::now() < end {
                    writes += 1;
                    let mut write = AtomicWrite::default();
                    write.append(log, batch(log, "v")).commit("g", log, writes);
                    node.write(write).expect("written");
                    assert_eq!(log.offsets().end, writes);
                    assert_eq!(node.committed("g", log).expect("read"), Some(writes));
                }
            });
        }
        while Instant::now() < end {
            truncated.append("v").expect("stored");
            node.commit("g", &truncated, 1).expect("committed");
            truncated.engine().truncate_to(Offset(0)).wait().expect("truncated");
            std::thread::sleep(Duration::from_millis(300));
        }
    });
}

#[test]
fn a_cancelled_write_is_whole_or_absent_and_an_empty_one_waits_for_it() {
    let host = Host::new();
    let node = host.open(ALL);
    let logs = node.create_topic("t", 3, &Policy::default()).expect("created");
    // However slow the machine is, the last write completes.
    for wait_us in (0..40).map(|step| Some(step * step * 20)).chain([None]) {
        let mut write = append_to_each(&logs, "v");
        write.commit("g", &logs[0], logs[0].offsets().end + 1);
        block_until(node.write_async(write), wait_us.map(|us| Instant::now() + Duration::from_micros(us)));
        node.write(AtomicWrite::default()).expect("nothing to write");
        let committed = node.committed("g", &logs[0]).expect("read").unwrap_or(0);
        assert!(logs.iter().all(|log| log.offsets().end == committed), "after {wait_us:?} us");
    }
    assert!(logs[0].offsets().end > 0);
}

#[test]
fn a_finished_write_does_not_return_to_a_log_that_was_truncated_trimmed_or_recreated() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let logs = ["truncated", "trimmed", "recreated"].map(|topic| node.log(topic, 0).expect("created"));
    node.write(append_to_each(&logs, "v")).expect("written");
    let intents = node.existing_log("strandline:atomic", 0).expect("it exists");
    // Capture the write's intent record. It is put back later, as if a crash had preceded its trim.
    let (record, first) = loop {
        let first = node.write(append_to_each(&logs, "v")).expect("written")[0].start;
        if let Ok(read) = intents.engine().read(Offset(intents.offsets().end - 1), 1).wait() {
            break (read.batches[0].to_batch().expect("a batch"), first);
        }
    };
    logs[0].engine().truncate_to(Offset(first)).wait().expect("truncated");
    logs[1].trim(first + 1).expect("trimmed");
    node.delete_topic("recreated").expect("deleted");
    (0..first).for_each(|_| _ = node.log("recreated", 0).and_then(|log| log.append("new")).expect("stored"));
    drop((logs, intents));
    node.close().expect("closed");
    let store = strandline::Store::open(strandline::Config::new(host.path("a"))).expect("opened");
    let intents =
        store.log(&strandline::Topic::new("strandline:atomic").expect("a name"), Default::default()).expect("opened");
    intents.append_blocking(record).expect("stored");
    store.close().expect("closed");
    let node = host.open(&["a"]);
    let offsets = ["truncated", "trimmed", "recreated"].map(|topic| node.log(topic, 0).expect("opened").offsets());
    assert_eq!(offsets, [0..first, first + 1..first + 1, 0..first]);
}

/// Leaves two drives as a crash would after `prepared` of them have stored the intent record of a write, which appends
/// "v" to both partitions of `t` and moves group `g` from 1 to 2 in `input`.
fn crash_after_preparing(host: &Host, prepared: usize) {
    let intents = strandline::Topic::new("strandline:atomic").expect("a name");
    let node = host.open(&["a", "b"]);
    let logs = node.create_topic("t", 2, &Policy::default()).expect("created");
    let input = node.with(|store, _| store.log(&strandline::Topic::new("input").expect("a name"), Default::default()));
    let input = Log::from(input.expect("open").expect("it is on the first drive"));
    (0..3).for_each(|_| _ = input.append("in").expect("stored"));
    node.write(append_to_each(&logs, "first").commit("g", &input, 1).clone()).expect("written");
    node.close().expect("closed");
    let drives = ["a", "b"];
    drives.iter().for_each(|drive| host.copy(drive, &format!("{drive}.before")));
    let records = loop {
        let node = host.open(&drives);
        let logs = node.create_topic("t", 2, &Policy::default()).expect("opened");
        node.write(append_to_each(&logs, "v").commit("g", &node.log("input", 0).expect("opened"), 2).clone())
            .expect("written");
        let last = |store: &strandline::Store, _: &_| {
            let log = store.find(&intents, Default::default()).ok()??;
            log.read(Offset(log.latest().0 - 1), 1).wait().ok()?.batches[0].to_batch()
        };
        let records: Option<Vec<_>> =
            node.with_each_drive(last).expect("open").into_iter().map(|record| record.ok()?).collect();
        node.close().expect("closed");
        for drive in drives {
            host.lose(drive);
            host.copy(&format!("{drive}.before"), drive);
        }
        // Retry if the intent records were trimmed already.
        if let Some(records) = records {
            break records;
        }
    };
    for (drive, record) in drives.into_iter().zip(records).take(prepared) {
        let store = strandline::Store::open(strandline::Config::new(host.path(drive))).expect("opened");
        store.log(&intents, Default::default()).expect("opened").append_blocking(record).expect("stored");
        // After this, loading the offsets rewrites the old row.
        if let Some(input) =
            store.find(&strandline::Topic::new("input").expect("a name"), Default::default()).expect("open")
        {
            input.truncate_to(Offset(2)).wait().expect("truncated");
        }
        store.close().expect("closed");
    }
}

#[test]
fn a_write_in_doubt_blocks_its_logs_and_backups_until_its_other_drive_returns_or_is_retired() {
    for (prepared, retires) in [(1, false), (2, false), (2, true)] {
        let host = Host::new();
        crash_after_preparing(&host, prepared);
        host.unmount("b");
        let node = host.open(&["a"]);
        let logs = [0, 1].map(|partition| node.existing_log("t", partition).expect("listed"));
        let own = logs.iter().find(|log| log.engine().is_available()).expect("one is on each drive");
        let input = node.log("input", 0).expect("opened");
        let errors = [own.append("early").err(), node.committed("g", &input).err(), node.commit("g", &input, 0).err()];
        assert!(errors.iter().all(|error| error.as_ref().is_some_and(Error::is_retryable)), "{errors:?}");
        assert!(has_problem(&node, "recovery_incomplete") && input.append("other logs go on").is_ok());
        let refused = host.cli("a", &["snapshot", "take", "early"]);
        assert!(refused.code != 0 && (refused.out.clone() + &refused.err).contains("atomic write"), "{}", refused.out);
        if retires {
            host.succeed("a", &["drive", "retire", "1", "--discard", "--yes"]);
        } else {
            host.mount("b");
        }
        until(|| own.append("later").is_ok());
        let is_committed = prepared == 2 && !retires;
        assert_eq!(values(own), if is_committed { vec!["first", "v", "later"] } else { vec!["first", "later"] });
        until(|| retires || logs.iter().all(|log| log.offsets().end > u64::from(is_committed)));
        until(|| node.commit("other", &input, 0).is_ok());
        assert_eq!(node.committed("g", &input).expect("known"), Some(1 + u64::from(is_committed)));
    }
}

/// Tells a child where the drives are.
const CHILD: &str = "STRANDLINE_TEST_TRANSFERS";

/// Writes until it is killed, and prints what is acknowledged.
fn write_forever(roots: &str) -> ! {
    let mut roots = roots.split('\n');
    let config = roots.next().expect("the settings");
    let builder = Strandline::builder(roots.next().expect("a drive")).config_file(config);
    let transfers = Transfers::open(&builder.open().expect("opened")).expect("created");
    let stored = transfers.check(&Acknowledged::default()).expect("whole");
    std::thread::scope(|scope| {
        for (writer, last) in stored.into_iter().enumerate() {
            let transfers = &transfers;
            scope.spawn(move || {
                for number in last + 1..u64::MAX {
                    transfers.write(writer, number).expect("written");
                    println!("acknowledged {writer} {number}");
                }
            });
        }
    });
    unreachable!("the writers never end")
}

#[test]
fn a_kill_leaves_each_write_whole_or_absent_even_if_a_drive_returns_late() {
    if let Ok(roots) = std::env::var(CHILD) {
        write_forever(&roots);
    }
    for seed in seeds(2) {
        let mut random = Random::new(seed);
        let host = Host::with_all_features();
        let drives = if seed % 2 == 0 { ALL } else { &["a"] };
        Transfers::open(&host.open(drives)).expect("created");
        let mut acknowledged = Acknowledged::default();
        for kill in 0..5 {
            let mut command = Command::new(std::env::current_exe().expect("this program"));
            command.args([
                "--exact",
                "--nocapture",
                "atomic::a_kill_leaves_each_write_whole_or_absent_even_if_a_drive_returns_late",
            ]);
            command.env(CHILD, format!("{}\n{}", host.text("config.toml"), host.text("a"))).stdout(Stdio::piped());
            let mut child = ChildGuard::spawn(&mut command).expect("started");
            let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
            let mut left = 10 + random.below(60);
            for line in lines {
                let Some((writer, number)) = line.strip_prefix("acknowledged ").and_then(|rest| rest.split_once(' '))
                else {
                    continue;
                };
                acknowledged[writer.parse::<usize>().expect("a writer")] = number.parse().expect("a number");
                if left == 1 {
                    std::thread::sleep(Duration::from_micros(random.below_u64(4_000)));
                    child.kill_and_wait().expect("killed");
                }
                left = left.saturating_sub(1);
            }
            assert_eq!(left, 0, "the child has failed");
            let away = (drives.len() > 1 && random.one_in(2)).then(|| drives[1 + random.below(2)]);
            away.inspect(|drive| host.unmount(drive));
            let node = host.open(&["a"]);
            if let Some(drive) = away {
                assert!(disturb(&node) == 0 || has_problem(&node, "recovery_incomplete"));
                host.mount(drive);
                until(|| is_online(&node) && !has_problem(&node, "recovery_incomplete") && disturb(&node) == 0);
                node.write(AtomicWrite::default()).expect("nothing to write");
            }
            let checked = Transfers::open(&node).and_then(|transfers| transfers.check(&acknowledged));
            acknowledged = checked.unwrap_or_else(|error| panic!("seed {seed}, kill {kill}: {error}"));
        }
        let search =
            Command::new("grep").args(["-rlD", "skip", "secret", &host.text("")]).output().expect("grep is there");
        assert_eq!(String::from_utf8_lossy(&search.stdout), "", "these files are not encrypted");
    }
}

/// Writes while `work` runs, and returns what was acknowledged. A writer whose write is in doubt repeats it, which its
/// condition makes safe.
fn with_concurrent_writers(transfers: &Transfers, work: impl FnOnce(&dyn Fn())) -> Acknowledged {
    let is_over = AtomicBool::new(false);
    let counts: [AtomicU64; WRITERS] = Default::default();
    std::thread::scope(|scope| {
        for (writer, count) in counts.iter().enumerate().take(WRITERS - 1) {
            let is_over = &is_over;
            scope.spawn(move || {
                while !is_over.load(SeqCst) {
                    match transfers.write(writer, count.load(SeqCst) + 1) {
                        Err(error) if !error.is_conflict() => std::thread::sleep(Duration::from_millis(20)),
                        _ => _ = count.fetch_add(1, SeqCst),
                    }
                }
            });
        }
        let progress = || {
            let before = counts.each_ref().map(|count| count.load(SeqCst));
            until(|| {
                counts.iter().zip(before).take(WRITERS - 1).all(|(count, before)| count.load(SeqCst) > before + 2)
            });
        };
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&progress)));
        is_over.store(true, SeqCst);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    counts.map(AtomicU64::into_inner)
}

#[test]
fn a_backup_has_each_write_whole_or_not_at_all() {
    let host = Host::new();
    let node = host.open(ALL);
    let mut backup = String::new();
    let transfers = Transfers::open(&node).expect("created");
    transfers.add_input().expect("stored");
    with_concurrent_writers(&transfers, |progress| {
        progress();
        backup = host.back_up("a", &["--all-drives"]);
    });
    let targets = ["x", "y", "z"].map(|name| host.text(name));
    host.succeed("x", &["restore", &backup, "--to", &targets[0], "--to", &targets[1], "--to", &targets[2]]);
    let restored = Transfers::open(&host.open(&["x", "y", "z"])).expect("opened");
    restored.check(&[3, 3, 3, 3, 0]).expect("whole");
}

#[test]
fn writes_stay_whole_while_a_drive_hangs_vanishes_or_fills_up() {
    let Some(drives) = TwoDrives::new() else { return };
    let host = Host::new();
    let roots = drives.roots().map(|root| root.display().to_string());
    let node = host.open(&[&roots[0], &roots[1]]);
    let transfers = Transfers::open(&node).expect("created");
    let acknowledged = with_concurrent_writers(&transfers, |progress| {
        for fault in [DriveFault::Hung, DriveFault::Offline, DriveFault::Full] {
            progress();
            let faulty = drives.inject(fault);
            until(|| node.drives().expect("open")[1].status != strandline_embed::DriveStatus::Online);
            let healthy = |log: &&Log| {
                node.with_drive_of("transfers", log.partition(), |store, _| store.config().root == drives.roots()[0])
                    .unwrap_or(false)
            };
            transfers.logs.iter().filter(healthy).for_each(|log| _ = log.append("meanwhile").expect("its drive works"));
            drop(faulty);
        }
        progress();
    });
    transfers.check(&acknowledged).expect("whole");
    drop(transfers);
    node.close().expect("closed");
    Transfers::open(&host.open(&[&roots[0]])).and_then(|transfers| transfers.check(&acknowledged)).expect("whole");
}

#[test]
fn a_snapshot_of_the_store_itself_has_each_write_whole_or_not_at_all() {
    let host = Host::new();
    let node = Strandline::builder(host.path("a")).configure(|config| config.shards = 2).open().expect("opened");
    let logs = node.create_topic("t", 78, &Policy::default()).expect("created");
    node.write(append_to_each(&logs, "v")).expect("written");
    let taken = std::thread::scope(|scope| {
        let taking = scope.spawn(|| node.with(|store, _| store.snapshot("whole", "test")));
        while !taking.is_finished() {
            node.write(append_to_each(&logs, "v")).expect("written");
        }
        taking.join().expect("no panic").expect("open").expect("taken")
    });
    host.succeed("x", &["restore", &host.text(&format!("a/{}", taken.done.path)), "--to", &host.text("x")]);
    let state = host.state("x");
    let ends = Vec::from_iter(logs.iter().map(|log| state.logs[log.engine().id()].sealed_end()));
    assert!(ends.iter().all(|end| *end == ends[0] && end.0 > 0), "{ends:?}");
}

#[test]
fn rounds_and_commits_that_exceed_a_segment_succeed() {
    let host = Host::new();
    let builder = Strandline::builder(host.path("a")).configure(|config| {
        config.segment_bytes = 256 << 10;
        config.batch_bytes_max = 64 << 10;
    });
    let node = builder.open().expect("opened");
    let logs = node.create_topic("t", 2, &Policy::default()).expect("created");
    node.write(append_to_each(&logs, "first")).expect("written");
    let mut writes =
        Vec::from_iter((0..200).map(|_| Box::pin(node.write_async(append_to_each(&logs, &"v".repeat(4_000))))));
    until(|| {
        writes.retain_mut(|write| block_until(write, Some(Instant::now())).transpose().expect("written").is_none());
        writes.is_empty()
    });
    let mut write = append_to_each(&logs, "last");
    for group in 0..400 {
        write.commit(&format!("{group:1000}"), &logs[0], 1);
    }
    node.write(write).and_then(|_| node.commit("other", &logs[0], 1)).expect("committed");
    assert_eq!((logs[1].offsets().end, node.consumer_lag().expect("open").len()), (202, 401));
}

#[test]
fn of_consumers_that_have_read_the_same_offset_only_one_writes() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let logs = node.create_topic("t", 2, &Policy::default()).expect("created");
    let consume = || {
        while let committed @ (None | Some(..20)) = node.committed("g", &logs[0]).expect("known") {
            let offset = committed.unwrap_or(0);
            let mut write = append_to_each(&logs, &offset.to_string());
            write.expect_committed("g", &logs[0], committed).commit("g", &logs[0], offset + 1);
            assert!(node.write(write).err().is_none_or(|error| error.is_conflict()));
        }
    };
    std::thread::scope(|scope| _ = [(); 4].map(|()| scope.spawn(consume)));
    assert_eq!(values(&logs[1]), Vec::from_iter((0..20).map(|offset| offset.to_string())));
}

#[test]
fn a_commit_takes_one_disk_commit_with_or_without_its_output() {
    const JOBS: u64 = 100;
    let directory = tempfile::tempdir().expect("a directory");
    let store = Strandline::builder(directory.path().join("data")).configure(|config| config.shards = 1);
    let store = store.open().expect("opened");
    let [jobs, results] = ["jobs", "results"].map(|topic| store.log(topic, 0).expect("created"));
    for _ in 0..2 * JOBS {
        jobs.append("job").expect("appended");
    }
    let mut consumer = jobs.consumer("workers").expect("opened");
    let disk_commits = || store.with(|store, _| store.commit_times().count()).expect("it is open");
    for has_output in [false, true] {
        let mut counts = Vec::new();
        for _ in 0..JOBS {
            consumer.recv().expect("a job");
            let before = disk_commits();
            if has_output {
                consumer.commit_with(append_to_each(std::slice::from_ref(&results), "done")).expect("committed");
            } else {
                consumer.commit().expect("committed");
            }
            counts.push(disk_commits() - before);
        }
        // Some also have to create a log, or meet background work.
        counts.sort_unstable();
        assert!(counts[counts.len() / 2] <= 1, "{counts:?}, with output: {has_output}");
    }
    assert_eq!((store.committed("workers", &jobs).expect("read"), results.offsets().end), (Some(2 * JOBS), JOBS));
}
