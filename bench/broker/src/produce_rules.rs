//! The topic configs that the broker applies to each Produce request. The store keeps them as policy fields.

use strandline::{Codec, Config};
use strandline_sweeper::node::TopicSettings;

pub(crate) const COMPRESSION: &str = "compression.type";
pub(crate) const MESSAGE_BYTES: &str = "max.message.bytes";
pub(crate) const TIMESTAMP_TYPE: &str = "message.timestamp.type";
pub(crate) const IN_SYNC: &str = "min.insync.replicas";
pub(crate) const BEFORE_MS: &str = "message.timestamp.before.max.ms";
pub(crate) const AFTER_MS: &str = "message.timestamp.after.max.ms";

/// The highest `max.message.bytes` with the default settings, and the commit size that fits it.
const LARGE_MESSAGE_BYTES: u32 = (8 << 20) + 12;
const LARGE_COMMIT_BYTES: u32 = (8 << 20) + (16 << 10);

/// Kafka's default for `max.message.bytes`.
pub(crate) const KAFKA_MESSAGE_BYTES: u32 = 1_048_588;

const CODECS: [(&str, Codec); 5] = [
    ("uncompressed", Codec::None),
    ("gzip", Codec::Gzip),
    ("snappy", Codec::Snappy),
    ("lz4", Codec::Lz4),
    ("zstd", Codec::Zstd),
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct ProduceRules {
    /// `None` keeps the producer's codec.
    pub codec: Option<Codec>,
    /// The timestamp to set, for a topic with `LogAppendTime`.
    pub append_time_ms: Option<i64>,
    /// `None` leaves it to the store's limit.
    pub bytes_max: Option<usize>,
    /// The earliest and latest record timestamp that is accepted, if they are limited.
    pub timestamps: Option<(i64, i64)>,
    pub needs_keys: bool,
}

impl ProduceRules {
    /// A topic's rules, with times relative to now. [`ProduceRules::at`] makes them absolute.
    pub(crate) fn of(settings: &TopicSettings, config: &Config) -> ProduceRules {
        let field = |name| settings.host_field(name);
        let append_time_ms = field(TIMESTAMP_TYPE).filter(|kind| kind.eq_ignore_ascii_case("LogAppendTime")).map(|_| 0);
        let [before_ms, after_ms] =
            [BEFORE_MS, AFTER_MS].map(|name| field(name).and_then(|ms| ms.parse().ok()).unwrap_or(i64::MAX));
        let is_limited = append_time_ms.is_none() && before_ms.min(after_ms) < i64::MAX;
        ProduceRules {
            codec: field(COMPRESSION).and_then(codec),
            append_time_ms,
            bytes_max: field(MESSAGE_BYTES)
                .and_then(|bytes| Some(message_bytes_max(config).min(bytes.parse().ok()?) as usize)),
            timestamps: is_limited.then_some((before_ms.saturating_neg(), after_ms)),
            needs_keys: settings.effective.cleanup.value.compacts(),
        }
    }

    pub(crate) fn at(self, now_ms: impl Fn() -> i64) -> ProduceRules {
        let shifted = |ms: i64| ms.saturating_add(now_ms());
        let timestamps = self.timestamps.map(|(earliest, latest)| (shifted(earliest), shifted(latest)));
        ProduceRules { append_time_ms: self.append_time_ms.map(shifted), timestamps, ..self }
    }
}

/// Lets topics raise `max.message.bytes`, unless the sizes are configured or memory is too tight for the buffers.
pub(crate) fn with_large_commits(config: Config) -> Config {
    let raised = Config { commit_bytes_max: LARGE_COMMIT_BYTES, ..config.clone() };
    let has_memory = strandline_disk::host::memory_limit()
        .is_none_or(|bytes| bytes / 8 >= (config.shards as u64).saturating_mul(config.arena_bytes as u64));
    if config.commit_bytes_max == Config::new("").commit_bytes_max && has_memory && raised.clone().check().is_ok() {
        raised
    } else {
        config
    }
}

fn message_bytes_max(config: &Config) -> u32 {
    let fits =
        config.commit_bytes_max >= LARGE_COMMIT_BYTES && config.outstanding_bytes_max >= LARGE_COMMIT_BYTES as usize;
    if fits && config.batch_bytes_max == KAFKA_MESSAGE_BYTES { LARGE_MESSAGE_BYTES } else { config.batch_bytes_max }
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
        BEFORE_MS | AFTER_MS => i64::MAX.to_string(),
        _ => return None,
    })
}

pub(crate) fn check(config: &Config, field: &str, value: &str) -> Result<(), String> {
    let (is, limit) = (|word: &str| word.eq_ignore_ascii_case(value), message_bytes_max(config));
    Err(match field {
        COMPRESSION if !is("producer") && codec(value).is_none() => {
            "use producer, uncompressed, gzip, snappy, lz4 or zstd".to_owned()
        }
        TIMESTAMP_TYPE if !is("CreateTime") && !is("LogAppendTime") => "use CreateTime or LogAppendTime".to_owned(),
        BEFORE_MS | AFTER_MS if !value.parse().is_ok_and(|ms: i64| ms >= 0) => {
            "use a whole number of milliseconds".to_owned()
        }
        IN_SYNC if !is("1") => "a single broker has only 1 replica".to_owned(),
        MESSAGE_BYTES if !value.parse().is_ok_and(|bytes: u32| bytes <= limit) => {
            format!("use at most {limit}, or restart the broker with a larger batch_bytes_max")
        }
        _ => return Ok(()),
    })
}
