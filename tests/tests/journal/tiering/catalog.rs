//! The bucket's catalog lists every segment that was reported as uploaded, and the topic keys.

use super::*;

const KEYS: &str = "strandline.keys/";

#[test]
fn an_entry_stays_until_its_replacement_is_uploaded() {
    for is_enabled in [true, false] {
        let mut store = Tiered::filled_with(large_journal(config()).erase_within(Duration::from_secs(4)), 2, 3);
        store.run_until_idle();
        let old = store.bucket.keys("segments/");
        store.bucket.fail(("PUT segments", Failure::Refused));
        store.trim(0, 1);
        store.sim.wait(store.sim.logs[1].truncate_to(Offset(7))).expect("a truncation");
        (0..4).for_each(|_| store.sim.advance_secs(1));
        for _ in 0..2 {
            assert!(store.pass().error.is_some());
            assert_eq!([store.restorable(0), store.restorable(1)], [1..9, 0..9]);
            store = store.reopen(store.sim.killed(), store.bucket.clone());
        }
        store.bucket.fail(None);
        store.defaults.tiering.is_enabled = is_enabled;
        store.run_until_idle();
        assert_eq!([store.restorable(0), store.restorable(1)], [1..9, 0..7]);
        assert_eq!(store.bucket.keys("segments/").iter().filter(|key| old.contains(key)).count(), 4);
    }
}

#[test]
fn a_segment_is_backlog_until_it_is_published_and_is_uploaded_once() {
    let mut store = Tiered::filled(1, 0);
    store.run_until_idle();
    store.fill(0, 1);
    store.bucket.fail(("PUT owner", Failure::Refused));
    store.pass();
    assert!(store.sweep.status().total.backlog_bytes > 0 && store.locations() == [Location::Uploading]);
    store.bucket.fail(None);
    store.run_until_idle();
    assert_eq!((store.restorable(0), store.bucket.requests("PUT segments")), (0..4, 1));
}

#[test]
fn a_damaged_page_is_reported_and_uploaded_again() {
    let mut store = Tiered::filled(1, 2);
    store.run_until_idle();
    store.bucket.lock().objects.retain(|key, _| !key.starts_with("catalog/"));
    for _ in 0..2 {
        assert!(store.pass().error.is_some_and(|error| error.to_string().contains("catalog/")));
        assert_eq!(store.restorable(0), 0..6);
        store.corrupt_object(&store.bucket.keys("catalog/")[0], 40);
        store = store.reopen(store.sim.killed(), store.bucket.clone());
    }
}

#[test]
fn a_lost_key_comes_back_from_the_catalog_and_can_still_be_destroyed() {
    for segments in [0, 2] {
        let mut store = Tiered::filled_with(encrypted(large_journal(config())), 1, segments);
        store.run_until_idle();
        store.sim.machine.snapshot("monday", &[0]).expect("responses").expect("a snapshot");
        let mut store = store.reopen(without(store.sim.killed(), KEYS), store.bucket.clone());
        store.sim.read(0, Offset(0), 1).expect_err("no key");
        store.run_until_idle();
        store.reopen(store.sim.power_cut(), store.bucket.fork()).check();
        assert_eq!(store.restorable(0), 0..3 * segments + 1);
        store.recreate(0);
        store.fill(0, 1);
        let mut store = store.reopen(store.sim.killed(), store.bucket.clone());
        store.run_until_idle();
        assert_eq!(paths(&store.sim.world, "").iter().filter(|path| path.contains(KEYS)).count(), 1);
    }
}

#[test]
fn a_server_that_ignores_conditions_gets_no_segment() {
    let mut store = Tiered::filled(1, 1);
    store.bucket.lock().ignores_conditions = true;
    assert!((0..2).all(|_| store.pass().error.is_some_and(|error| error.to_string().contains("ignores If-Match"))));
    assert_eq!(store.locations(), [Location::Local]);
}

#[test]
fn compaction_is_refused_for_more_evicted_data_than_the_disk_can_take() {
    use strandline::simulation::{Class, Command, PolicyRequest};
    let mut store = Tiered::filled(1, 8);
    store.run_until_idle();
    let mut compact = |free: u64| {
        store.sim.world.set_capacity(1 << 30);
        store.sim.world.set_capacity((1 << 30) - store.sim.world.free_bytes() + free);
        let fields = strandline::Policy::default().with_cleanup(strandline::Cleanup::Compact).into();
        let change = strandline::PolicyChange::SetGlobal { fields };
        let queue = store.sim.machine.running().queues[0].clone();
        let admitted = queue.admit(Class::Control).unwrap_or_else(|_| panic!("an idle store"));
        let (reply, changed) = strandline::pending::pair();
        queue.push(Command::Policy(PolicyRequest { change, actor: "test".into(), reply, admitted }));
        store.sim.wait(changed)
    };
    assert!(compact(64 << 10).is_err_and(|error| error.to_string().contains("would download")));
    compact(4 << 20).expect("it fits");
}

#[test]
fn a_full_bucket_keeps_the_published_objects_of_live_records() {
    let mut store = Tiered::filled(1, 1);
    store.run_until_idle();
    store.sim.wait(store.sim.logs[0].truncate_to(Offset(2))).expect("a truncation");
    store.bucket.fail(("PUT owner", Failure::Rejected(strandline::remote::RemoteErrorKind::Full)));
    assert!((0..3).all(|_| store.pass().error.is_some()));
    assert_eq!((store.restorable(0), store.bucket.keys("catalog/").len()), (0..3, 1));
}
