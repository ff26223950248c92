//! The topic configs that the broker applies to each Produce request. The store keeps them as policy fields.

use strandline::{Codec, Config, Policies, Store, Topic};

pub(crate) const COMPRESSION: &str = "compression.type";
pub(crate) const MESSAGE_BYTES: &str = "max.message.bytes";
pub(crate) const TIMESTAMP_TYPE: &str = "message.timestamp.type";
pub(crate) const IN_SYNC: &str = "min.insync.replicas";
/// Kafka's default for `max.message.bytes`.
pub(crate) const KAFKA_MESSAGE_BYTES: u32 = 1_048_588;

const CODECS: [(&str, Codec); 5] = [
    ("uncompressed", Codec::None),
    ("gzip", Codec::Gzip),
    ("snappy", Codec::Snappy),
    ("lz4", Codec::Lz4),
    ("zstd", Codec::Zstd),
];

#[derive(Clone, Copy)]
pub(crate) struct ProduceRules {
    /// `None` keeps the producer's.
    pub codec: Option<Codec>,
    pub append_time_ms: Option<i64>,
    pub bytes_max: usize,
}

impl ProduceRules {
    pub fn of(store: &Store, topic: &Topic) -> ProduceRules {
        let policies = store.policies().stored();
        let field = |name| host_field(&policies, topic, name);
        ProduceRules {
            codec: field(COMPRESSION).and_then(codec),
            append_time_ms: field(TIMESTAMP_TYPE)
                .filter(|kind| kind.eq_ignore_ascii_case("LogAppendTime"))
                .map(|_| store.now().wall_ms as i64),
            bytes_max: field(MESSAGE_BYTES).and_then(|bytes| bytes.parse().ok()).unwrap_or(usize::MAX),
        }
    }
}

/// A field of the topic's policy, or else the global one.
fn host_field<'a>(policies: &'a Policies, topic: &Topic, name: &str) -> Option<&'a str> {
    let own = policies.bindings.get(topic).and_then(|policy| policies.definitions.get(policy)?.host.get(name));
    own.or(policies.global.host.get(name))?.as_deref()
}

fn codec(name: &str) -> Option<Codec> {
    CODECS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, codec)| *codec)
}

pub(crate) fn default_value(config: &Config, field: &str) -> Option<String> {
    Some(match field {
        COMPRESSION => "producer".to_owned(),
        MESSAGE_BYTES => config.batch_bytes_max.to_string(),
        TIMESTAMP_TYPE => "CreateTime".to_owned(),
        IN_SYNC => "1".to_owned(),
        _ => return None,
    })
}

pub(crate) fn check(config: &Config, field: &str, value: &str) -> Result<(), String> {
    let (is, limit) = (|word: &str| word.eq_ignore_ascii_case(value), config.batch_bytes_max);
    Err(match field {
        COMPRESSION if !is("producer") && codec(value).is_none() => {
            "use producer, uncompressed, gzip, snappy, lz4 or zstd".to_owned()
        }
        TIMESTAMP_TYPE if !is("CreateTime") && !is("LogAppendTime") => "use CreateTime or LogAppendTime".to_owned(),
        IN_SYNC if !is("1") => "a single broker has only 1 replica".to_owned(),
        MESSAGE_BYTES if !value.parse().is_ok_and(|bytes: u32| bytes <= limit) => {
            format!("use at most {limit}, or restart the broker with a larger batch_bytes_max")
        }
        _ => return Ok(()),
    })
}
