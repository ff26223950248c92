//! Crashes at every step, and a full disk.

use super::*;

/// Crashes at each turn of a pass that changed the disk or the bucket.
fn crash_during_pass(store: &mut Tiered) {
    let (bucket, mut crash_points, mut last) = (store.bucket.clone(), Vec::new(), None);
    let report = store.watch_pass(|sim| {
        let now = Some((sim.world.changes(), sim.world.loose_changes(), bucket.lock().objects.clone()));
        if last != now {
            crash_points.push((sim.world.snapshot(), bucket.fork()));
            last = now;
        }
        true
    });
    assert!(
        report.is_some_and(|report| report.error.is_none()) && crash_points.len() >= 5,
        "{} crash points",
        crash_points.len()
    );
    for (seed, (world, bucket)) in (0..).zip(crash_points) {
        if !bucket.keys("owner").is_empty() {
            let mut restored = store.restore(&bucket.fork(), RestoreMode::ReadOnly);
            (0..restored.sim.logs.len()).for_each(|log| {
                let start = restored.sim.logs[log].earliest();
                restored.sim.read(log, start, 64 << 10).expect("the catalog lists only what is there");
            });
        }
        for (_, world) in crashes(&world, seed) {
            let mut crashed = store.reopen(world, bucket.fork());
            crashed.check();
            crashed.run_until_idle();
            assert!(crashed.locations().iter().all(|location| *location == Location::Remote));
            crashed.assert_exact_objects();
            crashed.check();
        }
    }
}

#[test]
fn a_crash_at_any_step_of_upload_and_eviction_loses_nothing() {
    crash_during_pass(&mut Tiered::filled(2, 2));
}

#[test]
fn a_crash_at_any_step_of_deletion_leaves_no_object_behind() {
    let mut store = Tiered::filled(3, 3);
    store.run_until_idle();
    store.trim(0, 7);
    store.sim.truncate(1, 4);
    store.sim.delete(2);
    store.sim.recreate(2);
    crash_during_pass(&mut store);
    assert_eq!([0, 1, 2].map(|log| store.read_back(log)), [7..10, 0..4, 0..0]);
}

#[test]
fn a_crash_while_truncating_into_a_remote_segment_keeps_the_rest() {
    let mut store = Tiered::filled(1, 3);
    store.run_until_idle();
    (store.sim.crash_points, store.sim.histories[0].acknowledged) = (Some(Vec::new()), 4);
    store.sim.truncate(0, 4);
    store.sim.commit(&[0], 2);
    store.sim.check_crash_points().expect("the first four records");
}

#[test]
fn a_full_disk_evicts_what_is_uploaded_and_appends_resume() {
    let config = strandline::Config { free_soft_bytes: Some(1 << 20), free_hard_bytes: Some(512 << 10), ..config() };
    let mut store =
        Tiered::open(world(), large_journal(config), SimBucket::new(1, Default::default()), vec![History::default()]);
    store.defaults.tiering.local_max_bytes = None;
    store.fill(0, 1);
    let used: usize = paths(&store.sim.world, "")
        .iter()
        .filter_map(|path| store.sim.world.read_file(path))
        .map(|bytes| bytes.len())
        .sum();
    store.sim.world.set_capacity(used as u64 + (3 << 20));
    let is_full = (0..2_000).any(|_| store.sim.logs[0].batch().is_empty() && store.sim.append(0, 8_000).is_err());
    assert!(is_full);
    store.run_until_idle();
    (0..5).for_each(|_| store.sim.advance_secs(2));
    store.sim.append(0, 8_000).expect("there is space again");
    assert!(store.locations().contains(&Location::Remote));
    store.check();
}
