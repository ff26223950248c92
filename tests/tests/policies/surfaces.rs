//! The public policy API, on real files.

use std::sync::Arc;
use strandline::config::Sabotage;
use strandline::policy::FieldError;
use strandline::{Bound, Config, Fields, Offset, Policy, PolicyChange, PolicyError, SharedFieldRule};
use strandline_tests::real::{append, log_of, open, small, temp_dir, topic};

fn fields(json: &str) -> Fields {
    serde_json::from_str(json).expect("a map")
}

/// A pass reads the policies once. A limit that is lowered during a pass applies from the very next one.
#[test]
fn rt_12_a_lowered_retention_is_what_the_next_pass_reads() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    append(&log_of(&store, "clicks"), b"one");
    let policies = store.policies();
    policies.define("short", fields(r#"{"retention.max_age_ms": 3600000}"#), "ops").expect("defined");
    policies.bind(&topic("clicks"), "short", "ops").expect("bound");
    let pass = policies.list().expect("the policies");
    let changed = policies.define("short", fields(r#"{"retention.max_age_ms": 60000}"#), "ops").expect("lowered");
    assert_eq!(changed.unaudited, None);
    assert_eq!(pass.get(&topic("clicks")).fields.max_age_ms, Bound::Is(3_600_000), "one reading for a whole pass");
    let next = policies.list().expect("the new policies");
    assert_eq!(next.get(&topic("clicks")).fields.max_age_ms, Bound::Is(60_000), "no write per topic");
}

/// A topic's retention comes from its one policy, with the global values as the fallback. The API returns both.
#[test]
fn rt_14_a_topic_has_one_policy_and_falls_back_to_the_global_values() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    log_of(&store, "clicks");
    let (policies, clicks) = (store.policies(), topic("clicks"));
    let global = fields(r#"{"retention.max_age_ms": 1, "retention.max_bytes": 2, "spread_by": "rack"}"#);
    policies.set_global(global, "ops").expect("set");
    let alone = policies.get(&clicks).expect("read");
    assert_eq!((alone.policy, alone.undefined, alone.fields), (None, false, Policy::default()));
    policies.define("a", fields(r#"{"retention.max_age_ms": null}"#), "ops").expect("defined");
    policies.define("b", fields(r#"{"retention.max_bytes": 0}"#), "ops").expect("defined");
    policies.bind(&clicks, "a", "ops").expect("bound");
    policies.bind(&clicks, "b", "ops").expect("bound instead");
    store.close().expect("a clean close");
    let store = open(small(dir.path()));
    let resolved = store.policies().get(&clicks).expect("read");
    assert_eq!(resolved.policy.as_ref().map(|name| name.as_str()), Some("b"), "the last one, and no mixture");
    let bounds = |policy: &Policy| (policy.max_age_ms, policy.max_bytes, policy.segment_max_age_ms);
    assert_eq!(bounds(&resolved.fields), (Bound::Inherit, Bound::Is(0), Bound::Inherit));
    assert_eq!(bounds(&resolved.global), (Bound::Is(1), Bound::Is(2), Bound::Inherit));
    assert_eq!(resolved.global.host["spread_by"].as_deref(), Some("rack"));
}

#[test]
fn a_host_validates_the_values_of_its_fields() {
    let dir = temp_dir();
    let rule = |field: &str, value: &str| match (field, value) {
        ("spread_by", "rack") => Ok(()),
        _ => Err("give rack".to_owned()),
    };
    let store = open(Config { field_rule: Some(SharedFieldRule(Arc::new(rule))), ..small(dir.path()) });
    let policies = store.policies();
    let (right, wrong) = (fields(r#"{"spread_by": "rack"}"#), fields(r#"{"spread_by": "moon"}"#));
    policies.check(&right).expect("valid");
    assert!(policies.list().expect("read").definitions.is_empty(), "a check changes nothing");
    policies.define("a", right, "ops").expect("defined");
    for refused in [policies.check(&wrong).map(drop), policies.define("b", wrong.clone(), "ops").map(drop)] {
        let refused = refused.expect_err("an invalid value");
        assert!(matches!(&refused, PolicyError::Field(FieldError::Host { value, .. }) if value == "moon"), "{refused}");
    }
}

#[test]
fn every_policy_operation_works_with_several_shards() {
    let dir = temp_dir();
    let store = open(Config { shards: 2, ..small(dir.path()) });
    let names = ["a", "b", "c", "d"].map(topic);
    names.iter().for_each(|topic| drop(store.create_topic(topic, 3).expect("a topic")));
    let policies = store.policies();
    policies.define("short", &Policy { max_bytes: Bound::Is(9), ..Policy::default() }, "ops").expect("defined");
    names.iter().for_each(|topic| drop(policies.bind(topic, "short", "ops").expect("bound")));
    let used = policies.delete("short", false, "ops").expect_err("it is bound");
    assert!(matches!(&used, PolicyError::InUse { topics, .. } if topics[..] == names), "{used}");
    store.delete_topic(&names[0]).expect("deleted");
    policies.unbind(&names[1], "ops").expect("unbound");
    assert_eq!(policies.list().expect("read").bindings.keys().cloned().collect::<Vec<_>>(), names[2..]);
    policies.delete("short", true, "ops").expect("forced");
    assert!(policies.get(&names[2]).expect("read").undefined);
    let strays = {
        store.close().expect("a clean close");
        open(small(dir.path())).report().strays.clone()
    };
    assert_eq!(strays, [""; 0], "the audit log is no stray");
}

#[test]
fn an_overloaded_or_closed_store_rejects_changes() {
    let busy = temp_dir();
    let store = open(Config { outstanding_max: 1, ..small(busy.path()) });
    let change = || PolicyChange::Define { name: "short".to_owned(), fields: Fields::new() };
    let pending: Vec<_> = (0..50).map(|_| store.policies().change(change(), "ops")).collect();
    let responses: Vec<_> = pending.into_iter().map(strandline::Pending::wait).collect();
    let refused = responses.iter().filter(|response| matches!(response, Err(PolicyError::Overloaded { limit: 1, .. })));
    assert!(refused.count() > 0 && responses.iter().any(Result::is_ok), "{responses:?}");

    let other = temp_dir();
    let store = open(Config { sabotage: Some(Sabotage::PanicOnRead), ..small(other.path()) });
    let log = log_of(&store, "t");
    drop(log.read(Offset(0), 1).wait());
    let refused = (0..1_000).find_map(|_| match store.policies().change(change(), "ops").wait() {
        Err(PolicyError::ShardGone) => {
            std::thread::sleep(std::time::Duration::from_millis(10)); // The thread is still exiting.
            None
        }
        other => Some(other),
    });
    assert_eq!(refused, Some(Err(PolicyError::Closed)));
}
