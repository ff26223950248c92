//! A compacted topic rejects records without a key as soon as the policy change is acknowledged.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use strandline::batch::BatchLimits;
use strandline::id::SegmentId;
use strandline::pending::Answer;
use strandline::policy::PolicyName;
use strandline::{
    AppendError, Batch, Cleanup, Config, ForeignBatch, Host, HostBindings, Log, Policy, Record, Refusal, SharedHost,
    Topic,
};
use strandline_tests::real::{log_of, open, small, temp_dir, topic};

fn batch(log: &Log, keys: &[Option<&[u8]>]) -> Batch {
    let mut builder = log.batch();
    for key in keys {
        builder.push(&Record { key: *key, value: Some(b"v"), ..Record::default() }).expect("fits");
    }
    builder.build().expect("a record")
}

fn append(log: &Log, keys: &[Option<&[u8]>]) -> Result<(), AppendError> {
    log.append(batch(log, keys)).expect("queued").wait().map(drop)
}

fn with_cleanup(cleanup: Cleanup) -> Policy {
    Policy { cleanup: Some(cleanup), ..Policy::default() }
}

const KEYED: &[Option<&[u8]>] = &[Some(b"k"), Some(b"")];
const MIXED: &[Option<&[u8]>] = &[Some(b"k"), None];

#[test]
fn a_compacted_topic_rejects_records_without_a_key_and_explains_why() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let (log, other) = (log_of(&store, "clicks"), log_of(&store, "other"));
    let policies = store.policies();
    append(&log, MIXED).expect("it is not compacted");
    for cleanup in [Cleanup::Compact, Cleanup::CompactDelete] {
        policies.define("keyed", with_cleanup(cleanup), "ops").expect("defined");
        policies.bind(&topic("clicks"), "keyed", "ops").expect("bound");
        let refused = append(&log, MIXED).expect_err("one record has no key");
        assert_eq!(refused, AppendError::Keyless { log: log.id().clone(), cleanup });
        assert!(refused.to_string().contains("give every record a key"), "{refused}");
        assert_eq!(append(&log, MIXED), Err(refused), "a repeat is rejected too");
        append(&log, KEYED).expect("an empty key counts as a key");
        append(&other, MIXED).expect("another topic");
    }
    let foreign = ForeignBatch { payload: vec![0], records: 1, has_keyless: true, ..ForeignBatch::default() };
    let foreign = Batch::foreign(foreign, BatchLimits { records_max: 1, bytes_max: 1 }).expect("a batch");
    let refused = log.append(foreign).expect("queued").wait();
    assert!(matches!(refused, Err(AppendError::Keyless { .. })), "its host says that it has some: {refused:?}");
    let end = log.latest();
    log.follow(end, batch(&log, MIXED)).expect("queued").wait().expect("the leader accepted it");
    policies.delete("keyed", true, "ops").expect("forced");
    append(&log, MIXED).expect("a topic whose policy is undefined is not compacted");
    policies.unbind(&topic("clicks"), "ops").expect("unbound");
    policies.set_global(with_cleanup(Cleanup::Compact), "ops").expect("set");
    assert!(
        append(&log, MIXED).is_err() && append(&other, MIXED).is_err(),
        "every topic without a policy is compacted"
    );
}

/// A host that keeps the bindings itself.
#[derive(Default)]
struct BindingsHost(Mutex<Option<BTreeMap<Topic, PolicyName>>>);

impl Host for BindingsHost {
    fn register(&self, _: &SegmentId, reply: Answer<Result<(), Refusal>>) {
        reply.give(Ok(()));
    }

    fn bindings(&self, reply: Answer<HostBindings>) {
        reply.give(Ok(self.0.lock().expect("no panic").clone()));
    }
}

/// Appends never query the host for bindings. Each sweeper pass does, which is enough since only passes compact.
#[test]
fn key_checks_use_the_hosts_last_reported_bindings_and_start_with_the_first() {
    let dir = temp_dir();
    let bindings_host = Arc::new(BindingsHost::default());
    *bindings_host.0.lock().expect("no panic") = Some(BTreeMap::new());
    let store = open(Config { host: Some(SharedHost(bindings_host.clone())), ..small(dir.path()) });
    let (log, policies) = (log_of(&store, "clicks"), store.policies());
    policies.define("plain", with_cleanup(Cleanup::Delete), "ops").expect("defined");
    policies.set_global(with_cleanup(Cleanup::Compact), "ops").expect("set");
    append(&log, MIXED).expect("the host may have bound it to another policy");
    policies.list().expect("the host responds");
    assert!(append(&log, MIXED).is_err(), "the host did not bind it");
    let plain = PolicyName::new("plain").expect("a name");
    *bindings_host.0.lock().expect("no panic") = Some(BTreeMap::from([(topic("clicks"), plain)]));
    policies.list().expect("the host responds");
    append(&log, MIXED).expect("the host has now bound it");
    *bindings_host.0.lock().expect("no panic") = None;
    policies.list().expect("the host responds");
    assert!(append(&log, MIXED).is_err(), "it leaves the bindings to the store, where the topic has none");
    policies.set_global(with_cleanup(Cleanup::Delete), "ops").expect("set");
    append(&log, MIXED).expect("as soon as that is acknowledged");
}
