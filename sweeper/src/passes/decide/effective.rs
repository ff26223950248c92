//! Resolves a topic's effective policy.

use std::collections::BTreeMap;
use std::fmt;
use strandline::Topic;
use strandline::outlined;
use strandline::policy::{Bound, Cleanup, Policy, PolicyName, Ratio};

/// Policy definitions by name.
pub type Policies = BTreeMap<PolicyName, Policy>;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Store-wide defaults for the fields that a policy leaves unset. `None` disables a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Global {
    /// How long a sealed segment is kept, in milliseconds.
    pub max_age_ms: Option<u64>,
    /// Maximum sealed bytes per log.
    pub max_bytes: Option<u64>,
    /// Age at which the active segment rolls.
    pub segment_max_age_ms: Option<u64>,
    /// The cleanup policy.
    pub cleanup: Cleanup,
    /// Dirty ratio that triggers compaction, in thousandths.
    pub min_cleanable_dirty_ratio: Option<u64>,
    /// Minimum time between sealing a segment and compacting it.
    pub min_compaction_lag_ms: Option<u64>,
    /// Age of a dirty record that forces compaction.
    pub max_compaction_lag_ms: Option<u64>,
    /// How long a tombstone is kept after its first compaction.
    pub delete_retention_ms: Option<u64>,
}

impl Default for Global {
    /// No expiry, a roll after 7 days, compaction at a dirty ratio of 0.5 without lag, and tombstones kept for a day.
    fn default() -> Global {
        Global {
            max_age_ms: None,
            max_bytes: None,
            segment_max_age_ms: Some(7 * DAY_MS),
            cleanup: Cleanup::Delete,
            min_cleanable_dirty_ratio: Some(500),
            min_compaction_lag_ms: Some(0),
            max_compaction_lag_ms: None,
            delete_retention_ms: Some(DAY_MS),
        }
    }
}

/// How a topic's policy name resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Resolution {
    /// The topic is not bound to a policy.
    None,
    /// The name is defined.
    Resolved,
    /// The name is undefined. Only the fallback age limit, `backstop_max_age_ms`, can expire the topic's data.
    Unresolved,
}

/// Where a value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// The topic's policy.
    Policy,
    /// The store-wide default.
    Global,
    /// The fallback age limit for topics with an undefined policy, off by default.
    UnresolvedBackstop,
    /// The topic is a queue, and so does not inherit the store-wide value, which would delete unread records.
    Queue,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Origin::Policy => "policy",
            Origin::Global => "global",
            Origin::UnresolvedBackstop => "unresolved_backstop",
            Origin::Queue => "queue",
        })
    }
}

/// An effective value and its origin. For limits, `None` means off and 0 is a real limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Setting<T = Option<u64>> {
    /// Its value.
    pub value: T,
    /// Where the value came from.
    pub origin: Origin,
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.value {
            Some(value) => write!(f, "{value} ({})", self.origin),
            None => write!(f, "off ({})", self.origin),
        }
    }
}

impl fmt::Display for Setting<Cleanup> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.value, self.origin)
    }
}

/// A topic's effective policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Effective {
    /// How its policy name resolved.
    pub resolution: Resolution,
    /// How long a sealed segment is kept, in milliseconds.
    pub max_age_ms: Setting,
    /// Maximum sealed bytes per log.
    pub max_bytes: Setting,
    /// Age at which the active segment rolls.
    pub segment_max_age_ms: Setting,
    /// The cleanup policy. A topic with an undefined policy is not compacted.
    pub cleanup: Setting<Cleanup>,
    /// Dirty ratio that triggers compaction, in thousandths.
    pub min_cleanable_dirty_ratio: Setting,
    /// Minimum time between sealing a segment and compacting it. Off equals 0.
    pub min_compaction_lag_ms: Setting,
    /// Age of a dirty record that forces compaction.
    pub max_compaction_lag_ms: Setting,
    /// How long a tombstone is kept after its first compaction. Off means forever.
    pub delete_retention_ms: Setting,
}

impl fmt::Display for Effective {
    /// Prints one line per field: name, value and origin.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "max_age_ms {}", self.max_age_ms)?;
        writeln!(f, "max_bytes {}", self.max_bytes)?;
        writeln!(f, "segment_max_age_ms {}", self.segment_max_age_ms)?;
        writeln!(f, "cleanup {}", self.cleanup)?;
        let Setting { value, origin } = self.min_cleanable_dirty_ratio;
        match value.and_then(Ratio::new) {
            Some(ratio) => writeln!(f, "min_cleanable_dirty_ratio {ratio} ({origin})")?,
            None => writeln!(f, "min_cleanable_dirty_ratio off ({origin})")?,
        }
        writeln!(f, "min_compaction_lag_ms {}", self.min_compaction_lag_ms)?;
        writeln!(f, "max_compaction_lag_ms {}", self.max_compaction_lag_ms)?;
        writeln!(f, "delete_retention_ms {}", self.delete_retention_ms)
    }
}

/// Resolves the effective policy of a topic bound to `name`.
///
/// An undefined name never falls back to the store-wide defaults, because the intended policy may keep data longer.
/// Such a topic expires only by `backstop_max_age_ms`, and is neither compacted nor rolled by age.
///
/// ```
/// use strandline::PolicyName;
/// use strandline::policy::{Bound, Policy};
/// use strandline_sweeper::decide::{Global, effective};
///
/// let hour = Policy { max_age_ms: Bound::Is(3_600_000), ..Policy::default() };
/// let policies = [(PolicyName::new("hour")?, hour)].into();
/// let global = Global { max_age_ms: Some(1_000), ..Global::default() };
/// let age = |name| effective(name, &policies, &global, None).max_age_ms.value;
/// assert_eq!([age(None), age(Some("hour")), age(Some("undefined"))], [Some(1_000), Some(3_600_000), None]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use]
pub fn effective(
    name: Option<&str>,
    policies: &Policies,
    global: &Global,
    backstop_max_age_ms: Option<u64>,
) -> Effective {
    let Some(name) = name else { return merged(Resolution::None, &Policy::default(), global) };
    match policies.get(name) {
        Some(policy) => merged(Resolution::Resolved, policy, global),
        None => unresolved(backstop_max_age_ms),
    }
}

fn merged(resolution: Resolution, policy: &Policy, global: &Global) -> Effective {
    let setting = |bound: Bound, global: Option<u64>| match bound {
        Bound::Inherit => Setting { value: global, origin: Origin::Global },
        Bound::Off => Setting { value: None, origin: Origin::Policy },
        Bound::Is(value) => Setting { value: Some(value), origin: Origin::Policy },
    };
    Effective {
        resolution,
        max_age_ms: setting(policy.max_age_ms, global.max_age_ms),
        max_bytes: setting(policy.max_bytes, global.max_bytes),
        segment_max_age_ms: setting(policy.segment_max_age_ms, global.segment_max_age_ms),
        cleanup: match policy.cleanup {
            Some(value) => Setting { value, origin: Origin::Policy },
            None => Setting { value: global.cleanup, origin: Origin::Global },
        },
        min_cleanable_dirty_ratio: setting(policy.min_cleanable_dirty_ratio, global.min_cleanable_dirty_ratio),
        min_compaction_lag_ms: setting(policy.min_compaction_lag_ms, global.min_compaction_lag_ms),
        max_compaction_lag_ms: setting(policy.max_compaction_lag_ms, global.max_compaction_lag_ms),
        delete_retention_ms: setting(policy.delete_retention_ms, global.delete_retention_ms),
    }
}

fn unresolved(backstop_max_age_ms: Option<u64>) -> Effective {
    let setting = |value| Setting { value, origin: Origin::UnresolvedBackstop };
    Effective {
        resolution: Resolution::Unresolved,
        max_age_ms: setting(backstop_max_age_ms),
        max_bytes: setting(None),
        segment_max_age_ms: setting(None),
        cleanup: Setting { value: Cleanup::Delete, origin: Origin::UnresolvedBackstop },
        min_cleanable_dirty_ratio: setting(None),
        min_compaction_lag_ms: setting(None),
        max_compaction_lag_ms: setting(None),
        delete_retention_ms: setting(None),
    }
}

/// The topics bound to an undefined policy, sorted.
#[must_use]
pub fn unresolved_policies<'a>(
    bindings: impl IntoIterator<Item = (&'a Topic, &'a str)>,
    policies: &Policies,
) -> Vec<&'a Topic> {
    let undefined = bindings.into_iter().filter(|(_, name)| !policies.contains_key(*name));
    let mut topics: Vec<&Topic> = undefined.map(|(topic, _)| topic).collect();
    outlined::sort(&mut topics);
    topics
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn bound() -> impl Strategy<Value = Bound> {
        prop_oneof![Just(Bound::Inherit), Just(Bound::Off), Just(Bound::Is(0)), any::<u64>().prop_map(Bound::Is)]
    }

    fn global() -> impl Strategy<Value = Global> {
        let values = prop::array::uniform7(prop::option::of(any::<u64>()));
        (values, cleanup()).prop_map(|(values, cleanup)| Global {
            max_age_ms: values[0],
            max_bytes: values[1],
            segment_max_age_ms: values[2],
            cleanup,
            min_cleanable_dirty_ratio: values[3],
            min_compaction_lag_ms: values[4],
            max_compaction_lag_ms: values[5],
            delete_retention_ms: values[6],
        })
    }

    fn cleanup() -> impl Strategy<Value = Cleanup> {
        prop::sample::select(Cleanup::ALL.to_vec())
    }

    fn policy() -> impl Strategy<Value = Policy> {
        (prop::array::uniform7(bound()), prop::option::of(cleanup())).prop_map(|(bounds, cleanup)| Policy {
            max_age_ms: bounds[0],
            max_bytes: bounds[1],
            segment_max_age_ms: bounds[2],
            cleanup,
            min_cleanable_dirty_ratio: bounds[3],
            min_compaction_lag_ms: bounds[4],
            max_compaction_lag_ms: bounds[5],
            delete_retention_ms: bounds[6],
            ..Policy::default()
        })
    }

    /// The effective limits, in the order that the strategies generate them.
    fn settings(found: &Effective) -> [Setting; 7] {
        [
            found.max_age_ms,
            found.max_bytes,
            found.segment_max_age_ms,
            found.min_cleanable_dirty_ratio,
            found.min_compaction_lag_ms,
            found.max_compaction_lag_ms,
            found.delete_retention_ms,
        ]
    }

    fn global_values(global: &Global) -> [Option<u64>; 7] {
        [
            global.max_age_ms,
            global.max_bytes,
            global.segment_max_age_ms,
            global.min_cleanable_dirty_ratio,
            global.min_compaction_lag_ms,
            global.max_compaction_lag_ms,
            global.delete_retention_ms,
        ]
    }

    fn name_of(name: &str) -> PolicyName {
        PolicyName::new(name).expect("a name")
    }

    fn policies() -> impl Strategy<Value = Policies> {
        prop::collection::btree_map("[a-z]{1,3}".prop_map(|name| name_of(&name)), policy(), 0..4)
    }

    /// An independent implementation of the precedence rules.
    fn expected(bound: Bound, global: Option<u64>) -> (Option<u64>, Origin) {
        if bound == Bound::Inherit {
            return (global, Origin::Global);
        }
        let value = if let Bound::Is(value) = bound { Some(value) } else { None };
        (value, Origin::Policy)
    }

    #[test]
    fn a_setting_prints_its_value_and_origin() {
        let shown = |value, origin| Setting { value, origin }.to_string();
        assert_eq!(shown(Some(3_600_000), Origin::Policy), "3600000 (policy)");
        assert_eq!(shown(None, Origin::Global), "off (global)");
        assert_eq!(shown(Some(0), Origin::UnresolvedBackstop), "0 (unresolved_backstop)");
    }

    #[test]
    fn by_default_nothing_expires_and_segments_roll_after_a_week() {
        let effective = effective(None, &Policies::new(), &Global::default(), Some(5));
        assert_eq!(effective.max_age_ms, Setting { value: None, origin: Origin::Global });
        assert_eq!(effective.max_bytes, Setting { value: None, origin: Origin::Global });
        assert_eq!(effective.segment_max_age_ms.value, Some(604_800_000));
    }

    #[test]
    fn every_field_prints_its_value_and_origin() {
        let policy = Policy {
            max_bytes: Bound::Off,
            cleanup: Some(Cleanup::CompactDelete),
            min_cleanable_dirty_ratio: Bound::Is(250),
            max_compaction_lag_ms: Bound::Is(7),
            ..Policy::default()
        };
        let policies = Policies::from([(name_of("keyed"), policy)]);
        let text = effective(Some("keyed"), &policies, &Global::default(), None).to_string();
        let expected = "max_age_ms off (global)\nmax_bytes off (policy)\nsegment_max_age_ms 604800000 (global)\n\
                        cleanup compact,delete (policy)\nmin_cleanable_dirty_ratio 0.25 (policy)\n\
                        min_compaction_lag_ms 0 (global)\nmax_compaction_lag_ms 7 (policy)\n\
                        delete_retention_ms 86400000 (global)\n";
        assert_eq!(text, expected);
        let text = effective(None, &policies, &Global::default(), None).to_string();
        for line in
            ["cleanup delete (global)", "min_cleanable_dirty_ratio 0.5 (global)", "max_compaction_lag_ms off (global)"]
        {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }

    #[test]
    fn topics_of_undefined_policies_are_listed_in_order_however_many_there_are() {
        let topics: Vec<Topic> =
            (0..100).map(|number| Topic::new(format!("{}", number * 7 % 100)).expect("short")).collect();
        let policies = Policies::from([(name_of("there"), Policy::default())]);
        let name = |at: usize| if at.is_multiple_of(3) { "there" } else { "gone" };
        let found = unresolved_policies(topics.iter().enumerate().map(|(at, topic)| (topic, name(at))), &policies);
        assert_eq!(found.len(), 66);
        assert!(found.is_sorted());
        assert!(!found.contains(&&topics[0]));
    }

    proptest! {
        #[test]
        fn an_undefined_name_never_falls_back_to_the_global_values(
            name in "[a-z]{1,3}", mut policies in policies(),
            global in global(), backstop in prop::option::of(any::<u64>()),
        ) {
            policies.remove(name.as_str());
            let found = effective(Some(&name), &policies, &global, backstop);
            prop_assert_eq!(found.resolution, Resolution::Unresolved);
            prop_assert_eq!(found.max_age_ms, Setting { value: backstop, origin: Origin::UnresolvedBackstop });
            prop_assert_eq!(found.max_bytes.value, None);
            prop_assert_eq!(found.segment_max_age_ms.value, None);
            prop_assert!(!found.cleanup.value.compacts(), "an undefined policy does not compact");
        }

        /// The engine validates appends against the cleanup policy, so it must resolve the same one as compaction.
        #[test]
        fn appends_and_the_sweeper_resolve_the_same_cleanup_policy(
            definitions in policies(), name in prop::option::of("[a-z]{1,3}"), global in prop::option::of(cleanup()),
        ) {
            let topic = Topic::new("t").expect("short");
            let of_store = strandline::policy::Policies {
                global: Policy { cleanup: global, ..Policy::default() },
                definitions: definitions.clone(),
                bindings: name.iter().map(|name| (topic.clone(), name_of(name))).collect(),
                ..strandline::policy::Policies::default()
            };
            let global = Global { cleanup: global.unwrap_or_default(), ..Global::default() };
            let found = effective(name.as_deref(), &definitions, &global, None);
            prop_assert_eq!(of_store.cleanup(&topic), found.cleanup.value);
        }

        #[test]
        fn the_three_states_of_a_field_are_always_kept_apart(
            policy in policy(), global in global(), backstop in prop::option::of(any::<u64>()),
        ) {
            let policies = Policies::from([(name_of("short"), policy.clone())]);
            let found = effective(Some("short"), &policies, &global, backstop);
            prop_assert_eq!(found.resolution, Resolution::Resolved);
            let bounds = [
                policy.max_age_ms,
                policy.max_bytes,
                policy.segment_max_age_ms,
                policy.min_cleanable_dirty_ratio,
                policy.min_compaction_lag_ms,
                policy.max_compaction_lag_ms,
                policy.delete_retention_ms,
            ];
            for ((found, bound), global) in settings(&found).into_iter().zip(bounds).zip(global_values(&global)) {
                prop_assert_eq!((found.value, found.origin), expected(bound, global));
            }
            let origin = if policy.cleanup.is_some() { Origin::Policy } else { Origin::Global };
            let value = policy.cleanup.unwrap_or(global.cleanup);
            prop_assert_eq!(found.cleanup, Setting { value, origin });
        }

        #[test]
        fn without_a_name_exactly_the_global_values_apply(
            policies in policies(), global in global(),
            backstop in prop::option::of(any::<u64>()),
        ) {
            let found = effective(None, &policies, &global, backstop);
            prop_assert_eq!(found.resolution, Resolution::None);
            prop_assert!(settings(&found).iter().all(|setting| setting.origin == Origin::Global));
            prop_assert_eq!(settings(&found).map(|setting| setting.value), global_values(&global));
            prop_assert_eq!(found.cleanup, Setting { value: global.cleanup, origin: Origin::Global });
        }
    }
}
