//! Kafka's admin requests, and how they map to the store's policies.

use crate::common::{Running, create, create_request, fetch, name, produce, start, text, versions};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    AlterConfigsRequest, ApiKey, CreatePartitionsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
    DescribeClusterRequest, DescribeConfigsRequest, DescribeLogDirsRequest, IncrementalAlterConfigsRequest,
    alter_configs_request, incremental_alter_configs_request,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::policy::FieldValue;
use strandline::{
    Bound, CompactionFilter, Fields, Merge, Policy, RangeNumber, Rewritten, SharedFilter, StoredRecord, Topic,
};
use strandline_kafka::{BatchHeader, own};
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_testkit::kafka::Client;

const TOPIC: i8 = 2;

/// The value, source and synonyms of each topic config.
type Settings = BTreeMap<String, (String, i8, Vec<String>)>;

pub(crate) fn describe_request(topic: &str) -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(topic))
        .with_configuration_keys(None);
    DescribeConfigsRequest::default().with_resources(vec![resource]).with_include_synonyms(true)
}

pub(crate) fn describe(client: &mut Client, topic: &str) -> Settings {
    let response = client.request(4, &describe_request(topic)).expect("a response");
    let configs = response.results[0].configs.iter().map(|config| {
        let value = config.value.as_ref().expect("a value").to_string();
        let synonyms = config.synonyms.iter().map(|synonym| synonym.name.to_string()).collect();
        (config.name.to_string(), (value, config.config_source, synonyms))
    });
    configs.collect()
}

/// Changes one setting: 0 sets, 1 deletes, 2 appends, 3 subtracts.
pub(crate) fn change_request(topic: &str, operation: i8, setting: &str, value: &str) -> IncrementalAlterConfigsRequest {
    let config = incremental_alter_configs_request::AlterableConfig::default()
        .with_name(text(setting))
        .with_config_operation(operation)
        .with_value(Some(text(value)));
    let resource = incremental_alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(topic))
        .with_configs(vec![config]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

/// Changes one config, and returns the error code and message.
pub(crate) fn change(client: &mut Client, topic: &str, operation: i8, setting: &str, value: &str) -> (i16, String) {
    let response = client.request(1, &change_request(topic, operation, setting, value));
    let response = &response.expect("a response").responses[0];
    (response.error_code, response.error_message.as_ref().map(ToString::to_string).unwrap_or_default())
}

pub(crate) fn alter_request(topic: &str, configs: &[(&str, &str)]) -> AlterConfigsRequest {
    let config = |(setting, value): &(&str, &str)| {
        alter_configs_request::AlterableConfig::default().with_name(text(setting)).with_value(Some(text(value)))
    };
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(topic))
        .with_configs(configs.iter().map(config).collect());
    AlterConfigsRequest::default().with_resources(vec![resource])
}

pub(crate) fn alter(client: &mut Client, topic: &str, configs: &[(&str, &str)]) -> i16 {
    client.request(2, &alter_request(topic, configs)).expect("a response").responses[0].error_code
}

pub(crate) fn keyed(key: &str, value: Option<&[u8]>) -> Vec<u8> {
    own::batch(0, [(Some(1), Some(key.as_bytes()), value, &[][..])])
}

#[test]
fn settings_are_a_policy_of_the_topic_and_read_back_with_their_source() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    assert_eq!(create(client, "t", 1, &[("retention.ms", "60000"), ("segment.bytes", "2097152")]), 0);
    let settings = describe(client, "t");
    assert_eq!(settings["retention.ms"], ("60000".into(), 1, vec!["topic:t: retention.max_age_ms".into()]));
    assert_eq!(settings["segment.bytes"].0, "2097152");
    assert_eq!(settings["retention.bytes"].0, "-1");
    assert_eq!((settings["cleanup.policy"].0.as_str(), settings["cleanup.policy"].1), ("delete", 5));
    assert_eq!(
        (settings["remote.storage.enable"].0.as_str(), settings["local.retention.ms"].0.as_str()),
        ("false", "-2")
    );
    assert_eq!(settings.len(), 38);

    // Off, a number and unset are three distinct states.
    assert_eq!(change(client, "t", 0, "retention.ms", "-1").0, 0);
    assert_eq!(change(client, "t", 2, "cleanup.policy", "compact").0, 0);
    let global = Policy { max_age_ms: Bound::Is(5), ..Policy::default() };
    broker.store.policies().set_global(&global, "test").expect("set");
    let settings = describe(client, "t");
    assert_eq!((settings["retention.ms"].0.as_str(), settings["retention.ms"].2.len()), ("-1", 2));
    assert_eq!(settings["cleanup.policy"].0, "delete,compact");
    assert_eq!(change(client, "t", 1, "retention.ms", "").0, 0);
    assert_eq!((describe(client, "t")["retention.ms"].0.as_str(), describe(client, "t")["retention.ms"].1), ("5", 3));

    // AlterConfigs resets the configs that it omits.
    assert_eq!(alter(client, "t", &[("retention.bytes", "0")]), 0);
    let settings = describe(client, "t");
    assert_eq!((settings["retention.bytes"].0.as_str(), settings["cleanup.policy"].0.as_str()), ("0", "delete"));
    assert_eq!(settings["segment.bytes"].0, "4194304");
}

#[test]
fn invalid_configs_are_rejected_and_change_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let invalid = ResponseError::InvalidConfig.code();
    let before = describe(client, "t");
    for (setting, value) in [
        ("flush.ms", "1"),
        ("retention.ms", "1h"),
        ("segment.ms", "0"),
        ("min.cleanable.dirty.ratio", "1.5"),
        ("cleanup.policy", "burn"),
        ("segment.bytes", "10"),
    ] {
        let (code, message) = change(client, "t", 0, setting, value);
        assert_eq!(code, invalid, "{setting}");
        assert!(!message.is_empty());
        assert_eq!(create(client, "u", 1, &[(setting, value)]), invalid, "{setting}");
    }
    assert_eq!(describe(client, "t"), before);
    assert!(describe(client, "u").is_empty(), "no topic was made");
    // Rejections are audited, as on every interface: 6 configs for each of two topics.
    let audit = std::fs::read_to_string(dir.path().join("audit/0.jsonl")).expect("an audit log");
    let refused = audit.lines().filter(|line| line.contains("\"refused\"") && line.contains("kafka@")).count();
    assert_eq!(refused, 12, "{audit}");
    let only_checked = create_request("u", 1, &[("min.insync.replicas", "2")]).with_validate_only(true);
    let checked = client.request(5, &only_checked).expect("a response");
    assert_eq!(checked.topics[0].error_code, invalid, "validate_only reports the error");
    let again = std::fs::read_to_string(dir.path().join("audit/0.jsonl")).expect("an audit log");
    assert_eq!(again, audit, "validation is not audited");
}

/// The size is validated on every interface, and applies to logs that are already open.
#[test]
fn the_segment_size_follows_policy_changes_from_any_interface() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let (topic, policies) = (Topic::new("t").expect("a valid name"), broker.store.policies());
    let sized = |bytes: &str| Fields::new().with("segment.bytes", FieldValue::Text(bytes.to_owned()));
    let refused = policies.define("small", sized("10"), "test").expect_err("below Kafka's minimum").to_string();
    assert!(refused.contains("segment.bytes") && refused.contains("10"), "{refused}");
    policies.define("small", sized("2097152"), "test").expect("defined");
    policies.bind(&topic, "small", "test").expect("bound");
    let since = Instant::now();
    let is_small = || {
        let logs = broker.store.inventory().expect("readable").remove(&topic).expect("the topic");
        logs[0].segments.last().is_some_and(|segment| segment.file_bytes == 2 << 20)
    };
    while !is_small() {
        assert!(since.elapsed() < Duration::from_secs(30), "the segment size did not change");
        assert_eq!(produce(client, "t", keyed("k", Some(&[7; 500_000]))).error_code, 0);
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_shared_policy_is_not_changed_through_one_of_its_topics() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let short = Policy { max_age_ms: Bound::Is(1_000), ..Policy::default() };
    broker.store.policies().define("short", &short, "test").expect("defined");
    broker.store.policies().bind(&Topic::new("t").expect("a valid name"), "short", "test").expect("bound");
    let (code, message) = change(client, "t", 0, "retention.ms", "1");
    assert_eq!(code, ResponseError::PolicyViolation.code());
    assert!(message.contains("policy short"), "{message}");
    assert_eq!(describe(client, "t")["retention.ms"].2, ["short: retention.max_age_ms"]);
}

#[test]
fn a_topic_is_extended_trimmed_and_deleted_with_its_configs() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[("retention.ms", "1")]);
    let mut grow = |count: i32| {
        let wanted = CreatePartitionsTopic::default().with_name(name("t")).with_count(count).with_assignments(None);
        client.request(2, &CreatePartitionsRequest::default().with_topics(vec![wanted])).expect("a response").results[0]
            .error_code
    };
    assert_eq!(
        [grow(1), grow(3), grow(3)],
        [ResponseError::InvalidPartitions.code(), 0, ResponseError::InvalidPartitions.code()]
    );
    for _ in 0..5 {
        produce(client, "t", keyed("k", Some(b"v")));
    }
    let mut trim = |before: i64| {
        let partition = DeleteRecordsPartition::default().with_offset(before);
        let topic = DeleteRecordsTopic::default().with_name(name("t")).with_partitions(vec![partition]);
        let response =
            client.request(2, &DeleteRecordsRequest::default().with_topics(vec![topic])).expect("a response");
        (response.topics[0].partitions[0].error_code, response.topics[0].partitions[0].low_watermark)
    };
    assert_eq!(
        [trim(2), trim(1), trim(6), trim(-1)],
        [(0, 2), (0, 2), (ResponseError::OffsetOutOfRange.code(), -1), (0, 5)]
    );
    assert_eq!(fetch(client, "t", 4).error_code, ResponseError::OffsetOutOfRange.code());
    let audit = std::fs::read_to_string(dir.path().join("audit/routine-0.jsonl")).expect("an audit log");
    assert_eq!(
        audit.lines().filter(|line| line.contains("log_trimmed") && line.contains("kafka@")).count(),
        3,
        "{audit}"
    );

    let dirs = client.request(4, &DescribeLogDirsRequest::default().with_topics(None)).expect("a response");
    // The broker's own topics appear there sooner or later.
    let listed = dirs.results[0].topics.iter().find(|topic| topic.name == name("t")).expect("the topic");
    assert_eq!((&*dirs.results[0].log_dir, listed.partitions.len()), ("here", 3));

    let request = DeleteTopicsRequest::default().with_topic_names(vec![name("t"), name("none")]);
    let response = client.request(5, &request).expect("a response");
    let codes: Vec<i16> = response.responses.iter().map(|response| response.error_code).collect();
    assert_eq!(codes, [0, ResponseError::UnknownTopicOrPartition.code()]);
    assert!(broker.store.policies().list().expect("a list").definitions.is_empty());
    assert_eq!(create(client, "t", 1, &[]), 0, "its name is free again");
    assert_eq!(describe(client, "t")["retention.ms"].0, "-1");
}

/// A config change opens all of the topic's logs, and opening a deleted log would recreate it.
#[test]
fn a_topic_that_is_changed_while_it_is_deleted_stays_deleted() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    for round in 0..20 {
        assert_eq!(create(client, "t", 8, &[]), 0, "round {round}");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // At another moment of the deletion each time.
                std::thread::sleep(Duration::from_micros(300 * round));
                change(&mut broker.client(), "t", 0, "segment.bytes", "2097152")
            });
            let request = DeleteTopicsRequest::default().with_topic_names(vec![name("t")]);
            assert_eq!(client.request(5, &request).expect("a response").responses[0].error_code, 0);
        });
        assert_eq!(broker.store.topics().expect("a list").len(), 0, "round {round}");
    }
}

#[test]
fn a_compacted_topic_needs_keys_and_keeps_the_newest_of_each() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "table", 1, &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")]);
    let keyless = own::batch(0, [(None, None, Some(&b"v"[..]), &[][..])]);
    assert_eq!(produce(client, "table", keyless).error_code, ResponseError::InvalidRecord.code());
    for round in 0..3 {
        for key in ["a", "b", "c"] {
            produce(client, "table", keyed(key, Some(format!("{key}{round}").as_bytes())));
        }
    }
    compact(&broker, "table");
    drop(broker);
    // The latest batches are served uncompacted from the cache until a restart or further appends.
    let broker = start(dir.path());
    let records = fetch(&mut broker.client(), "table", 0).records.expect("records");
    let values = records.windows(2).filter(|two| b"abc".contains(&two[0]) && two[1].is_ascii_digit());
    assert_eq!(values.map(String::from_utf8_lossy).collect::<Vec<_>>(), ["a2", "b2", "c2"]);
    assert_eq!(records.first_chunk(), Some(&6_i64.to_be_bytes()), "at their old offsets");
}

/// A compaction filter that drops every record.
struct DropAll;

impl CompactionFilter for DropAll {
    fn begin(&mut self, _: &strandline::format::batch::BatchHeader, _: bool) {}

    fn keeps(&mut self, _: &StoredRecord<'_>) -> bool {
        false
    }
}

/// Without a batch that advances its offset, a consumer that reads to the end would wait forever.
#[test]
fn a_client_reaches_the_end_of_a_log_whose_last_records_were_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    create(&mut broker.client(), "t", 1, &[("cleanup.policy", "compact")]);
    for _ in 0..3 {
        produce(&mut broker.client(), "t", keyed("k", None));
    }
    // Remove every record, as when the last tombstones expire.
    let log = broker
        .store
        .find(&Topic::new("t").expect("a valid name"), RangeNumber::default())
        .expect("found")
        .expect("there");
    log.seal().wait().expect("sealed");
    let (compacting, info) = broker.store.compacting(log.id()).expect("a log");
    let seqs: Vec<_> = info.segments.iter().filter(|one| one.sealed_at_ms.is_some()).map(|one| one.seq).collect();
    let filter: SharedFilter = Arc::new(antidote::Mutex::new(DropAll));
    let rewritten = compacting.rewrite_while(&seqs, &filter, Merge::Always, || true, |_| true).expect("rewritten");
    assert!(matches!(rewritten, Rewritten::Done { .. }), "{rewritten:?}");
    drop((compacting, log));
    drop(broker);
    let broker = start(dir.path());
    let client = &mut broker.client();
    let read = fetch(client, "t", 1);
    assert_eq!((read.error_code, read.high_watermark), (0, 3));
    let header = BatchHeader::read(&read.records.expect("records")).expect("a batch");
    assert_eq!((header.base, header.last, header.records, header.control), (2, 0, 1, true), "the next offset is 3");
    let old = client
        .request(4, &crate::common::fetch_request("t", 1, 0, 0))
        .expect("a response")
        .responses
        .remove(0)
        .partitions
        .remove(0);
    let header = BatchHeader::read(&old.records.expect("records")).expect("a batch");
    assert_eq!((header.base, header.last), (0, 2), "its one record is below the fetch offset");
    assert_eq!(fetch(client, "t", 3).records.as_deref(), Some(&b""[..]));
}

/// Seals the topic's active segment and waits until it is compacted.
fn compact(broker: &Running, topic: &str) {
    let log = broker.store.find(&Topic::new(topic).expect("a valid name"), RangeNumber::default());
    let log = log.expect("found").expect("there");
    log.seal().wait().expect("sealed");
    let sweeper = Sweeper::start(broker.store.clone(), Schedule::default()).expect("a sweeper");
    let deadline = Instant::now() + Duration::from_secs(20);
    while log.stats().wait().expect("stats").cleaned.is_none_or(|cleaned| cleaned.to < log.latest()) {
        sweeper.nudge();
        assert!(Instant::now() < deadline, "not compacted");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn every_supported_version_gets_a_response() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let versions = versions(client);
    let unknown = ResponseError::UnknownTopicOrPartition.code();
    for version in versions(ApiKey::CreatePartitions) {
        let wanted = CreatePartitionsTopic::default().with_name(name("none")).with_count(2).with_assignments(None);
        let response = client.request(version, &CreatePartitionsRequest::default().with_topics(vec![wanted]));
        assert_eq!(response.expect("a response").results[0].error_code, unknown);
    }
    for version in versions(ApiKey::DeleteRecords) {
        let topic = DeleteRecordsTopic::default().with_name(name("none")).with_partitions(vec![Default::default()]);
        let response = client.request(version, &DeleteRecordsRequest::default().with_topics(vec![topic]));
        assert_eq!(response.expect("a response").topics[0].partitions[0].error_code, unknown);
    }
    for version in versions(ApiKey::DeleteTopics) {
        let request = match version {
            6 => DeleteTopicsRequest::default()
                .with_topics(vec![DeleteTopicState::default().with_name(Some(name("none")))]),
            _ => DeleteTopicsRequest::default().with_topic_names(vec![name("none")]),
        };
        assert_eq!(client.request(version, &request).expect("a response").responses[0].error_code, unknown);
    }
    for (topic, error) in [("t", 0), ("none", unknown)] {
        for version in versions(ApiKey::DescribeConfigs) {
            let resource = DescribeConfigsResource::default().with_resource_type(TOPIC).with_resource_name(text(topic));
            let request = DescribeConfigsRequest::default().with_resources(vec![resource]).with_include_synonyms(true);
            assert_eq!(client.request(version, &request).expect("a response").results[0].error_code, error);
        }
        for version in versions(ApiKey::AlterConfigs) {
            let resource = alter_configs_request::AlterConfigsResource::default()
                .with_resource_type(TOPIC)
                .with_resource_name(text(topic));
            let request = AlterConfigsRequest::default().with_resources(vec![resource]);
            assert_eq!(client.request(version, &request).expect("a response").responses[0].error_code, error);
        }
        for version in versions(ApiKey::IncrementalAlterConfigs) {
            let resource = incremental_alter_configs_request::AlterConfigsResource::default()
                .with_resource_type(TOPIC)
                .with_resource_name(text(topic));
            let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
            assert_eq!(client.request(version, &request).expect("a response").responses[0].error_code, error);
        }
    }
    for version in versions(ApiKey::DescribeLogDirs) {
        let response =
            client.request(version, &DescribeLogDirsRequest::default().with_topics(None)).expect("a response");
        assert_eq!(response.results[0].topics.len(), 1);
    }
    for version in versions(ApiKey::DescribeCluster) {
        assert_eq!(client.request(version, &DescribeClusterRequest::default()).expect("a response").brokers.len(), 1);
    }
}
