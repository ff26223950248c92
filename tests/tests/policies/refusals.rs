//! A rejected policy change gives its reason, changes nothing, and is audited.

use super::fixture::{PolicyFixture, age, bind, define, delete, small, topic, unbind};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use strandline::id::SegmentId;
use strandline::pending::Answer;
use strandline::policy::{FieldError, FieldValue, PolicyName, PolicyNameError};
use strandline::{BindingsUnavailable, Config, Fields, Host, HostBindings, PolicyError, Refusal, SharedHost};
use strandline_disk::sim::{FaultTrigger, Loss, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};

fn name(text: &str) -> PolicyName {
    PolicyName::new(text).expect("a name")
}

#[test]
fn rejected_changes_give_a_reason_change_nothing_and_are_audited() {
    let mut fixture = PolicyFixture::new(1);
    fixture.log("t", 0).expect("a log");
    let empty = fixture.refused(define("", age(1)));
    assert_eq!(empty, PolicyError::Name(PolicyNameError::Empty));
    let unit = Fields::new().with("retention.max_bytes", FieldValue::Text("10GB".to_owned()));
    let unit = fixture.refused(define("short", unit));
    assert!(matches!(unit, PolicyError::Field(FieldError::NotANumber { .. })), "{unit}");
    assert_eq!(fixture.refused(bind("t", "short")), PolicyError::NoSuchPolicy { name: name("short") });
    assert_eq!(fixture.refused(delete("short", true)), PolicyError::NoSuchPolicy { name: name("short") });
    fixture.apply_ok(define("short", age(1)));
    assert_eq!(fixture.refused(bind("nowhere", "short")), PolicyError::NoSuchTopic { topic: topic("nowhere") });
    fixture.apply_ok(bind("t", "short"));
    let used = fixture.refused(delete("short", false));
    assert_eq!(used, PolicyError::InUse { name: name("short"), topics: vec![topic("t")] });
    assert!(used.to_string().starts_with("policy_in_use: t "), "{used}");
    fixture.apply_ok(delete("short", true));
    assert!(fixture.read().get(&topic("t")).undefined, "the binding remains, so no data expires");
    fixture.apply_ok(unbind("t"));
    let fixture = fixture.reopen_after(|world| world.power_failure(Loss::DropAll));
    let entry = |event: &str, outcome: &str, code: Option<&str>| {
        (event.to_owned(), outcome.to_owned(), code.map(str::to_owned))
    };
    let expected = [
        entry("policy_defined", "refused", Some("bad_policy_name")),
        entry("policy_defined", "refused", Some("bad_policy_field")),
        entry("topic_policy_bound", "refused", Some("no_such_policy")),
        entry("policy_deleted", "refused", Some("no_such_policy")),
        entry("policy_defined", "done", None),
        entry("topic_policy_bound", "refused", Some("no_such_topic")),
        entry("topic_policy_bound", "done", None),
        entry("policy_deleted", "refused", Some("policy_in_use")),
        entry("policy_deleted", "done", None),
        entry("topic_policy_unbound", "done", None),
    ];
    assert_eq!(fixture.audit_lines(), expected);
}

#[test]
fn deleting_a_topic_removes_its_binding() {
    let mut fixture = PolicyFixture::new(3);
    let logs = [fixture.log("t", 0).expect("a log"), fixture.log("t", 1).expect("a log")];
    fixture.apply_ok(define("short", age(1)));
    fixture.apply_ok(bind("t", "short"));
    fixture.delete_log(logs[0]).expect("deleted");
    assert!(fixture.read().bindings.contains_key(&topic("t")), "it still has a partition");
    fixture.delete_log(logs[1]).expect("deleted");
    assert!(fixture.read().bindings.is_empty(), "as soon as that is acknowledged");
    fixture.apply_ok(delete("short", false));
    let mut fixture = fixture.reopen_after(|world| world.power_failure(Loss::DropAll));
    fixture.log("t", 0).expect("a log");
    assert!(fixture.read().bindings.is_empty());
}

#[test]
fn policies_beyond_the_limit_or_the_manifests_capacity_are_rejected() {
    let mut fixture =
        PolicyFixture::open(SimWorld::new(4), Config { manifest_bytes: 1 << 20, ..small() }).expect("an open store");
    let mut responses: Vec<_> = Vec::new();
    for n in 0..=strandline::policy::POLICIES_MAX {
        responses.push(fixture.apply(define(&format!("p{n}"), age(1))).map(drop));
    }
    let last = responses.pop().expect("one past the limit");
    assert!(responses.iter().all(Result::is_ok));
    assert_eq!(last, Err(PolicyError::TooManyPolicies { limit: strandline::policy::POLICIES_MAX }));
    fixture.apply_ok(define("p0", age(2)));

    let mut fixture = PolicyFixture::new(5);
    fixture.fail(
        FaultTrigger::KindOnPath(OperationKind::Allocate, "manifest/".to_owned()),
        Errno::NOSPC,
        Times::Forever,
    ); // No growth.
    let large = |n: usize| define(&format!("{n:0200}"), age(1).with("spread_by", FieldValue::Text("x".repeat(255))));
    let full = (0..1_000).find_map(|n| fixture.apply(large(n)).err()).expect("64 KiB hold fewer");
    assert!(matches!(full, PolicyError::Manifest(strandline::manifest::ManifestError::Full { .. })), "{full}");
    fixture.apply_ok(delete(&format!("{:0200}", 0), false));
    fixture.apply_ok(large(0));
    let held = fixture.read();
    assert_eq!(fixture.reopen_after(|world| world.power_failure(Loss::DropAll)).read(), held, "a full manifest opens");
}

#[test]
fn a_manifest_that_cannot_be_written_changes_no_policy() {
    let mut fixture = PolicyFixture::new(6);
    fixture.fail(FaultTrigger::KindOnPath(OperationKind::Write, "manifest".to_owned()), Errno::IO, Times::Once);
    let first = fixture.refused(define("short", age(1)));
    assert!(matches!(first, PolicyError::Manifest(_)), "{first}");
    let failed = fixture.refused(define("short", age(1)));
    assert!(matches!(failed, PolicyError::Manifest(_)), "{failed}");
    assert_eq!(fixture.audit_lines().iter().map(|line| line.1.as_str()).collect::<Vec<_>>(), ["unknown", "refused"]);
}

/// A host that keeps the bindings itself and is sometimes unavailable.
#[derive(Default)]
struct BindingsHost {
    bindings: Mutex<BTreeMap<strandline::Topic, PolicyName>>,
    is_unavailable: AtomicBool,
}

impl Host for BindingsHost {
    fn register(&self, _: &SegmentId, reply: Answer<Result<(), Refusal>>) {
        reply.give(Ok(()));
    }

    fn bindings(&self, reply: Answer<HostBindings>) {
        if self.is_unavailable.load(Ordering::Relaxed) {
            return reply.give(Err(BindingsUnavailable { reason: "a split is moving topics".to_owned() }));
        }
        let bindings = self.bindings.lock().expect("no panic").clone();
        // Respond from another thread, as a real host does.
        std::thread::spawn(move || reply.give(Ok(Some(bindings)))).join().expect("answered");
    }
}

#[test]
fn host_bindings_are_read_only_and_block_policy_deletion_while_unavailable() {
    let bindings_host = Arc::new(BindingsHost::default());
    let config = Config { host: Some(SharedHost(bindings_host.clone())), ..small() };
    let mut fixture = PolicyFixture::open(SimWorld::new(7), config).expect("an open store");
    fixture.log("t", 0).expect("a log");
    fixture.apply_ok(define("short", age(1)));
    for change in [bind("t", "short"), unbind("t")] {
        assert_eq!(fixture.refused(change), PolicyError::HostKeepsBindings { topic: topic("t") });
    }
    bindings_host.bindings.lock().expect("no panic").insert(topic("t"), name("short"));
    let used = fixture.refused(delete("short", false));
    assert_eq!(used, PolicyError::InUse { name: name("short"), topics: vec![topic("t")] });
    bindings_host.is_unavailable.store(true, Ordering::Relaxed);
    let unavailable = fixture.refused(delete("short", false));
    assert!(matches!(unavailable, PolicyError::BindingsUnavailable(BindingsUnavailable { .. })), "{unavailable}");
    assert!(unavailable.to_string().contains("try again"), "{unavailable}");
    fixture.apply_ok(delete("short", true));
}
