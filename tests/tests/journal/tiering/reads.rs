//! Reads that span remote and local segments, and what is uploaded to the bucket.

use super::*;
use strandline::{ReadError, Time};
use strandline_sweeper::decide::Mode;

#[test]
fn reads_and_time_lookups_do_not_change() {
    let mut store = Tiered::filled(1, 0);
    (0..70).for_each(|_| store.sim.append(0, 9_000).expect("an append"));
    let observe = |store: &mut Tiered| {
        let log = store.sim.logs[0].clone();
        let batches = store.sim.read(0, Offset(0), 20_000).expect("a read");
        let stored = Vec::from_iter(
            batches.iter().map(|batch| (batch.first(), batch.store_time_ms(), batch.payload().to_vec())),
        );
        let times = (0..74).map(Time::Client).chain(stored.iter().map(|(_, time_ms, _)| Time::Store(*time_ms)));
        let found = Vec::from_iter(times.map(|time| store.sim.wait(log.offset_at(time)).expect("a lookup")));
        let followed = store.sim.wait(log.follower(Offset(5)).next(1)).expect("a batch").next;
        (stored, found, followed)
    };
    let local = observe(&mut store);
    store.run_until_idle();
    assert_eq!((store.locations(), store.sim.world.read_file(SEGMENT)), (vec![Location::Remote; 2], None));
    assert!(observe(&mut store) == local && store.bucket.requests("GET segments") > 0);
    assert!(observe(&mut store.reopen(store.sim.power_cut(), store.bucket.fork())) == local);
}

#[test]
fn remote_reads_fail_retryably_in_an_outage_and_can_be_cancelled() {
    let mut store = Tiered::filled(1, 2);
    store.run_until_idle();
    store.bucket.fail(("GET", Failure::Hangs));
    for _ in 0..20 {
        let _cancelled = store.sim.logs[0].read(Offset(0), 1);
        store.sim.turn();
    }
    store.bucket.fail(("GET", Failure::Refused));
    let error = store.sim.read(0, Offset(0), 1).expect_err("an outage");
    assert!(error.is_retryable() && error.to_string().contains("sim://bucket"), "{error}");
    store.bucket.fail(None);
    store.check();
}

#[test]
fn a_corrupt_object_is_reported_and_a_repaired_one_is_read() {
    let mut store = Tiered::filled(1, 1);
    store.run_until_idle();
    let (key, good) = (store.bucket.keys("segments/").remove(0), store.bucket.lock().objects.clone());
    let mut bytes = good[&key].0.to_vec();
    bytes[4096 + 500] ^= 1;
    store.bucket.lock().objects.insert(key, (bytes.into(), 9));
    assert!(matches!(store.sim.read(0, Offset(0), 1), Err(ReadError::Corrupt { .. })));
    store.bucket.lock().objects = good;
    store.check();
}

#[test]
fn a_corrupt_segment_is_not_uploaded_and_a_vanished_object_is_uploaded_again() {
    let mut store = Tiered::filled(2, 1);
    store.sim.world.corrupt(SEGMENT, 4096 + 500, 1);
    store.defaults.tiering.local_max_bytes = None;
    assert!(store.pass().error.is_some());
    assert_eq!(store.locations(), [Location::Uploading, Location::Both]);
    store.bucket.lock().objects.retain(|key, _| !key.starts_with("segments/"));
    store.defaults.tiering.local_max_bytes = Some(0);
    assert_eq!((store.pass().evicted, store.pass().evicted), (0, 1));
    assert_eq!(store.read_back(1), 0..4);
}

#[test]
fn a_recycled_files_old_records_stay_out_of_the_bucket() {
    let mut store = Tiered::filled(2, 0);
    (0..90).for_each(|_| store.sim.append(1, 9_000).expect("an append"));
    let old = Vec::from_iter(store.sim.histories[1].sent[1..].iter().map(|serial| [*serial as u8 | 1; 1_000]));
    store.sim.delete(1);
    store.sim.advance_secs(1);
    store.fill(0, 3);
    let has_old = |bytes: &[u8]| bytes.chunks(1_000).any(|chunk| old.iter().any(|old| chunk == old));
    assert!(
        paths(&store.sim.world, "t0-").iter().any(|path| has_old(&store.sim.world.read_file(path).expect("a file")))
    );
    store.run_until_idle();
    assert!(!store.bucket.lock().objects.values().any(|(bytes, _)| has_old(bytes)));
}

#[test]
fn only_leftovers_with_our_names_are_deleted_and_only_in_capped_batches() {
    let mut store = Tiered::filled(1, 6);
    store.limits.segments_per_pass = 4;
    let report = store.pass();
    assert_eq!((report.uploaded, report.has_more), (4, true));
    store.run_until_idle();
    let ours = store.bucket.keys("segments/").remove(0);
    let leftover = format!("segments/{}{}", "0".repeat(32), &ours[41..]);
    let short = leftover.strip_suffix("000").expect("the first part").to_owned();
    let foreign = ["notes", "segments/notes", "catalog/notes", &short, &format!("{leftover}.bak")].map(str::to_owned);
    store.bucket.lock().objects.extend(foreign.iter().chain([&leftover]).map(|key| (key.clone(), ([1].into(), 1))));
    (store.limits.leftover_interval, store.limits.leftovers.hold_ms) = (Duration::ZERO, 0);
    store.run_until_idle();
    assert_eq!((store.sweep.status().leftovers, store.bucket.keys(&leftover).len()), (1, 2), "it only reports");
    store.limits.leftovers.review.mode = Mode::Delete;
    store.run_until_idle();
    assert_eq!(store.bucket.keys(&leftover), foreign[4..]);
    store.sim.delete(0);
    assert_eq!([store.pass().deleted, store.pass().deleted], [4, 2]);
    assert!(foreign.iter().all(|key| store.bucket.lock().objects.contains_key(key)));
}

#[test]
fn the_catalog_has_a_topics_key_until_the_topic_is_deleted() {
    let options = large_journal(config()).encryption(Arc::new(strandline::encryption::MasterKey::new([1; 32])));
    let mut store = Tiered::open(world(), options, SimBucket::new(1, Default::default()), vec![History::default()]);
    store.fill(0, 2);
    store.run_until_idle();
    assert_eq!(store.restore(&store.bucket, RestoreMode::ReadOnly).read_back(0), 0..6);
    let wrapped = store.state().keys.remove(0).wrapped.sealed;
    let holders = |bucket: &SimBucket| {
        bucket
            .lock()
            .objects
            .values()
            .filter(|(bytes, _)| bytes.windows(wrapped.len()).any(|window| window == wrapped))
            .count()
    };
    assert_eq!(holders(&store.bucket), 1);
    let (log, first) = (store.sim.logs[0].clone(), store.sim.machine.running().queues[0].clone());
    store.sim.wait(log.delete_with_keys(&first)).expect("a deletion");
    store.run_until_idle();
    assert_eq!(holders(&store.bucket), 0);
}

#[test]
fn a_read_only_restore_writes_nothing_and_a_take_over_continues_the_log() {
    let mut store = Tiered::filled(1, 2);
    store.run_until_idle();
    let (downloads, objects) = (store.bucket.requests("GET segments"), store.bucket.lock().objects.clone());
    let mut reader = store.restore(&store.bucket, RestoreMode::ReadOnly);
    assert_eq!(store.bucket.requests("GET segments"), downloads);
    assert!(reader.read_back(0) == (0..6) && reader.sim.append(0, 10).is_err());
    reader.sim.delete(0);
    reader.run_until_idle();
    assert!(store.bucket.lock().objects == objects);
    store.sim.histories[0].sent.truncate(6);
    let mut new_owner = store.restore(&store.bucket, RestoreMode::TakeOver);
    new_owner.fill(0, 1);
    new_owner.run_until_idle();
    assert_eq!(new_owner.restore(&new_owner.bucket, RestoreMode::ReadOnly).read_back(0), 0..9);
}
