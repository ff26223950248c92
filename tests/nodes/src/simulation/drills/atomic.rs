//! Atomic writes of any shape, under crashes and on drives that fail now and then. Each is whole or absent, whether or
//! not its caller has learned the outcome.

use super::rig::Rig;
use crate::kernel::{Health, Task, sleep, with_drive};
use crate::simulation::clients::{id_of, value_of};
use crate::simulation::cluster::eventually;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::{Id, Rule};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use strandline_embed::{AtomicWrite, Policy, Record, Result, Strandline};
use strandline_testkit::Random;

const PARTITIONS: u32 = 4;
const WRITERS: usize = 3;
const WRITES_PER_WRITER: usize = 4;
const CRASHES: usize = 8;

/// Where a write leaves its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Record(u32),
    /// The ID is the row's key.
    Row,
    /// The ID is the group's name.
    Commit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Unknown,
    Stored,
    Absent,
}

/// Each write's parts in their order, and what is known of it.
type Writes = BTreeMap<Id, (Vec<Part>, Outcome)>;

fn draw_parts(random: &mut Random) -> Vec<Part> {
    let records = (0..random.below(4)).map(|_| Part::Record(random.below_u64(PARTITIONS.into()) as u32));
    let mut parts = Vec::from_iter(records);
    parts.extend(random.one_in(3).then_some(Part::Row));
    parts.extend((parts.is_empty() || random.one_in(3)).then_some(Part::Commit));
    parts.sort();
    parts
}

fn prepare(store: &Strandline, id: Id, parts: &[Part], random: &mut Random) -> Result<AtomicWrite> {
    let mut write = AtomicWrite::default();
    for part in parts {
        match *part {
            Part::Record(partition) => {
                let log = store.existing_log("orders", partition)?;
                let mut batch = log.batch();
                batch.push(&Record::new(&value_of(id, random.pick(&[16, 16, 400, 6_000]))))?;
                write.append(&log, batch)
            }
            Part::Row => write.put(&store.table("rows")?, id.to_string(), value_of(id, 16)),
            Part::Commit => write.commit(&id.to_string(), &store.existing_log("input", 0)?, 1),
        };
    }
    Ok(write)
}

fn draw_writes(random: &mut Random) -> Vec<Vec<Part>> {
    (0..WRITES_PER_WRITER).map(|_| draw_parts(random)).collect()
}

fn run_writer(store: &Strandline, writes: &RefCell<Writes>, own: Vec<Vec<Part>>, mut random: Random) {
    for parts in own {
        let id = writes.borrow().len() as Id + 1;
        writes.borrow_mut().insert(id, (parts.clone(), Outcome::Absent));
        let Ok(write) = prepare(store, id, &parts, &mut random) else { continue };
        writes.borrow_mut().insert(id, (parts.clone(), Outcome::Unknown));
        // Plain appends race with the reservations of the other writers.
        let result = match parts[..] {
            [Part::Record(partition)] if random.one_in(2) => {
                store.existing_log("orders", partition).and_then(|log| log.append(value_of(id, 16))).map(drop)
            }
            _ => store.write(write).map(drop),
        };
        let outcome = match result {
            Ok(()) => Outcome::Stored,
            Err(error) if error.may_have_taken_effect() => Outcome::Unknown,
            Err(_) => Outcome::Absent,
        };
        trace!("  write {id} to {parts:?} is {outcome:?}");
        writes.borrow_mut().insert(id, (parts, outcome));
    }
}

/// The parts of each write that the store has, in their order.
fn stored_parts(store: &Strandline) -> Result<BTreeMap<Id, Vec<Part>>> {
    let mut found = BTreeMap::<Id, Vec<Part>>::new();
    for partition in 0..PARTITIONS {
        for record in store.existing_log("orders", partition)?.records(0) {
            found.entry(id_of(record?.value().unwrap_or_default())).or_default().push(Part::Record(partition));
        }
    }
    for value in store.table("rows")?.rows()?.values() {
        found.entry(id_of(value)).or_default().push(Part::Row);
    }
    let input = store.existing_log("input", 0)?;
    for group in store.consumer_groups()?.into_keys() {
        if store.committed(&group, &input)?.is_some() {
            found.entry(group.parse().expect("it is an ID")).or_default().push(Part::Commit);
        }
    }
    Ok(found)
}

/// What a restart has decided stays so.
fn check(rig: &Rig, writes: &mut Writes) {
    let mut found = rig.call(stored_parts);
    for (id, (parts, outcome)) in writes {
        Check::WholeWrite.note_if(*outcome == Outcome::Unknown && parts.len() > 1);
        *outcome = match (found.remove(id), *outcome) {
            (Some(stored), _) if stored != *parts => {
                Rule::TornWrite.fail(format!("write {id} has left {stored:?} of {parts:?}"))
            }
            (Some(_), Outcome::Absent) => Rule::ForeignRecord.fail(format!("write {id} was absent, and is stored")),
            (None, Outcome::Stored) => Rule::LostRecord.fail(format!("write {id} to {parts:?} is lost")),
            (Some(_), _) => Outcome::Stored,
            (None, _) => Outcome::Absent,
        };
    }
}

fn set_health(rig: &Rig, health: Health) {
    for drive in &rig.drives {
        with_drive(*drive, |drive| drive.health = health);
    }
}

/// Without a restart, every call ends and every log takes writes again.
fn await_recovery(rig: &Rig, writes: &Rc<RefCell<Writes>>, writers: &[Task<()>]) {
    eventually(Rule::NoProgress, || {
        if !writers.iter().all(Task::has_ended) {
            return Err("a write has not ended".to_owned());
        }
        let known = writes.clone();
        let parts = Vec::from_iter((0..PARTITIONS).map(Part::Record).chain([Part::Row, Part::Commit]));
        rig.call(move |store| {
            run_writer(store, &known, vec![parts], Random::new(0));
            Ok(())
        });
        match writes.borrow().last_key_value() {
            Some((_, (_, Outcome::Stored))) => Ok(()),
            last => Err(format!("the write {last:?} fails on good drives")),
        }
    });
}

pub(crate) fn run(random: &mut Random) {
    let mut rig = Rig::draw(random);
    rig.open();
    rig.call(|store| {
        store.create_topic("orders", PARTITIONS, &Policy::default())?;
        store.table("rows")?;
        store.log("input", 0)?.append("job")
    });
    let writes = Rc::new(RefCell::new(Writes::new()));
    for _ in 0..CRASHES {
        // After a restart, each log is opened by its first write. Writes of one part leave the intent log closed.
        let first = match random.below(4) {
            0 => Vec::new(),
            1 | 2 => (0..PARTITIONS).map(|partition| vec![Part::Record(partition)]).collect(),
            _ => draw_writes(random),
        };
        let (known, sizes) = (writes.clone(), Random::new(random.bits()));
        rig.call(move |store| {
            run_writer(store, &known, first, sizes);
            Ok(())
        });
        if random.one_in(2) {
            set_health(
                &rig,
                Health::Flaky(random.pick(&[3, 6, 20]), random.pick(&[libc::EIO, libc::EIO, libc::ENOSPC])),
            );
        }
        let mut writers = Vec::new();
        for _ in 0..=random.below(WRITERS) {
            let (known, own, sizes) = (writes.clone(), draw_writes(random), Random::new(random.bits()));
            writers.push(rig.spawn(move |store| run_writer(store, &known, own, sizes)));
        }
        let time_us = random.pick(&[300, 1_000, 4_000, 20_000, 700_000]);
        sleep(Duration::from_micros(random.below_u64(time_us)));
        if random.one_in(4) {
            set_health(&rig, Health::Good);
            await_recovery(&rig, &writes, &writers);
        }
        if random.one_in(4) {
            rig.kill();
        } else {
            rig.cut_power();
        }
        set_health(&rig, Health::Good);
        rig.open();
        check(&rig, &mut writes.borrow_mut());
    }
    rig.close();
}
