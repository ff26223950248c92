//! Handles DescribeConfigs. It reports effective topic configs with their sources, and the common broker configs.

use super::deduplicate;
use crate::broker::{Broker, NODE};
use crate::inert_configs::Kind;
use crate::settings::{self, ConfigEntry, Source};
use crate::{errors, limits::Limits};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;

/// The protocol's resource types.
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;

pub(super) async fn handle(broker: &Arc<Broker>, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    let with_synonyms = request.include_synonyms;
    let results = broker.run_blocking(move |broker| {
        let describe = |resource: DescribeConfigsResource| {
            let result = DescribeConfigsResult::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone());
            match describe_resource(broker, &resource, with_synonyms) {
                Ok(mut configs) => {
                    if let Some(requested) = resource.configuration_keys.as_ref().filter(|keys| !keys.is_empty()) {
                        configs.retain(|config| requested.contains(&config.name));
                    }
                    result.with_configs(configs)
                }
                Err((error, text)) => {
                    result.with_error_code(error.code()).with_error_message(Some(StrBytes::from_string(text)))
                }
            }
        };
        deduplicate(request.resources, |one| (one.resource_type, one.resource_name.clone()))
            .into_iter()
            .map(describe)
            .collect()
    });
    DescribeConfigsResponse::default().with_results(results.await.unwrap_or_default())
}

type Described = Result<Vec<DescribeConfigsResourceResult>, (ResponseError, String)>;

fn describe_resource(broker: &Broker, resource: &DescribeConfigsResource, with_synonyms: bool) -> Described {
    let name = &*resource.resource_name;
    match resource.resource_type {
        TOPIC => {
            let unknown = || (ResponseError::UnknownTopicOrPartition, format!("topic {name} does not exist"));
            let served = broker.topics.get(name).ok_or_else(unknown)?;
            let own = broker.node.settings(&served.entry.settings.policy.topic).map_err(errors::of_node)?;
            let entries = settings::describe(
                &own,
                broker.options.backstop_max_age_ms,
                broker.options.segment_bytes,
                broker.store(),
            );
            Ok(entries.into_iter().map(|setting| config(setting, with_synonyms)).collect())
        }
        BROKER => {
            check_broker(name)?;
            Ok(static_configs(broker)
                .chain(global_values(broker).map(|setting| config(setting, with_synonyms)))
                .collect())
        }
        other => Err((ResponseError::InvalidRequest, format!("unsupported resource type {other}"))),
    }
}

pub(super) fn check_broker(name: &str) -> Result<(), errors::Refused> {
    if name.is_empty() || name == NODE.to_string() {
        return Ok(());
    }
    Err((ResponseError::InvalidRequest, format!("unknown broker {name}: the only broker ID is {NODE}")))
}

/// The values that apply to a topic without a policy, under their broker config names.
fn global_values(broker: &Broker) -> impl Iterator<Item = ConfigEntry> {
    let global = broker.node.settings_with(&strandline::Topic::new("any").expect("a short name"), Default::default());
    let renamed = settings::describe(&global, None, broker.options.segment_bytes, broker.store())
        .into_iter()
        .filter_map(|entry| {
            let (name, _) = settings::BROKER_SETTINGS.into_iter().find(|(_, config)| *config == entry.name)?;
            Some(ConfigEntry { name, ..entry })
        });
    let rounded = [("log.retention.minutes", 60_000), ("log.retention.hours", 3_600_000)].map(|(name, unit_ms)| {
        let value = global.effective.max_age_ms.value.map_or("-1".to_owned(), |ms| ms.div_ceil(unit_ms).to_string());
        ConfigEntry { name, kind: Kind::Int, value, source: Source::Default, synonyms: Vec::new() }
    });
    renamed.chain(rounded)
}

fn config(setting: ConfigEntry, with_synonyms: bool) -> DescribeConfigsResourceResult {
    let synonym = |(name, value, source): (String, String, Source)| {
        DescribeConfigsSynonym::default()
            .with_name(StrBytes::from_string(name))
            .with_value(Some(StrBytes::from_string(value)))
            .with_source(source as i8)
    };
    let synonyms = if with_synonyms { setting.synonyms } else { Vec::new() };
    DescribeConfigsResourceResult::default()
        .with_name(StrBytes::from_static_str(setting.name))
        .with_value(Some(StrBytes::from_string(setting.value)))
        .with_config_source(setting.source as i8)
        .with_config_type(setting.kind as i8)
        .with_synonyms(synonyms.into_iter().map(synonym).collect())
}

/// The startup options, as read-only broker configs.
fn static_configs(broker: &Broker) -> impl Iterator<Item = DescribeConfigsResourceResult> {
    let Limits { connections_max, fetch_bytes_max, .. } = broker.limits;
    let settings = [
        ("auto.create.topics.enable", broker.options.creates_topics.to_string(), Kind::Boolean),
        ("broker.id", NODE.to_string(), Kind::Int),
        ("default.replication.factor", "1".to_owned(), Kind::Int),
        ("fetch.max.bytes", fetch_bytes_max.to_string(), Kind::Int),
        ("log.segment.bytes", broker.options.segment_bytes.to_string(), Kind::Int),
        ("max.connections", connections_max.to_string(), Kind::Int),
        ("min.insync.replicas", "1".to_owned(), Kind::Int),
        ("node.id", NODE.to_string(), Kind::Int),
        ("num.partitions", broker.options.partitions.to_string(), Kind::Int),
        ("offsets.retention.minutes", "10080".to_owned(), Kind::Int),
        ("offsets.topic.replication.factor", "1".to_owned(), Kind::Int),
    ];
    let entry = |(name, value, kind)| ConfigEntry { name, kind, value, source: Source::Process, synonyms: Vec::new() };
    settings.into_iter().map(entry).map(|setting| config(setting, false).with_read_only(true))
}
