//! Checks that a queue's groups hold under release 0.1.6: after a rollback, and across a failover in either direction.

use super::{Outcome, WAIT};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// Makes a node lead alone, lets `busy` read everything, and returns how many records its passes keep.
macro_rules! kept {
    ($release:ident, $node:expr, $epoch:expr) => {{
        use $release::sweeper::clock::{SharedClock, read_of};
        let log = $node.log("jobs", 0)?;
        log.become_leader($epoch, &[])?;
        $node.commit("busy", &log, log.append("job")? + 1)?;
        $node.with(|store, _| {
            $release::sweeper::pass::Sweep::new(SharedClock::of(store)).pass(store, read_of(store), &Default::default())
        })??;
        log.offsets().count()
    }};
}

/// Runs `$work` while `$leader` leads `$replica`, and until that has everything.
macro_rules! replicating {
    ($leader:expr, $replica:expr, $epoch:expr, $work:expr) => {{
        $replica.log("jobs", 0)?.become_replica($epoch, 1)?;
        let log = $leader.log("jobs", 0)?;
        log.become_leader($epoch, &[2])?;
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| -> Outcome {
            let fetching = scope.spawn(|| -> Outcome {
                while !is_done.load(SeqCst) {
                    $replica.apply_fetch($leader.serve_fetch(&$replica.fetch_request(2, 1)?, 1 << 20, WAIT)?)?;
                }
                Ok(())
            });
            let result = $work.and_then(|()| log.append_replicated(log.batch(), 1_000 * WAIT));
            is_done.store(true, SeqCst);
            fetching.join().expect("no panic")?;
            Ok(result.map(drop)?)
        })?;
    }};
}

fn create_old(directory: &Path) -> Outcome<old::Strandline> {
    let node = old::Strandline::builder(directory).open()?;
    node.create_queue("jobs", 1, &Default::default(), &["busy"])?;
    Ok(node)
}

fn roll_back(directory: &Path) -> Outcome {
    for role in ["none", "leader", "replica"] {
        let directory = directory.join(role);
        let node = create_old(&directory)?;
        match role {
            "leader" => node.log("jobs", 0)?.become_leader(1, &[2])?,
            "replica" => node.log("jobs", 0)?.become_replica(1, 2)?,
            _ => {}
        }
        node.close()?;
        let node = new::Strandline::builder(&directory).open()?;
        node.create_queue("jobs", 1, &Default::default(), &["busy", "idle"])?;
        node.close()?;
        let node = old::Strandline::builder(&directory).open()?;
        assert_eq!(kept!(old, node, 2), 1, "{role}");
        node.unregister_consumer_group("idle", "jobs")?;
        assert_eq!(kept!(old, node, 3), 0, "{role}");
    }
    Ok(())
}

fn fail_over(directory: &Path) -> Outcome {
    let older = create_old(&directory.join("older"))?;
    let newer = new::Strandline::builder(directory.join("newer")).open()?;
    newer.create_queue("jobs", 1, &Default::default(), &["busy", "idle"])?;
    replicating!(newer, older, 1, new::Result::Ok(()));
    assert_eq!(kept!(old, older, 2), 1);
    // A replica follows a removal once its leader has listed the group.
    replicating!(older, newer, 3, old::Result::Ok(()));
    replicating!(older, newer, 3, older.unregister_consumer_group("idle", "jobs"));
    assert_eq!(kept!(new, newer, 4), 0);
    Ok(())
}

pub fn run(directory: &Path) -> Outcome {
    roll_back(directory)?;
    fail_over(directory)?;
    println!("a queue's groups hold under the earlier release: ok");
    Ok(())
}
