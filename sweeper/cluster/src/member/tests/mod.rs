//! Drives the rules of placement with real stores through seeded faults.
//!
//! A list of metadata stands in for Raft, and calls stand in for the network. The seed decides which node steps next,
//! how outdated its metadata and its pings are, and how late its proposals arrive.

mod node;
mod world;

use crate::metadata::{Command, NO_LEADER};
use crate::rules::recovery;
use std::collections::BTreeMap;
use strandline_testkit::{Random, seeds};
use world::{GROUPS, World};

const FAULTS_PER_HISTORY: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Restart,
    Isolate,
    Wipe,
    Restore,
    Corrupt,
    AddOrRemove,
    SetCopies,
    LoseAllInSync,
}

const FAULTS: [Fault; 8] = [
    Fault::Restart,
    Fault::Isolate,
    Fault::Wipe,
    Fault::Restore,
    Fault::Corrupt,
    Fault::AddOrRemove,
    Fault::SetCopies,
    Fault::LoseAllInSync,
];

/// Returns whether the fault was possible.
async fn inject(world: &mut World, fault: Fault) -> bool {
    let group = world.random.pick(&GROUPS);
    let name = world.pick_member(group);
    let steps = world.random.below(150);
    match fault {
        Fault::Restart => {
            world.stop(&name).await;
            world.run(steps).await;
            world.start(&name).await;
        }
        Fault::Isolate => {
            world.node(&name).is_isolated = true;
            world.run(steps).await;
            world.node(&name).is_isolated = false;
        }
        Fault::Wipe | Fault::Restore => {
            world.stop(&name).await;
            let image = (fault == Fault::Restore).then(|| world.node(&name).image());
            world.start(&name).await;
            world.run(steps).await;
            // An operator takes a disk away as soon as `can-stop` allows it.
            if !world.run_until(|world| world.status().check_dispensable(&name).is_ok()).await {
                return false;
            }
            world.replace_disk(&name, image).await;
        }
        Fault::Corrupt => return world.corrupt(&name, group),
        Fault::AddOrRemove => return world.add_or_remove(&name).await,
        Fault::SetCopies => {
            let copies = 2 + world.random.below(3);
            return world.commit(Command::SetCopies(group.to_owned(), copies));
        }
        Fault::LoseAllInSync => lose_all_in_sync(world, group, &name).await,
    }
    true
}

/// Only the copy of `behind` may be left, and it lacks the latest writes.
async fn lose_all_in_sync(world: &mut World, group: &str, behind: &str) {
    world.settle().await;
    world.stop(behind).await;
    world.run(100).await;
    for name in world.metadata().in_sync(group) {
        world.replace_disk(&name, None).await;
    }
    world.stop(behind).await;
    world.start(behind).await;
    world.let_all_step().await;
    let inventories = world.inventories().await;
    let metadata = world.metadata();
    let loss = recovery::assess(&metadata, &inventories, true);
    assert!(loss.placements.contains_key(group), "{group} has lost its copies: {loss}");
    for (placement, own) in &loss.placements {
        world.give_up(placement, own, &inventories);
        let version = metadata.placements[placement].version;
        let heir = recovery::heir(own, &inventories);
        assert!(world.commit(Command::AcceptLoss { placement: placement.clone(), version, heir }));
    }
    // `accept-loss` waits for this too. An heir that restarts before its claim leaves the group without a leader.
    let is_claimed = |world: &World| world.metadata().placements.values().all(|own| own.leader != NO_LEADER);
    assert!(world.run_until(is_claimed).await, "an heir does not claim its group");
}

#[tokio::test]
async fn no_fault_loses_an_acknowledged_record_and_the_copies_end_whole_and_even() {
    let mut injected = BTreeMap::<Fault, usize>::new();
    for seed in seeds(2) {
        let mut world = World::new(Random::new(seed)).await;
        for round in 0..FAULTS_PER_HISTORY {
            // Each kind occurs at least once.
            let fault = FAULTS.get(round).copied().unwrap_or_else(|| world.random.pick(&FAULTS));
            let steps = world.random.below(150);
            world.run(steps).await;
            eprintln!("{fault:?}");
            *injected.entry(fault).or_default() += usize::from(inject(&mut world, fault).await);
        }
        world.settle().await;
        assert!(world.check_copies().await > 20, "too few writes were acknowledged");
    }
    assert!(injected.values().all(|count| *count > 0), "{injected:?}");
}
