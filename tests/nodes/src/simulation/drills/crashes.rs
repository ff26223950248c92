//! The guarantees about crashes, failed drives and corruption that need a single client to be checked exactly.

use super::rig::{MINUTE, Rig};
use super::watched::{Draft, Name, Watched};
use crate::kernel::{Health, sleep, with_drive};
use crate::simulation::application::HOUR;
use crate::simulation::cluster::eventually;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use std::os::unix::fs::FileExt;
use std::time::Duration;
use strandline_embed::{Cleanup, DriveStatus, ErrorKind, Policy};
use strandline_testkit::Random;

const PARTITIONS: u32 = 3;

fn policy() -> Policy {
    Policy::default().with_max_bytes(1 << 30)
}

/// Checks that the topic is absent, or whole with this many records and commits. Returns whether it exists.
fn check_topic(rig: &Rig, records: u64) -> bool {
    let partitions = rig.call(|store| Ok(store.topics()?.remove("orders")));
    let Some(partitions) = partitions else {
        let has_policy = rig.call(|store| Ok(store.node()?.stored_policies().definitions.contains_key("topic:orders")));
        let groups = rig.call(|store| store.consumer_groups());
        if has_policy || !groups.is_empty() {
            Rule::PartialTopic.fail(format!("an absent topic has left its policy ({has_policy}) or {groups:?}"));
        }
        return false;
    };
    if !partitions.iter().copied().eq(0..PARTITIONS) || rig.call(|store| store.policy("orders")) != policy() {
        Rule::PartialTopic.fail(format!("the topic has the partitions {partitions:?}, or has lost its policy"));
    }
    for partition in partitions {
        let found = rig.call(move |store| {
            let log = store.existing_log("orders", partition)?;
            let read = log.records(0).collect::<Result<Vec<_>, _>>()?.len() as u64;
            Ok((read, store.committed("billing", &log)?.unwrap_or(0)))
        });
        if found != (records, records) {
            Rule::PartialTopic.fail(format!("partition {partition} has the records and the offset {found:?}"));
        }
    }
    true
}

/// Creates and deletes a topic, and crashes in the middle.
pub(crate) fn run_topics(random: &mut Random) {
    let mut rig = Rig::draw(random);
    rig.open();
    let mut exists = false;
    for _ in 0..6 {
        let task = rig.spawn(move |store| {
            if exists {
                store.delete_topic("orders")
            } else {
                store.create_topic("orders", PARTITIONS, &policy()).map(drop)
            }
        });
        let time_us = random.pick(&[500, 2_000, 8_000, 30_000]);
        let outcome = task.join(Duration::from_micros(random.below_u64(time_us)));
        Check::WholeTopic.note_if(outcome.is_none());
        if random.one_in(3) {
            rig.kill();
        } else {
            rig.cut_power();
        }
        rig.open();
        let existed = exists;
        exists = check_topic(&rig, existed.into());
        if outcome.as_ref().is_some_and(|result| result.is_err() || exists == existed) {
            Rule::PartialTopic.fail(format!("the change of a topic has returned {outcome:?}, and has no effect"));
        }
        if exists && !existed {
            for partition in 0..PARTITIONS {
                rig.call(move |store| {
                    let log = store.existing_log("orders", partition)?;
                    store.commit("billing", &log, log.append("order")? + 1)
                });
            }
        }
    }
    rig.close();
}

/// The other drives keep serving beside a failed one, which then returns without a restart.
pub(crate) fn run_drives(random: &mut Random) {
    let mut rig = Rig::new(3, random);
    rig.open();
    rig.call(|store| store.create_topic("spread", PARTITIONS, &Policy::default()).map(drop));
    let mut logs = Vec::from_iter((0..PARTITIONS).map(|partition| Watched::new(Name("spread", partition))));
    for log in &mut logs {
        let name = log.name;
        log.append(&rig, &[Draft::of(400)]);
        rig.call(move |store| store.commit("readers", &name.log(store)?, 1));
    }
    let mut victim = logs.remove(random.below(logs.len()));
    let name = victim.name;
    let root = rig.call(move |store| store.with_drive_of(name.0, name.1, |store, _| store.config().root.clone()));
    let drive = rig.drives[rig.roots().iter().position(|own| *own == root).expect("one of its drives")];
    let health = random.pick(&[Health::Failing, Health::Absent, Health::Hung]);
    trace!("drive /{drive} is {health:?}");
    with_drive(drive, |drive| {
        if health == Health::Absent {
            drive.cut_power();
        }
        drive.health = health;
    });
    let doubtful = rig.spawn(move |store| name.log(store)?.append_record(&strandline_embed::Record::new("doubtful")));
    for _ in 0..4 {
        sleep(Duration::from_millis(random.pick(&[1, 300, 5_000, 40_000])));
        for log in &mut logs {
            let name = log.name;
            let end = log.end();
            Check::HealthyDrive.note();
            log.append(&rig, &[Draft::of(400)]);
            rig.call(move |store| store.commit("readers", &name.log(store)?, end));
            log.observe(&rig);
            log.read(&rig);
        }
    }
    if doubtful.join(Duration::ZERO).is_some_and(|result| result.is_ok()) {
        Rule::LostRecord.fail(format!("an append is acknowledged on a drive that is {health:?}"));
    }
    with_drive(drive, |drive| drive.health = Health::Good);
    Check::FailedDrive.note();
    eventually(Rule::NoProgress, || {
        let drives = rig.call(|store| store.drives());
        if drives.iter().any(|drive| drive.status != DriveStatus::Online) {
            return Err(format!("the drives are {drives:?}"));
        }
        rig.try_call(move |store| name.log(store)?.append("again")).map_err(|error| error.to_string())
    });
    victim.view.end = 1;
    if !victim.try_read(&rig, 0, 1).is_ok_and(|found| found.contains(&0)) {
        Rule::LostRecord.fail("the drive returns without its record");
    }
    rig.close();
}

/// A read reports a corrupt batch. The rest stays readable, and no deleted key can return from it.
pub(crate) fn run_corruption(random: &mut Random) {
    const NAME: Name = Name("damaged", 0);
    let mut rig = Rig::draw(random);
    rig.open();
    rig.call(|store| store.create_topic(NAME.0, 1, &Policy::default()).map(drop));
    let mut log = Watched::new(NAME);
    // Two segments with a key each, and then the tombstones of both.
    for (key, bytes) in [(0, 2_000), (1, 2_000), (0, 0), (1, 0)] {
        log.append(&rig, &[Draft { key: Some(key), ..Draft::of(bytes) }]);
        log.seal(&rig);
    }
    rig.close();
    let damaged = random.below_u64(2);
    let segment = log.view.segments[damaged as usize].clone();
    let path = log.path_of(&rig, &segment).expect("it is local");
    let file = std::fs::File::options().read(true).write(true).open(path).expect("the drive works");
    let position = 4_096 + random.below_u64(2_000);
    let mut byte = [0];
    file.read_exact_at(&mut byte, position).expect("the drive works");
    file.write_all_at(&[byte[0] ^ 1 << random.below(8)], position).expect("the drive works");
    file.sync_all().expect("the drive works");
    rig.open();
    Check::Corruption.note();
    let directory = segment.file.parent().expect("a directory").display().to_string();
    for offset in 0..log.end() {
        match log.try_read(&rig, offset, 1) {
            Ok(found) if offset != damaged && found.contains(&offset) => {}
            Err(error) if offset == damaged && error.kind() == ErrorKind::Corrupt => {
                if !error.to_string().contains(&directory) {
                    Rule::UnexpectedError.fail(format!("the error does not locate the corruption: {error}"));
                }
            }
            other => Rule::LostRecord.fail(format!("offset {offset} reads as {other:?}, with {damaged} damaged")),
        }
    }
    let compact = Policy::default().with_cleanup(Cleanup::Compact).with_delete_retention(MINUTE);
    rig.call(move |store| store.set_policy(NAME.0, &compact));
    for _ in 0..2 {
        rig.advance(HOUR * 2);
        rig.rest();
    }
    Check::Tombstone.note();
    let found = log.try_read(&rig, 2, usize::MAX);
    if !found.as_ref().is_ok_and(|found| found.contains(&(damaged + 2))) {
        Rule::EarlyDeletion.fail(format!("the tombstone of a key in a corrupt segment is dropped: {found:?}"));
    }
    rig.close();
}
