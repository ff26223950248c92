//! Fixed histories of a cluster. Their times are those of the simulated clock, so no machine is too slow for them.

use super::clients::batch;
use super::rig::{Member, Rig, SECOND, fail, fill};
use crate::kernel::net::{self, Link};
use crate::kernel::{Drive, now, sleep, with_drive};
use crate::simulation::cluster::eventually;
use crate::simulation::oracle::Rule;
use std::cell::RefCell;
use std::task::{Context, Waker};
use std::time::Duration;
use strandline_cluster::{Health, TopicConfig, WriteId};
use strandline_embed::{AtomicWrite, Cleanup, ErrorKind, Policy, Record, Result};

macro_rules! scenarios {
    ($($name:ident,)*) => { pub(crate) const SCENARIOS: &[(&str, fn())] = &[$((stringify!($name), $name)),*]; };
}

scenarios! {
    a_stop_pauses_writes_only_briefly_and_loses_none,
    a_replaced_leader_and_a_replica_give_no_old_row,
    an_unconfirmed_commit_is_never_read,
    a_member_is_needed_while_the_other_copy_has_a_failed_drive,
    a_replica_takes_over_from_a_failed_or_full_drive,
    a_new_topic_avoids_a_full_member,
    a_queue_that_fills_the_disks_drains,
    an_emptied_member_joins_over_a_slow_network,
    a_write_is_stored_once_whatever_deletes_it_before_a_failover,
    a_cancelled_write_is_stored_once,
}

fn append(rig: &Rig, index: usize, topic: &'static str, partition: u32) -> Result<u64> {
    rig.joined(index).call(async move |cluster| cluster.log(topic, partition).await?.append_async("record").await)
}

/// Repeats an append on each member in turn, and returns how long that took.
fn time_to_append(rig: &Rig, topic: &'static str, partition: u32) -> Duration {
    let started = now();
    eventually(Rule::NoProgress, || {
        let has_succeeded = rig.indexes().any(|index| append(rig, index, topic, partition).is_ok());
        has_succeeded.then_some(()).ok_or_else(|| format!("{topic} takes no write"))
    });
    now() - started
}

fn a_stop_pauses_writes_only_briefly_and_loses_none() {
    let rig = Rig::new(3, 1);
    rig.form(vec![("events", TopicConfig::new(1))]);
    for is_leader in [true, false, true] {
        let victim = (rig.leader("events", 0) + usize::from(!is_leader)) % 3;
        let acknowledged: &RefCell<Vec<(Duration, u64, u64)>> = Box::leak(Box::default());
        let until = now() + 3 * SECOND;
        for member in rig.indexes().map(|index| rig.joined(index)) {
            let log = member.call(async |cluster| cluster.log("events", 0).await).expect("it exists");
            member.process.spawn(move || {
                while now() < until {
                    let value = now().as_nanos() as u64;
                    if let Ok(offsets) = log.append_batch(batch(&log, value)) {
                        acknowledged.borrow_mut().push((now(), offsets.start, value));
                    }
                    sleep(SECOND / 200);
                }
            });
        }
        sleep(SECOND);
        rig.stop(victim);
        sleep(until + SECOND - now());
        rig.kill(victim);

        let all = acknowledged.take();
        let times = Vec::from_iter(all.iter().map(|(at, ..)| *at).chain([until]));
        let pause = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().expect("some have succeeded");
        trace!("the stop of a {} has paused writes for {pause:?}", if is_leader { "leader" } else { "replica" });
        assert!(pause < Duration::from_millis(300), "{pause:?}");
        rig.joined(rig.leader("events", (victim + 1) % 3)).call(async move |cluster| {
            let log = cluster.log("events", 0).await.expect("it exists");
            for (_, offset, value) in all {
                let read = log.read_async(offset, 1, 1).await.expect("readable");
                assert_eq!(read.first().and_then(|entry| entry.value()), Some(&value.to_be_bytes()[..]));
            }
        });
        rig.start(victim);
        rig.await_whole();
    }
}

/// Repeats a write on each member that runs, until one takes it.
fn append_once(rig: &Rig, topic: &'static str, id: WriteId) -> u64 {
    let attempt = move |member: Member| {
        member.call(async move |cluster| {
            let log = cluster.log(topic, 0).await?;
            cluster.append_once(id, vec![(log.clone(), batch(&log, 7))]).await
        })
    };
    eventually(Rule::NoProgress, || {
        let offsets = rig.indexes().filter_map(|index| rig.member(index)).find_map(|member| attempt(member).ok());
        offsets.map(|offsets| offsets[0]).ok_or_else(|| format!("{topic} takes no write"))
    })
}

fn a_write_is_stored_once_whatever_deletes_it_before_a_failover() {
    let rig = Rig::new(3, 1);
    rig.form(vec![("jobs", TopicConfig::new(1).with_groups(["workers"]))]);
    let mut id = WriteId::first();
    let mut end = 0;
    for deletion in ["none", "trim", "consumption", "all are killed"] {
        let leader = rig.leader("jobs", 0);
        let records = || rig.joined(leader).cluster.store().with(|store, _| store.counters().records).expect("open");
        let before = records();
        for _ in 0..40 {
            id = id.next();
            assert_eq!(append_once(rig, "jobs", id), end);
            end += 1;
        }
        assert!(records() - before < 60, "most writes store nothing but their batch");
        rig.joined(leader).call(async move |cluster| {
            let log = cluster.log("jobs", 0).await.expect("it exists");
            match deletion {
                "trim" => assert_eq!(log.trim_async(end).await.expect("trimmed"), end),
                "consumption" => {
                    cluster.store().commit_async("workers", &log, end).await.expect("committed");
                    while log.offsets().start < end {
                        _ = cluster.store().with(|_, sweeper| sweeper.retention().nudge());
                        tokio::time::sleep(SECOND / 200).await;
                    }
                }
                _ => {}
            }
        });
        rig.kill(leader);
        if deletion == "all are killed" {
            rig.indexes().for_each(|index| rig.kill(index));
            rig.indexes().for_each(|index| rig.start(index));
        }
        assert_eq!(append_once(rig, "jobs", id), end - 1, "{deletion}");
        rig.start(leader);
        rig.await_whole();
    }
    assert_eq!(append_once(rig, "jobs", id.next()), end);
}

fn a_cancelled_write_is_stored_once() {
    let rig = Rig::new(3, 1);
    rig.form(vec![("events", TopicConfig::new(1))]);
    rig.joined(rig.leader("events", 0)).call(async |cluster| {
        let log = cluster.log("events", 0).await.expect("it exists");
        let mut id = WriteId::first();
        for (offset, polls) in (0..).zip((0..8).chain(1..3)) {
            id = id.next();
            let call = || cluster.append_once(id, vec![(log.clone(), batch(&log, offset))]);
            let mut cancelled = Box::pin(call());
            for _ in 0..polls {
                if cancelled.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                    break;
                }
                sleep(SECOND / 2_000);
            }
            drop(cancelled);
            // The first round repeats it at once, and the second after its partition was closed.
            if offset >= 8 {
                tokio::time::sleep(6 * SECOND).await;
            }
            assert_eq!(call().await.expect("stored"), [offset]);
            assert_eq!(log.offsets().end, offset + 1);
        }
    });
}

fn a_replaced_leader_and_a_replica_give_no_old_row() {
    let rig = Rig::new(4, 1);
    let table = TopicConfig::new(1).with_copies(3).with_policy(Policy::default().with_cleanup(Cleanup::Compact));
    rig.form(vec![("state", table)]);
    let put = |index, value| {
        rig.joined(index).call(async move |cluster| cluster.table("state").await?.put_async("key", value).await)
    };
    let old = rig.leader("state", 0);
    put(old, "old").expect("acknowledged");
    for other in rig.indexes().filter(|index| *index != old) {
        let error = rig
            .joined(other)
            .call(async |cluster| cluster.table("state").await?.get_async("key").await)
            .expect_err("it does not lead");
        assert_eq!(error.kind(), ErrorKind::NotLeader);
        assert_eq!(error.leader().and_then(|leader| leader.name.as_ref()), Some(&rig.machines[old].name));
    }

    let member = rig.joined(old);
    let table = member.call(async |cluster| cluster.table("state").await).expect("opened");
    rig.set_link(old, Link { is_cut: true, ..Link::default() });
    rig.pause(old);
    sleep(5 * SECOND);
    put(rig.leader("state", (old + 1) % 4), "new").expect("acknowledged");
    member.process.resume();
    let (local, current) =
        member.call(async move |_| (table.local().get_async("key").await, table.get_async("key").await));
    assert_eq!(local.expect("its own copy"), Some(b"old".to_vec()));
    assert_eq!(current.expect_err("it was replaced").kind(), ErrorKind::NotLeader);
}

fn an_unconfirmed_commit_is_never_read() {
    let rig = Rig::new(3, 1);
    rig.form(vec![("events", TopicConfig::new(1))]);
    let old = rig.leader("events", 0);
    let commit = |index, offset| {
        rig.joined(index).call(async move |cluster| {
            cluster.store().commit_async("group", &cluster.log("events", 0).await?, offset).await
        })
    };
    let committed = |index| {
        rig.joined(index)
            .call(async |cluster| cluster.store().committed_async("group", &cluster.log("events", 0).await?).await)
    };
    for _ in 0..10 {
        append(rig, old, "events", 0).expect("acknowledged");
    }
    commit(old, 1).expect("acknowledged");
    rig.set_link(old, Link { is_cut: true, ..Link::default() });
    assert_eq!(commit(old, 9).expect_err("it is isolated").kind(), ErrorKind::Unconfirmed);
    assert_eq!(committed(old).expect_err("it is isolated").kind(), ErrorKind::Unavailable);
    assert_eq!(committed(rig.leader("events", (old + 1) % 3)).expect("it leads"), Some(1));
}

fn a_member_is_needed_while_the_other_copy_has_a_failed_drive() {
    let rig = Rig::new(3, 2);
    rig.form(vec![("events", TopicConfig::new(4).with_copies(2))]);
    let leader = rig.leader("events", 0);
    let holders = rig.status(0).placements["events"].in_sync.clone();
    let other = holders.iter().find(|name| **name != rig.machines[leader].name).expect("a replica");
    rig.status(0).check_dispensable(other).expect("the leader's copy is whole");
    fail(rig.machines[leader].drives[1]);
    assert!((0..4).any(|partition| append(rig, leader, "events", partition).is_err()));
    sleep(SECOND);
    for index in rig.indexes() {
        let status = rig.status(index);
        assert!(status.check_dispensable(other).is_err() && status.health == Health::Outage, "{status:?}");
    }
    rig.heal(leader);
    rig.await_whole();
}

fn a_replica_takes_over_from_a_failed_or_full_drive() {
    let rig = Rig::new(3, 2);
    rig.form(vec![("events", TopicConfig::new(4))]);
    for fault in [fail, fill] {
        let leader = rig.leader("events", 0);
        fault(rig.machines[leader].drives[1]);
        // Appends go on while the active segments have space.
        eventually(Rule::NoProgress, || {
            let is_refused = (0..4).any(|partition| append(rig, leader, "events", partition).is_err());
            is_refused.then_some(()).ok_or_else(|| "the fault has no effect".to_owned())
        });
        let pause: Duration = (0..4).map(|partition| time_to_append(rig, "events", partition)).sum();
        assert!(pause < 5 * SECOND, "{pause:?}");
        sleep(2 * SECOND);
        let status = rig.status(0);
        assert!(status.health == Health::Degraded && rig.leader("events", 0) != leader, "{status:?}");
        assert!(status.placements["events"].missing.contains(&rig.machines[leader].name));
        rig.heal(leader);
        rig.await_whole();
    }
}

fn a_new_topic_avoids_a_full_member() {
    let rig = Rig::new(3, 1);
    rig.form(Vec::new());
    for (full, names) in [(0, ["p", "q"]), (1, ["r", "s"]), (2, ["t", "u"])] {
        fill(rig.machines[full].drives[0]);
        eventually(Rule::WrongHealth, || {
            let is_healthy = rig.status(0).members[&rig.machines[full].name].is_healthy;
            if is_healthy { Err("a full member is called healthy".to_owned()) } else { Ok(()) }
        });
        for name in names {
            let created = rig
                .joined((full + 1) % 3)
                .call(async move |cluster| cluster.create_topic(name, &TopicConfig::new(1).with_copies(2)).await);
            created.expect("created");
            assert!(time_to_append(rig, name, 0) < SECOND);
            assert!(!rig.joined(0).cluster.topics().is_empty() && !rig.joined(full).cluster.has_copy(name));
        }
        rig.heal(full);
        rig.await_whole();
    }
}

fn a_queue_that_fills_the_disks_drains() {
    let rig = Rig::new(3, 1);
    let shop = TopicConfig::new(1).with_placement("shop");
    rig.form(vec![("jobs", shop.clone().with_groups(["workers"])), ("results", shop)]);
    for is_once in [false, true] {
        // The leader has the most space, so its last write is one that the replicas refuse.
        let leader = rig.leader("jobs", 0);
        for index in rig.indexes() {
            let free_bytes = if index == leader { 5 << 20 } else { 3 << 20 };
            with_drive(rig.machines[index].drives[0], |drive| drive.foreign_bytes += drive.free_bytes() - free_bytes);
        }
        let (first, acknowledged) = rig.joined(leader).call(async move |cluster| {
            let jobs = cluster.log("jobs", 0).await.expect("it exists");
            let first = jobs.offsets().end;
            loop {
                let mut batch = jobs.batch();
                batch.push(&Record::new(&[0; 20 << 10])).expect("it fits");
                let appended = match is_once {
                    true => cluster.append_once(WriteId::first(), vec![(jobs.clone(), batch)]).await.map(drop),
                    false => jobs.append_batch_async(batch).await.map(drop),
                };
                if let Err(error) = appended {
                    assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{error}");
                    return (first, jobs.offsets().end);
                }
            }
        });
        assert!(acknowledged > first + 50, "{first} to {acknowledged}");
        rig.joined(leader)
            .call(async move |cluster| -> Result<()> {
                let jobs = cluster.log("jobs", 0).await?;
                let results = cluster.log("results", 0).await?;
                assert!(jobs.read_async(acknowledged, 1, 1).await?.is_empty());
                assert_eq!(jobs.lag_async("workers").await?, acknowledged - first);
                let mut consumer = cluster.consumer("workers", "jobs").await?;
                // Once there is space again, the replicas take the last write too.
                let started = now();
                let earlier = results.offsets().end;
                let mut done = first;
                while done <= acknowledged {
                    let offset = consumer.recv_async().await?.offset();
                    let write = AtomicWrite::default().append(&results, batch(&results, offset)).clone();
                    match consumer.commit_with_async(write).await {
                        Ok(_) => done = offset + 1,
                        // A replica that is short of space can leave the in-sync set for a moment.
                        Err(error) if error.is_retryable() || error.kind() == ErrorKind::Unconfirmed => {
                            assert!(now() < started + 120 * SECOND, "{error}");
                            tokio::time::sleep(SECOND / 10).await;
                            done =
                                cluster.store().committed_async("workers", &jobs).await.ok().flatten().unwrap_or(done);
                        }
                        Err(error) => return Err(error),
                    }
                }
                assert_eq!(results.offsets().end - earlier, done - first, "each job has one result");
                Ok(())
            })
            .expect("the workers drain it");
        time_to_append(rig, "results", 0);
        for index in rig.indexes() {
            rig.heal(index);
        }
        rig.await_whole();
    }
}

fn an_emptied_member_joins_over_a_slow_network() {
    let rig = Rig::new(3, 1);
    for index in rig.indexes() {
        // A round trip takes 90 ms.
        rig.set_link(index, Link { delay: Duration::from_micros(22_500), is_cut: false });
    }
    rig.form(vec![("events", TopicConfig::new(1))]);
    time_to_append(rig, "events", 0);
    rig.take_down(2, Drive::erase);
    rig.start(2);
    rig.await_whole();

    let check = || assert!(rig.status(2).has_quorum);
    check();
    let opened = net::connections();
    for _ in 0..20 {
        check();
    }
    assert!(net::connections() <= opened + 4, "{opened} connections, and then {}", net::connections());
}
