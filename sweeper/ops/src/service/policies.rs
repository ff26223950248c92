//! Defines, deletes, binds and lists policies.

use super::binding_edits::{binding_change, check_binding_version};
use super::policy_edits::check_version;
use super::{AdminService, no_such_topic, topic};
use crate::error::OpsError;
use crate::topic_text::show;
use crate::wire::{self, Applied, Done, Field, field_text};
use strandline::policy::Ratio;
use strandline::policy::{BACKLOG_FIELD, CONSUMED_FIELD, DefaultRetention, RULES_FIELD};
use strandline::{Changed, Fields, Policies, PolicyChange, Topic, TopicPolicy};
use strandline_sweeper::decide::{Effective, Setting};
use strandline_sweeper::in_force;
use strandline_sweeper::node::{Consent, NodeError, is_marker};
use strandline_sweeper::schedule::Schedule;

pub(super) fn replaced_fields(before: Fields, after: Fields) -> String {
    let line = |(name, old)| match after.iter().find(|(other, _)| *other == name) {
        None => format!("\ncleared {name} (was {})", field_text(old)),
        Some((_, new)) if new != old => format!("\nchanged {name} to {} (was {})", field_text(new), field_text(old)),
        Some(_) => String::new(),
    };
    before.iter().map(line).collect()
}

/// Describes the values and bindings that a change discarded, one per line.
fn replaced(before: &Policies, after: &Policies, target: Target<'_>) -> String {
    match target {
        Target::Global => replaced_fields((&before.global).into(), (&after.global).into()),
        Target::Policy(name) => {
            let fields = |all: &Policies| {
                let policy = all.definitions.iter().find(|(other, _)| other.as_str() == name);
                policy.map(|(_, policy)| Fields::from(policy)).unwrap_or_default()
            };
            replaced_fields(fields(before), fields(after))
        }
        Target::Binding(topic) => match before.bindings.get(topic) {
            Some(old) if after.bindings.get(topic) != Some(old) => format!("\ncleared the binding to policy {old}"),
            _ => String::new(),
        },
    }
}

/// What a policy change applies to.
enum Target<'a> {
    Global,
    Policy(&'a str),
    Binding(&'a Topic),
}

impl AdminService {
    /// Applies a change and appends what it discarded to `summary`.
    fn change(
        &self,
        target: Target<'_>,
        summary: String,
        change: PolicyChange,
        force: bool,
        actor: &str,
    ) -> Result<Done, OpsError> {
        self.change_if(target, summary, (change, force), actor, |_| Ok(()))
    }

    /// Like [`AdminService::change`], if `precondition` accepts the stored policies.
    fn change_if(
        &self,
        target: Target<'_>,
        summary: String,
        (change, force): (PolicyChange, bool),
        actor: &str,
        precondition: impl FnOnce(&Policies) -> Result<(), NodeError>,
    ) -> Result<Done, OpsError> {
        let before = self.node().stored_policies();
        let Changed { unaudited } =
            self.node().change_policy_if(change, Consent::from_force(force), actor, precondition)?;
        Ok(super::done(summary + &replaced(&before, &self.node().stored_policies(), target), unaudited))
    }

    pub(super) fn define(&self, name: &str, fields: Fields, force: bool, actor: &str) -> Result<Done, OpsError> {
        let summary = format!("policy {name} is defined: it applies from the next pass");
        self.change(Target::Policy(name), summary, PolicyChange::Define { name: name.to_owned(), fields }, force, actor)
    }

    pub(super) fn set_global(&self, fields: Fields, force: bool, actor: &str) -> Result<Done, OpsError> {
        let summary = "global values replaced: they apply from the next pass".to_owned();
        self.change(Target::Global, summary, PolicyChange::SetGlobal { fields }, force, actor)
    }

    /// With a `version`, it fails unless the policy still has that version.
    pub(crate) fn delete_policy(
        &self,
        name: &str,
        version: Option<&str>,
        force: bool,
        actor: &str,
    ) -> Result<Done, OpsError> {
        let summary = format!("policy {name} is deleted");
        let change = PolicyChange::Delete { name: name.to_owned(), forced: force };
        self.change_if(Target::Policy(name), summary, (change, force), actor, |all| {
            version.map_or(Ok(()), |version| check_version(all, name, version))
        })
    }

    /// Binds a topic to `policy`, or unbinds it if that is `None`. With the `version` of a preview, it fails unless that
    /// preview still holds.
    pub(crate) fn bind(
        &self,
        text: &str,
        policy: Option<&str>,
        version: Option<&str>,
        force: bool,
        actor: &str,
    ) -> Result<Done, OpsError> {
        let topic = topic(text)?;
        let summary = match policy {
            Some(policy) => format!("topic {text} is bound to policy {policy}"),
            None => {
                self.check_topic(&topic, &*self.node().policies()?)?;
                format!("topic {text} is unbound: the global values apply")
            }
        };
        self.change_if(Target::Binding(&topic), summary, (binding_change(&topic, policy), force), actor, |all| {
            version.map_or(Ok(()), |version| check_binding_version(all, &topic, policy, version))
        })
    }

    /// Changes some of a topic's settings, and keeps the others.
    pub(super) fn set_topic(
        &self,
        text: &str,
        set: Fields,
        inherit: &[String],
        force: bool,
        actor: &str,
    ) -> Result<Done, OpsError> {
        let topic = topic(text)?;
        let before = self.node().stored_policies();
        let old = Fields::from(&self.entry(text)?.settings.policy.fields);
        let has = |fields: &Fields, name: &str| fields.iter().any(|(other, _)| other == name);
        if let Some(name) =
            inherit.iter().find(|name| has(&set, name) || !(has(&old, name) || strandline::policy::is_own_field(name)))
        {
            let message =
                format!("cannot inherit {name:?}: name a field from `strandline policy get`, and do not also set it");
            return Err(OpsError::new(crate::error::Exit::Usage, "bad_policy_field", message));
        }
        let update = |old: Fields| {
            let kept = old.iter().filter(|(name, _)| !has(&set, name) && inherit.iter().all(|other| other != name));
            kept.fold(set.clone(), |fields, (name, value)| fields.with(name, value.clone()))
        };
        self.node().update_policy(&topic, update, Consent::from_force(force), actor)?;
        // A field counts as chosen even if it had this value already.
        self.node().trust_fields(std::slice::from_ref(&topic), &set, Consent::NamedFields);
        let after = self.node().stored_policies();
        let changes =
            replaced_fields(old, after.get(&topic).fields.into()) + &replaced(&before, &after, Target::Binding(&topic));
        Ok(super::done(format!("topic {text} has its own policy, which applies from the next pass{changes}"), None))
    }

    pub(super) fn policies(&self) -> Result<wire::Policies, OpsError> {
        Ok(policies_to_wire(&*self.node().policies()?))
    }

    /// Rejects a topic that neither exists nor has a binding. Otherwise the policy shown for a mistyped name could be
    /// mistaken for that of the intended topic.
    fn check_topic(&self, topic: &Topic, all: &Policies) -> Result<(), OpsError> {
        let exists = all.bindings.contains_key(topic) || self.node().topic(topic)?.is_some();
        if exists { Ok(()) } else { Err(no_such_topic(&show(topic))) }
    }

    pub(crate) fn topic_policy(&self, text: &str) -> Result<wire::TopicPolicy, OpsError> {
        let (topic, all) = (topic(text)?, self.node().policies()?);
        self.check_topic(&topic, &all)?;
        Ok(self.policy_under(&all, &topic))
    }

    /// The effective policy that a topic has under these policies.
    pub(super) fn policy_under(&self, all: &Policies, topic: &Topic) -> wire::TopicPolicy {
        let settings = self.settings();
        let defaults = (self.store.policies().default_retention(), settings.as_ref());
        of_topic(all, topic, self.store.segment_max_age_ms(), &self.schedule(), defaults)
    }

    /// Like [`AdminService::policy_under`], as the passes see it.
    pub(crate) fn effective(&self, all: &Policies, topic: &Topic) -> Effective {
        let defaults = (self.store.policies().default_retention(), self.store.segment_max_age_ms());
        in_force(all, topic, defaults, self.schedule().retention.limits.backstop_max_age_ms)
    }
}

/// Converts the policies to their wire format.
pub(crate) fn policies_to_wire(all: &Policies) -> wire::Policies {
    let mut policies = wire::Policies { global: (&all.global).into(), ..wire::Policies::default() };
    for (name, policy) in &all.definitions {
        let fields = policy.into();
        policies.policies.insert(name.to_string(), wire::Policy { fields, ..wire::Policy::default() });
    }
    for (topic, name) in &all.bindings {
        let undefined = wire::Policy { undefined: true, ..wire::Policy::default() };
        policies.policies.entry(name.to_string()).or_insert(undefined).topics.push(show(topic));
    }
    all.definitions
        .keys()
        .filter(|name| is_marker(name))
        .for_each(|name| drop(policies.policies.remove(name.as_str())));
    policies
}

/// Returns a topic's effective policy.
pub(crate) fn of_topic(
    all: &Policies,
    topic: &Topic,
    segment_max_age_ms: Option<u64>,
    schedule: &Schedule,
    (defaults, settings): (strandline::policy::DefaultRetention, Option<&crate::settings::Settings>),
) -> wire::TopicPolicy {
    let backstop = schedule.retention.limits.backstop_max_age_ms;
    let stored = TopicPolicy { global: defaults.under(&all.global), ..all.get(topic) };
    let effective = in_force(all, topic, (defaults, segment_max_age_ms), backstop);
    let mut fields = fields(&effective);
    let configured =
        [stored.global.max_age_ms != all.global.max_age_ms, stored.global.max_bytes != all.global.max_bytes];
    for (field, _) in
        fields.iter_mut().zip(configured).filter(|(field, is_configured)| *is_configured && field.origin == "global")
    {
        field.origin = settings
            .and_then(|settings| settings.origin_of(&field.field))
            .map_or("configuration".to_owned(), ToString::to_string);
    }
    let mut others = application_fields(&stored);
    let is_tiering = |field: &Field| strandline::policy::TIERING_FIELDS.contains(&field.field.as_str());
    if others.iter().any(is_tiering) || settings.is_some_and(|settings| settings.bucket().is_some()) {
        others.retain(|field| !is_tiering(field));
        fields.extend(super::tiers::fields(all, topic, defaults));
    }
    others.retain(|field| ![RULES_FIELD, CONSUMED_FIELD, BACKLOG_FIELD].contains(&field.field.as_str()));
    fields.extend(queue_fields(all, topic));
    fields.extend(rules_field(all, topic, defaults));
    if let Some(value) = settings.and_then(|settings| settings.spread_by())
        && others.iter().all(|field| field.field != "spread_by")
    {
        others.push(Field::text("spread_by", Some(value), "global"));
    }
    fields.extend(others);
    let policy = stored.policy.map(|name| name.to_string());
    wire::TopicPolicy { topic: show(&stored.topic), policy, undefined: stored.undefined, fields }
}

/// The effective fields, under their configuration names.
pub(super) fn fields(effective: &Effective) -> Vec<Field> {
    let number = |name: &str, Setting { value, origin }: Setting| Field {
        field: name.to_owned(),
        value: value.map(Applied::Number),
        origin: origin.to_string(),
    };
    let Setting { value: ratio, origin } = effective.min_cleanable_dirty_ratio;
    vec![
        number("retention.max_age_ms", effective.max_age_ms),
        number("retention.max_bytes", effective.max_bytes),
        number("retention.segment_max_age_ms", effective.segment_max_age_ms),
        Field::text("cleanup", Some(effective.cleanup.value), effective.cleanup.origin),
        Field::text("min_cleanable_dirty_ratio", ratio.and_then(Ratio::new), origin),
        number("min_compaction_lag_ms", effective.min_compaction_lag_ms),
        number("max_compaction_lag_ms", effective.max_compaction_lag_ms),
        number("delete_retention_ms", effective.delete_retention_ms),
    ]
}

/// The application's fields, which the store keeps but does not interpret. An undefined policy contributes none.
fn application_fields(stored: &TopicPolicy) -> Vec<Field> {
    let mut fields = std::collections::BTreeMap::new();
    for (layer, origin) in [(&stored.global, "global"), (&stored.fields, "policy")] {
        fields.extend(
            layer
                .text_fields()
                .into_iter()
                .map(|(name, value)| (name.clone(), Field::text(&name, value.as_ref(), origin))),
        );
    }
    fields.into_values().collect()
}

/// Those of a topic's queue fields that something sets.
pub(super) fn queue_fields(all: &Policies, topic: &Topic) -> Vec<Field> {
    let mut fields = application_fields(&all.get(topic));
    fields.retain(|field| [CONSUMED_FIELD, BACKLOG_FIELD].contains(&field.field.as_str()));
    for field in &mut fields {
        if field.field == BACKLOG_FIELD {
            field.value = all.backlog_max_bytes(topic).map(Applied::Number);
        } else {
            *field = Field::text(CONSUMED_FIELD, Some(all.is_queue(topic)), &field.origin);
        }
    }
    fields
}

/// A topic's `retention.rules`, unless nothing sets them.
pub(super) fn rules_field(all: &Policies, topic: &Topic, defaults: DefaultRetention) -> Option<Field> {
    let rules = all.rules(topic, defaults);
    let origin = match all.get(topic) {
        own if own.fields.rules().is_some() => "policy",
        own if own.global.rules().is_some() && !own.undefined => "global",
        _ if rules != Default::default() => "configuration",
        _ => return None,
    };
    Some(Field::text(RULES_FIELD, Some(rules.name()), origin))
}
