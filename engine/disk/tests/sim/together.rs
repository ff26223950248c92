//! Coalesced directory syncs. Each caller is served by a sync that started after its request.

use futures_util::future::join_all;
use rustix::io::Errno;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimWorld, Times, drive};
use strandline_disk::together::DirectorySyncer;
use strandline_disk::{Access, Disk, Name, OpenFile, OperationKind, transfer};

fn name(number: usize) -> Name {
    Name::new(&format!("f{number}")).expect("a valid name")
}

/// Creates files concurrently, and requests a sync of the root for each.
fn create_and_sync(world: &SimWorld, count: usize) -> Vec<Result<(), Errno>> {
    let disk = world.open();
    let syncer = DirectorySyncer::default();
    let work = Box::pin(async {
        let made = (0..count).map(|number| {
            let (disk, syncer) = (disk.clone(), syncer.clone());
            async move {
                transfer::open(&disk, &disk.root(), &name(number), OpenFile::New, Access::Auto).await.expect("a file");
                syncer.sync(&disk, &disk.root()).await.map_err(|error| error.errno)
            }
        });
        join_all(made).await
    });
    drive(&disk, work)
}

fn syncs(world: &SimWorld) -> usize {
    world.trace().iter().filter(|line| line.contains("start") && line.contains("SyncDirectory")).count()
}

#[test]
fn concurrent_callers_share_syncs_and_each_is_covered() {
    for seed in 0..50 {
        let world = SimWorld::new(seed);
        world.keep_trace(true);
        assert!(create_and_sync(&world, 40).iter().all(Result::is_ok), "seed {seed}");
        let shared = syncs(&world);
        assert!(shared < 40, "seed {seed}: {shared} syncs for 40");
        world.power_failure(Loss::DropAll);
        let disk = world.open();
        assert_eq!(disk.list(&disk.root()).expect("the root").len(), 40, "seed {seed}");
    }
}

#[test]
fn a_failed_sync_is_reported_to_all_its_waiters() {
    for seed in 0..50 {
        let world = SimWorld::new(seed);
        let what = FaultEffect::Errno(Errno::IO);
        world.inject(Fault {
            when: FaultTrigger::Kind(OperationKind::SyncDirectory),
            what: what.clone(),
            times: Times::Forever,
        });
        assert_eq!(create_and_sync(&world, 8), vec![Err(Errno::IO); 8], "seed {seed}");
        let world = SimWorld::new(seed);
        world.inject(Fault { when: FaultTrigger::KthOf(OperationKind::SyncDirectory, 1), what, times: Times::Once });
        let results = create_and_sync(&world, 8);
        assert!(results.contains(&Err(Errno::IO)), "seed {seed}: {results:?}");
    }
}

#[test]
fn dropping_the_leader_does_not_strand_its_waiters() {
    let world = SimWorld::new(1);
    let disk = world.open();
    let syncer = DirectorySyncer::default();
    let root = disk.root();
    let mut first = Box::pin(syncer.sync(&disk, &root));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(first.as_mut().poll(&mut context).is_pending());
    let mut second = Box::pin({
        let (disk, syncer) = (disk.clone(), syncer.clone());
        async move { syncer.sync(&disk, &disk.root()).await }
    });
    assert!(second.as_mut().poll(&mut context).is_pending());
    drop(first);
    assert_eq!(drive(&disk, second), Ok(()));
}

#[test]
fn later_callers_do_not_hold_up_the_first() {
    let world = SimWorld::new(1);
    world.keep_trace(true);
    let disk = world.open();
    let syncer = DirectorySyncer::default();
    let caller = async |count: usize| {
        for _ in 0..count {
            syncer.sync(&disk, &disk.root()).await.expect("a sync");
        }
        syncs(&world)
    };
    assert_eq!(drive(&disk, join_all([caller(1), caller(10)])), [1, 11]);
}

#[test]
fn the_callers_of_a_dropped_leader_share_the_next_syncs() {
    let world = SimWorld::new(1);
    world.keep_trace(true);
    let disk = world.open();
    let syncer = DirectorySyncer::default();
    let root = disk.root();
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let mut callers = Vec::from_iter((0..10).map(|_| Box::pin(syncer.sync(&disk, &root))));
    // The second leader has taken over all other callers.
    for _ in 0..2 {
        assert!(callers.iter_mut().all(|caller| caller.as_mut().poll(&mut context).is_pending()));
        drop(callers.remove(0));
    }
    assert_eq!(drive(&disk, join_all(callers)), vec![Ok(()); 8]);
    assert_eq!(syncs(&world), 4);
}
