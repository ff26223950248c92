//! Handles AlterConfigs and IncrementalAlterConfigs. A topic's configs are stored as its own policy, `topic:NAME`.
//! A topic that is bound to a shared policy can be changed only by editing that policy.

use super::describe_configs::{BROKER, TOPIC};
use crate::broker::Broker;
use crate::errors;
use crate::errors::Refused;
use crate::inert_configs;
use crate::internal;
use crate::settings::{self, Change};
use crate::topics::checked_name;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse as Altered;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    incremental_alter_configs_response,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline::policy::FieldValue;
use strandline::{Fields, PolicyChange};
use strandline_sweeper::node::{Consent, NewPolicy, own_policy};

/// The requested changes to one resource.
struct ResourceChanges {
    kind: i8,
    name: StrBytes,
    changes: Result<Vec<(String, Change)>, Refused>,
    /// Whether configs that the request omits revert to their inherited values.
    replaces_all: bool,
}

/// Replaces all configs of each topic.
pub(super) async fn handle(broker: &Arc<Broker>, request: AlterConfigsRequest, actor: &str) -> AlterConfigsResponse {
    let requested = request.resources.into_iter().map(|resource| {
        let changes = resource.configs.into_iter().map(|config| {
            (config.name.to_string(), config.value.map_or(Change::Delete, |value| Change::Set(value.to_string())))
        });
        let (kind, name) = (resource.resource_type, resource.resource_name);
        ResourceChanges { kind, name, changes: Ok(changes.collect()), replaces_all: true }
    });
    AlterConfigsResponse::default()
        .with_responses(alter(broker, requested.collect(), request.validate_only, actor).await)
}

/// Changes individual configs.
pub(super) async fn handle_incremental(
    broker: &Arc<Broker>,
    request: IncrementalAlterConfigsRequest,
    actor: &str,
) -> IncrementalAlterConfigsResponse {
    let requested = request.resources.into_iter().map(|resource| {
        let changes = resource.configs.into_iter().map(|config| {
            let value = config.value.map(|value| value.to_string()).unwrap_or_default();
            let change = match config.config_operation {
                0 => Change::Set(value),
                1 => Change::Delete,
                2 => Change::Append(value),
                3 => Change::Subtract(value),
                other => return Err((ResponseError::InvalidRequest, format!("unknown config operation {other}"))),
            };
            Ok((config.name.to_string(), change))
        });
        let (kind, name) = (resource.resource_type, resource.resource_name);
        ResourceChanges { kind, name, changes: changes.collect(), replaces_all: false }
    });
    let altered = alter(broker, requested.collect(), request.validate_only, actor).await;
    let responses = altered.into_iter().map(|altered| {
        incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_error_code(altered.error_code)
            .with_error_message(altered.error_message)
            .with_resource_type(altered.resource_type)
            .with_resource_name(altered.resource_name)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

async fn alter(
    broker: &Arc<Broker>,
    requested: Vec<ResourceChanges>,
    validate_only: bool,
    actor: &str,
) -> Vec<Altered> {
    let actor = actor.to_owned();
    let altered = broker.run_serialized(move |broker| {
        let repeated = duplicates(requested.iter().map(|requested| (requested.kind, requested.name.clone())));
        let alter = |requested: ResourceChanges| {
            let refused = if repeated.contains(&(requested.kind, requested.name.clone())) {
                Some((ResponseError::InvalidRequest, format!("resource {} is listed more than once", &*requested.name)))
            } else {
                alter_one(broker, &requested, validate_only, &actor).err()
            };
            Altered::default()
                .with_error_code(refused.as_ref().map_or(0, |(error, _)| error.code()))
                .with_error_message(refused.map(|(_, text)| StrBytes::from_string(text)))
                .with_resource_type(requested.kind)
                .with_resource_name(requested.name)
        };
        requested.into_iter().map(alter).collect()
    });
    altered.await.unwrap_or_default()
}

pub(super) fn duplicates<T: Clone + Ord>(items: impl Iterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| !seen.insert(item.clone())).collect()
}

pub(super) fn check_distinct<'a>(configs: impl Iterator<Item = &'a str>) -> Result<(), Refused> {
    let repeated = |config| Err((ResponseError::InvalidRequest, format!("config {config} is listed more than once")));
    duplicates(configs).first().map_or(Ok(()), repeated)
}

fn alter_one(broker: &Broker, requested: &ResourceChanges, validate_only: bool, actor: &str) -> Result<(), Refused> {
    let name = &*requested.name;
    if requested.kind == BROKER {
        return alter_global(broker, requested, validate_only, actor);
    }
    if requested.kind != TOPIC {
        return Err((ResponseError::InvalidRequest, "only topic and broker configs can be altered".to_owned()));
    }
    internal::refuse(name)?;
    let changes = requested.changes.as_ref().map_err(Clone::clone)?;
    check_distinct(changes.iter().map(|(name, _)| &**name))?;
    let unknown = || (ResponseError::UnknownTopicOrPartition, format!("topic {name} does not exist"));
    let topic = checked_name(name).map_err(|_| unknown())?;
    broker.topics.get(name).ok_or_else(unknown)?;
    let current = broker.node.settings(&topic).map_err(errors::of_node)?;
    let (stored, own) = (current.policy, own_policy(&topic));
    if let Some(shared) = stored.policy.filter(|policy| policy.as_str() != own) {
        let text = format!("topic {name} uses shared policy {shared}: edit the policy, or unbind the topic first");
        return Err((ResponseError::PolicyViolation, text));
    }
    broker.node.check_policy(&topic, &NewPolicy::Own(Fields::new())).map_err(errors::of_node)?;
    let current_cleanup = current.effective.cleanup.value.to_string();
    let before = if requested.replaces_all { Fields::new() } else { Fields::from(&stored.fields) };
    let changes = changes.iter().map(|(name, change)| (&**name, change.clone()));
    let fields = apply_changes(broker, changes, (before, &current_cleanup), (&own, actor), validate_only)?;
    if validate_only {
        return broker.node.check_own_policy(&topic, &fields).map_err(errors::of_node);
    }
    broker.node.set_policy(&topic, fields, Consent::NamedFields, actor).map_err(errors::of_node)
}

/// Changes the global policy values that the request names. Even AlterConfigs leaves the others, since they may keep
/// data from expiring.
fn alter_global(broker: &Broker, requested: &ResourceChanges, validate_only: bool, actor: &str) -> Result<(), Refused> {
    super::describe_configs::check_broker(&requested.name)?;
    let changes = requested.changes.clone()?;
    check_distinct(changes.iter().map(|(name, _)| &**name))?;
    let policies = broker.store().policies();
    let global = &broker.node.stored_policies().global;
    let cleanup = global.cleanup.unwrap_or_default().to_string();
    let mut fields = Fields::from(global);
    for (name, change) in changes {
        let Some((_, config)) = settings::BROKER_SETTINGS.iter().find(|(known, _)| *known == name) else {
            let known = settings::BROKER_SETTINGS.map(|(name, _)| name).join(", ");
            return Err((
                ResponseError::InvalidRequest,
                format!("broker config {name} cannot be altered: use one of {known}"),
            ));
        };
        let change = if settings::is_unset(config, &change) { Change::Delete } else { change };
        fields = settings::changed(fields, config, &change, &cleanup)
            .map_err(|error| (ResponseError::InvalidConfig, error.to_string()))?;
        fields = inert_configs::changed(&fields, config, None);
    }
    if validate_only {
        policies.check(&fields).map_err(|error| errors::of_node(error.into()))?;
        broker.node.check_policy_change(&PolicyChange::SetGlobal { fields })
    } else {
        broker.node.set_global_policy(fields, actor)
    }
    .map_err(errors::of_node)
}

/// Applies config changes to the fields of a topic's own policy, and validates the result. Unless `validate_only` is
/// set, a rejected change is audited, as on every other interface.
pub(super) fn apply_changes<'a>(
    broker: &Broker,
    changes: impl Iterator<Item = (&'a str, Change)>,
    (mut fields, current_cleanup): (Fields, &str),
    (own, actor): (&str, &str),
    validate_only: bool,
) -> Result<Fields, Refused> {
    let policies = broker.store().policies();
    let refused = |fields: Fields, text: String| {
        if !validate_only {
            let _ = policies.define(own, fields, actor);
        }
        (ResponseError::InvalidConfig, text)
    };
    for (name, change) in changes {
        // No field accepts this kind of value. It exists only to put the rejected change in the audit log.
        let attempted = || Fields::new().with(name, FieldValue::Other(change.to_string()));
        let enables_remote = name == settings::REMOTE
            && matches!(&change, Change::Set(value) if value.trim().eq_ignore_ascii_case("true"));
        if enables_remote && broker.store().config().bucket().is_none() {
            return Err(refused(attempted(), format!("{name} needs a bucket: start the broker with remote.url")));
        }
        // If the application defines many policy fields itself, none are left for `inert_configs`.
        let can_store = broker.store().config().host_fields.iter().any(|field| field == inert_configs::FIELDS[3]);
        if !can_store && matches!(&change, Change::Set(value) if inert_configs::accepts(name, value.trim())) {
            continue;
        }
        let change = if !can_store && settings::is_unset(name, &change) { &Change::Delete } else { &change };
        fields = settings::changed(fields, name, change, current_cleanup).map_err(|error| {
            let fixed = inert_configs::fixed_value(name)
                .map(|value| format!("unsupported topic config {name}: only its default, {value}, is accepted"));
            refused(attempted(), fixed.unwrap_or_else(|| error.to_string()))
        })?;
        if !can_store && settings::SETTINGS.iter().any(|(known, ..)| *known == name) {
            fields = inert_configs::changed(&fields, name, None);
        }
    }
    match policies.check(&fields) {
        Ok(()) => Ok(fields),
        Err(error) => Err(refused(fields, error.to_string())),
    }
}
