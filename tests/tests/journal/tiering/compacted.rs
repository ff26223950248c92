//! The bucket's copy of a compacted log is always a state that the log once had.

use super::*;
use strandline::format::manifest::{Edit, PolicyEdit};
use strandline::simulation::{Class, Command};
use strandline::{Cleanup, Offset, Policy};

fn compact_everything(store: &mut Tiered) {
    let policy = Policy::default().with_cleanup(Cleanup::Compact);
    let entries = vec![Edit::Policy(PolicyEdit::Global { policy })];
    let (queue, (reply, committed)) = (store.sim.machine.running().queues[0].clone(), strandline::pending::pair());
    queue.push(Command::Commit { entries, reply, admitted: queue.admit(Class::Control).expect("admitted") });
    store.sim.wait(committed).expect("a policy");
}

fn restored(store: &Tiered) -> Vec<i64> {
    let mut copy = store.restore(&store.bucket.fork(), RestoreMode::ReadOnly);
    serials(&copy.sim.read(0, Offset(0), 64 << 10).expect("a read"))
}

#[test]
fn a_compacted_log_is_copied_without_eviction_and_replaced_only_whole() {
    let mut store = Tiered::filled(1, 3);
    compact_everything(&mut store);
    store.run_until_idle();
    assert!(!store.locations().contains(&Location::Remote));
    let before = restored(&store);
    assert_eq!(before, store.sim.histories[0].sent[..9]);

    store.fill(0, 2);
    crate::replication::compact(&mut store.sim);
    let after = serials(&store.sim.read(0, Offset(0), 64 << 10).expect("a read"));
    assert!(after.len() < before.len());
    store.limits.segments_per_pass = 1;
    let seen = Vec::from_iter((0..8).map(|_| {
        assert!(store.pass().error.is_none());
        restored(&store)
    }));
    assert!(seen.iter().all(|copy| *copy == before || *copy == after), "{seen:?}");
    assert_eq!([&seen[0], &seen[7]], [&before, &after]);
    store.limits.segments_per_pass = 256;
    store.run_until_idle();
    store.assert_exact_objects();
}
