//! What an offline drive holds of a queue that is spread over three drives.

use super::steps::{NAME, set_policy, write_segments};
use crate::kernel::{Health, with_drive};
use crate::simulation::cluster::eventually;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::Rig;
use crate::simulation::drills::watched::{Name, Watched};
use crate::simulation::oracle::Rule;
use strandline_embed::{DriveStatus, Policy};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[known_members, hidden_group, earlier_group];

struct Spread {
    rig: Rig,
    /// The partition whose drive goes offline, and that drive.
    victim: Watched,
    drive: usize,
    others: Vec<Watched>,
}

impl Spread {
    /// Each partition has three records, and `workers` has consumed none.
    fn open(is_queue: bool, random: &mut Random) -> Spread {
        let mut rig = Rig::new(3, random);
        rig.is_steady = true;
        rig.open();
        if is_queue {
            rig.call(|store| store.create_queue(NAME.0, 3, &Policy::default(), &["workers"]).map(drop));
        } else {
            rig.call(|store| store.create_topic(NAME.0, 3, &Policy::default()).map(drop));
        }
        let mut others = Vec::from_iter((0..3).map(|partition| Watched::new(Name(NAME.0, partition))));
        for log in &mut others {
            write_segments(&rig, log, 3);
        }
        let victim = others.remove(random.below(3));
        let name = victim.name;
        let root = rig.call(move |store| store.with_drive_of(name.0, name.1, |store, _| store.config().root.clone()));
        let drive = rig.drives[rig.roots().iter().position(|own| *own == root).expect("one of its drives")];
        Spread { rig, victim, drive, others }
    }

    fn commit(&self, group: &'static str, name: Name, offset: u64) {
        self.rig.call(move |store| store.commit(group, &name.log(store)?, offset));
    }

    fn commit_others(&self, group: &'static str, offset: u64) {
        for log in &self.others {
            self.commit(group, log.name, offset);
        }
    }

    /// Removes the drive or returns it, and waits until the node has noticed.
    fn set_online(&mut self, is_online: bool) {
        with_drive(self.drive, |drive| {
            if !is_online {
                drive.cut_power();
            }
            drive.health = if is_online { Health::Good } else { Health::Absent };
        });
        eventually(Rule::NoProgress, || {
            let drives = self.rig.call(|store| store.drives());
            if drives.iter().all(|drive| drive.status == DriveStatus::Online) != is_online {
                return Err(format!("the drives are {drives:?}"));
            }
            Ok(())
        });
        // Until the node has closed a failed drive, it still knows the groups there.
        self.rig.rest();
    }

    fn expect_others(&mut self, start: u64, why: &str) {
        self.rig.rest();
        Check::FailedDrive.note();
        for log in &mut self.others {
            log.observe(&self.rig);
            log.check_start(start, start, why);
        }
    }
}

/// Once the members are known, an offline drive holds only its own partition.
fn known_members(random: &mut Random) {
    let mut spread = Spread::open(true, random);
    spread.commit("workers", spread.victim.name, 0);
    spread.set_online(false);
    spread.commit_others("workers", 2);
    spread.expect_others(2, "an offline drive of a queue with known members");
    spread.set_online(true);
    spread.expect_others(2, "a drive that has returned");
    spread.victim.observe(&spread.rig);
    spread.victim.check_start(0, 0, "commits in other partitions");
}

/// A topic that becomes a queue while a drive is offline is held whole, since that drive may have a further group.
fn hidden_group(random: &mut Random) {
    let mut spread = Spread::open(false, random);
    spread.commit("audit", spread.victim.name, 1);
    spread.commit_others("workers", 2);
    spread.set_online(false);
    set_policy(&spread.rig, Policy::default().with_expires_consumed(true));
    spread.rig.call(|store| store.register_consumer_group("workers", NAME.0));
    spread.expect_others(0, "an offline drive that may have a further group");
    spread.set_online(true);
    spread.expect_others(0, "a group with a commit in another partition");
    spread.commit_others("audit", 1);
    spread.expect_others(1, "the commits of that group");
}

/// A group that has committed only on the offline drive is a member, whether or not the topic was a queue by then.
fn earlier_group(random: &mut Random) {
    let mut spread = Spread::open(random.one_in(2), random);
    spread.commit("audit", spread.victim.name, 1);
    set_policy(&spread.rig, Policy::default().with_expires_consumed(true));
    spread.rig.rest();
    spread.set_online(false);
    spread.commit_others("workers", 2);
    spread.expect_others(0, "a member whose offsets are offline");
    spread.commit_others("audit", 1);
    spread.expect_others(1, "the commits of that member");
}
