//! Runs one random history of a cluster. One machine at a time has a fault, while the clients of all members go on.

use super::clients::{Client, WRITTEN, topics};
use super::oracle::Oracle;
use super::rig::{Rig, SECOND, fail, fill};
use crate::kernel::net::Link;
use crate::kernel::{Drive, Process, now, sleep};
use crate::simulation::Case;
use crate::simulation::cluster::{eventually, finish};
use crate::simulation::oracle::Rule;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_cluster::Health;
use strandline_testkit::Random;

const STEPS: u16 = 6;
/// With a copy to spare, writes resume within this time after a fault.
const FAILOVER_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Stop,
    Kill,
    PowerCut,
    Pause,
    Isolation,
    FailingDrive,
    FullDrive,
}

const FAULTS: [Fault; 7] =
    [Fault::Stop, Fault::Kill, Fault::PowerCut, Fault::Pause, Fault::Isolation, Fault::FailingDrive, Fault::FullDrive];

struct History {
    rig: &'static Rig,
    copies: usize,
    oracle: &'static RefCell<Oracle>,
    is_done: &'static Cell<bool>,
}

/// Returns its counts. A violation ends the process.
pub(crate) fn run(case: &Case) -> BTreeMap<String, u64> {
    let random = &mut Random::salted(case.seed, 7);
    let (members, copies) = random.pick(&[(3, 3), (3, 3), (3, 2), (4, 3)]);
    let drives = 1 + random.below(2);
    trace!("{members} members with {drives} drives each, and {copies} copies");
    let rig = Rig::new(members, drives);
    rig.form(topics(copies));
    let history = History { rig, copies, oracle: Box::leak(Box::default()), is_done: Box::leak(Box::default()) };
    history.keep_clients_running(case.seed);
    for step in 0..STEPS {
        let random = &mut Random::new(random.bits());
        if case.steps.as_ref().is_none_or(|kept| kept.contains(&step)) {
            history.take_step(random);
        }
    }
    history.finish();
    std::mem::take(&mut history.oracle.borrow_mut().counts)
}

impl History {
    /// Gives each run of each member its clients.
    fn keep_clients_running(&self, seed: u64) {
        let History { rig, oracle, is_done, .. } = *self;
        Process::HOST.spawn(move || {
            let mut served = BTreeSet::new();
            loop {
                for member in rig.indexes().filter_map(|index| rig.member(index)) {
                    if served.insert(member.process) {
                        let seed = seed << 16 | served.len() as u64;
                        member.process.spawn(move || Client::open(member, oracle).start(seed, is_done));
                    }
                }
                sleep(SECOND / 10);
            }
        });
    }

    fn take_step(&self, random: &mut Random) {
        let rig = self.rig;
        sleep(SECOND + Duration::from_micros(random.below_u64(1_000_000)));
        let fault = random.pick(&FAULTS);
        let victim =
            if random.one_in(4) { random.below(rig.machines.len()) } else { rig.leader(random.pick(&WRITTEN), 0) };
        let other = (victim + 1 + random.below(rig.machines.len() - 1)) % rig.machines.len();
        let drive = random.pick(&rig.machines[victim].drives);
        trace!("{fault:?}, aimed at member {}", rig.machines[victim].name);
        self.oracle.borrow_mut().count(&format!("{fault:?}"));
        match fault {
            Fault::Stop => {
                rig.stop(victim);
                sleep(SECOND / 2);
                rig.kill(victim);
            }
            Fault::Kill => rig.kill(victim),
            Fault::PowerCut => rig.take_down(victim, Drive::cut_power),
            Fault::Pause => rig.pause(victim),
            Fault::Isolation => rig.set_link(victim, Link { is_cut: true, ..Link::default() }),
            Fault::FailingDrive => fail(drive),
            Fault::FullDrive => fill(drive),
        }
        if random.one_in(4) {
            // It ends during the failover.
            sleep(Duration::from_millis(random.below_u64(3_000)));
        } else {
            self.await_failover(other);
        }
        // An operator replaces a disk as soon as `can-stop` allows it, and the fault lasts until the new one has its copies.
        let replaced = if random.one_in(2) { victim } else { other };
        let asked = rig.indexes().find(|index| ![victim, other].contains(index)).expect("a third member");
        if random.one_in(2) && rig.status(asked).check_dispensable(&rig.machines[replaced].name).is_ok() {
            trace!("member {} gets new drives", rig.machines[replaced].name);
            self.oracle.borrow_mut().count("Replacement");
            rig.take_down(replaced, Drive::erase);
        }
        for index in rig.indexes() {
            rig.heal(index);
        }
        rig.await_whole();
    }

    /// Each topic takes writes again, or else `status` says that it does not.
    fn await_failover(&self, observer: usize) {
        let started = now();
        sleep(4 * SECOND);
        let since = now();
        let stopped = || {
            Vec::from_iter(
                WRITTEN
                    .into_iter()
                    .filter(|topic| self.oracle.borrow().written_at.get(topic).is_none_or(|at| *at < since)),
            )
        };
        while !stopped().is_empty() && now() < started + FAILOVER_TIME / if self.copies > 2 { 1 } else { 2 } {
            sleep(SECOND / 4);
        }
        let stopped = stopped();
        if stopped.is_empty() {
            return;
        }
        let status = self.rig.status(observer);
        if self.copies > 2 {
            Rule::NoProgress.fail(format!("{stopped:?} take no writes: {:?}", status.placements));
        }
        if status.health == Health::Whole {
            Rule::WrongHealth.fail(format!("{stopped:?} take no writes, but the cluster is called whole"));
        }
    }

    /// All that was acknowledged or read is still there.
    fn finish(&self) {
        self.is_done.set(true);
        // The calls in flight end.
        sleep(2 * SECOND);
        let oracle = self.oracle;
        let mut checked = BTreeSet::new();
        eventually(Rule::NoProgress, || {
            for member in self.rig.indexes().map(|index| self.rig.joined(index)) {
                checked.extend(finish(member.process, move || Client::open(member, oracle).check_all()));
            }
            if checked.len() == WRITTEN.len() {
                Ok(())
            } else {
                Err(format!("only {checked:?} can be read to their ends"))
            }
        });
    }
}
