//! Crashes at every step, random faults of the bucket, cancellation and a full disk.

use super::*;
use strandline_testkit::Random;

/// Crashes at each turn of a pass that changed the disk or the bucket.
fn crash_during_pass(store: &mut Tiered) {
    let (bucket, mut moments, mut last) = (store.bucket.clone(), Vec::new(), None);
    let report = store.watch_pass(|sim| {
        let now = Some((sim.world.changes(), sim.world.loose_changes(), bucket.lock().objects.clone()));
        if last != now {
            moments.push((sim.world.snapshot(), bucket.fork()));
            last = now;
        }
        true
    });
    assert!(report.is_some_and(|report| report.error.is_none()) && moments.len() >= 5, "{} moments", moments.len());
    for (seed, (world, bucket)) in (0..).zip(moments) {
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
            crashed.settle();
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
    store.settle();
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
    store.settle();
    (store.sim.moments, store.sim.histories[0].acknowledged) = (Some(Vec::new()), 4);
    store.sim.truncate(0, 4);
    store.sim.commit(&[0], 2);
    store.sim.check_moments().expect("the first four records");
}

#[test]
fn random_work_on_a_faulty_bucket_loses_nothing() {
    for seed in 0..std::env::var("STRANDLINE_TIER_SEEDS").map_or(12, |seeds| seeds.parse().expect("a number")) {
        eprintln!("seed {seed}");
        let (mut random, bucket) = (Random::new(seed), SimBucket::new(seed, Default::default()));
        let mut store = Tiered::open(world(), roomy(config()), bucket.clone(), vec![History::default(); 3]);
        for _ in 0..50 {
            let (log, mut turns) = (random.below(3), random.below(120));
            let (start, end) = (store.sim.logs[log].earliest().0, store.sim.logs[log].latest().0);
            let offset = start + random.below_u64(end - start + 1);
            match random.below(14) {
                0 => store.trim(log, offset),
                1 => store.sim.truncate(log, offset as usize),
                2 if random.one_in(2) => {
                    store.sim.delete(log);
                    store.sim.recreate(log);
                }
                3 => {
                    let [kill, _, power_failure] = crashes(&store.sim.world, seed).map(|(_, world)| world);
                    store = store.reopen(if random.one_in(2) { kill } else { power_failure }, bucket.clone());
                }
                4 => store.check(),
                5..9 => store.fill(log, 1),
                step => {
                    (bucket.lock().fails_one_in, store.defaults.tiering.local_max_bytes) =
                        (9, Some(random.below_u64(5_000)));
                    store.watch_pass(|_| step > 9 || turns.checked_sub(1).map(|left| turns = left).is_some());
                    bucket.lock().fails_one_in = 0;
                }
            }
        }
        // A write that arrives after its deletion is a leftover.
        (store.limits.leftover_interval, store.limits.leftovers.hold_ms) = (Duration::ZERO, 0);
        (store.limits.leftovers.review.mode, store.limits.leftovers.review.mass_confirmed) =
            (strandline_sweeper::decide::Mode::Delete, true);
        (0..3).for_each(|log| drop(store.sim.wait(store.sim.logs[log].seal())));
        for _ in 0..4 {
            store.settle();
            store.sim.pass(1);
        }
        store.check();
        store.assert_exact_objects();
        let mut restored = store.restore(&bucket, RestoreMode::TakeOver);
        for log in 0..3 {
            let offsets = store.read_back(log);
            assert!(offsets.is_empty() || restored.read_back(log) == offsets, "log {log}");
        }
    }
}

#[test]
fn a_full_disk_evicts_what_is_uploaded_and_appends_resume() {
    let config = strandline::Config { free_soft_bytes: Some(1 << 20), free_hard_bytes: Some(512 << 10), ..config() };
    let mut store =
        Tiered::open(world(), roomy(config), SimBucket::new(1, Default::default()), vec![History::default()]);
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
    store.settle();
    (0..5).for_each(|_| store.sim.pass(2));
    store.sim.append(0, 8_000).expect("there is space again");
    assert!(store.locations().contains(&Location::Remote));
    store.check();
}
