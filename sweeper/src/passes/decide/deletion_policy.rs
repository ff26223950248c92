//! Compares policies by what they delete.

use super::effective::Effective;
use strandline::policy::RetentionRules;

/// The bits of the field `cleanup`.
const DELETES: u64 = 1;
const COMPACTS: u64 = 2;

/// The values of the policy fields that let records be deleted. Leaders send them to their replicas in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct DeletionPolicy([Option<u64>; 7]);

impl DeletionPolicy {
    const FIELDS: [&str; 7] = [
        "cleanup",
        "retention.max_age_ms",
        "retention.max_bytes",
        "retention.consumed",
        "retention.rules",
        "min_compaction_lag_ms",
        "delete_retention_ms",
    ];

    pub(crate) fn new(effective: &Effective, rules: RetentionRules, expires_consumed: bool) -> DeletionPolicy {
        let deletes = effective.cleanup.value.deletes();
        let compacts = effective.cleanup.value.compacts();
        let applied = |value: Option<u64>, applies: bool| if applies { value } else { None };
        DeletionPolicy([
            Some(if deletes { DELETES } else { 0 } | if compacts { COMPACTS } else { 0 }),
            applied(effective.max_age_ms.value, deletes),
            applied(effective.max_bytes.value, deletes),
            Some(expires_consumed.into()),
            Some((rules == RetentionRules::Kafka).into()),
            applied(effective.min_compaction_lag_ms.value.or(Some(0)), compacts),
            applied(effective.delete_retention_ms.value, compacts),
        ])
    }

    pub(crate) fn compacts(&self) -> bool {
        self.0[0].is_some_and(|cleanup| cleanup & COMPACTS != 0)
    }

    /// What a leader sends while its replicas must not compact. No policy equals it, since each has some cleanup.
    pub(crate) fn suspended(mut self) -> DeletionPolicy {
        self.0[0] = Some(0);
        self
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.0[0] == Some(0)
    }

    /// The first field in which two policies differ.
    pub(crate) fn difference(&self, other: &DeletionPolicy) -> Option<&'static str> {
        let index = self.0.iter().zip(&other.0).position(|(own, other)| own != other)?;
        DeletionPolicy::FIELDS.get(index).copied()
    }

    /// This policy, with the values of `other` in the fields that `is_chosen`.
    pub(crate) fn adopting(mut self, other: &DeletionPolicy, is_chosen: impl Fn(&str) -> bool) -> DeletionPolicy {
        for ((own, other), field) in self.0.iter_mut().zip(other.0).zip(DeletionPolicy::FIELDS) {
            if is_chosen(field) {
                *own = other;
            }
        }
        self
    }

    /// The fields by which `next` could delete records that this policy keeps. The end of compaction or of a queue
    /// counts too, since the records then no longer mean what their writers rely on.
    pub(crate) fn risks(&self, next: &DeletionPolicy) -> impl Iterator<Item = &'static str> + use<> {
        let [cleanup, age, bytes, consumed, rules, lag, tombstones] = self.0;
        let [next_cleanup, next_age, next_bytes, next_consumed, next_rules, next_lag, next_tombstones] = next.0;
        let is_tighter = |old: Option<u64>, new: Option<u64>| new.is_some_and(|new| old.is_none_or(|old| new < old));
        let compacts = cleanup.is_some_and(|cleanup| cleanup & COMPACTS != 0);
        let only_stops_deleting = cleanup == Some(DELETES | COMPACTS) && next_cleanup == Some(COMPACTS);
        let are_risks = [
            cleanup != next_cleanup && !only_stops_deleting,
            is_tighter(age, next_age),
            is_tighter(bytes, next_bytes),
            consumed != next_consumed,
            // Kafka's rules are the tighter ones for an age, and ours for a size.
            rules != next_rules && (next_age.is_some() || next_bytes.is_some() || next_lag > Some(0)),
            compacts && is_tighter(lag, next_lag),
            compacts && is_tighter(tombstones, next_tombstones),
        ];
        DeletionPolicy::FIELDS.into_iter().zip(are_risks).filter_map(|(field, is_risk)| is_risk.then_some(field))
    }
}
