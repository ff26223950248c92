//! Suggestions for unknown names. A wrong one could make an operator set a limit that deletes data, so there is none
//! unless it is close and in the same unit.

/// Kafka's names without their `log.` prefix, with our setting, if there is one, and our policy field.
const KAFKA: [(&str, Option<&str>, &str); 16] = [
    ("retention.ms", Some("retention.max_age_ms"), "retention.max_age_ms"),
    ("retention.minutes", Some("retention.max_age_ms"), "retention.max_age_ms"),
    ("retention.hours", Some("retention.max_age_ms"), "retention.max_age_ms"),
    ("retention.bytes", Some("retention.max_bytes"), "retention.max_bytes"),
    ("segment.ms", Some("segment_max_age"), "retention.segment_max_age_ms"),
    ("roll.ms", Some("segment_max_age"), "retention.segment_max_age_ms"),
    ("roll.hours", Some("segment_max_age"), "retention.segment_max_age_ms"),
    ("segment.max.age.ms", Some("segment_max_age"), "retention.segment_max_age_ms"),
    ("local.retention.ms", Some("remote.local_max_age_ms"), "remote.local_max_age_ms"),
    ("local.retention.bytes", Some("remote.local_max_bytes"), "remote.local_max_bytes"),
    ("remote.storage.enable", Some("remote.enabled"), "remote.enabled"),
    ("cleanup.policy", None, "cleanup"),
    ("min.cleanable.dirty.ratio", None, "min_cleanable_dirty_ratio"),
    ("min.compaction.lag.ms", None, "min_compaction_lag_ms"),
    ("max.compaction.lag.ms", None, "max_compaction_lag_ms"),
    ("delete.retention.ms", None, "delete_retention_ms"),
];

/// The least similarity, from 0 to 1, of a suggestion.
const SIMILARITY_MIN: f64 = 0.7;

/// Longer names cannot be close to a known one.
pub(super) const NAME_BYTES_MAX: usize = 100;

/// Normalizes an environment variable, a TOML key or a Kafka property to lower case with dots.
fn normalize(name: &str) -> String {
    let name = name.to_lowercase().replace(['_', '-'], ".");
    name.trim_start_matches("strandline.").trim_start_matches("log.").to_owned()
}

/// The setting that `name` probably means.
pub(super) fn setting(name: &str) -> Option<&'static str> {
    match KAFKA.iter().find(|(kafka, ..)| *kafka == normalize(name)) {
        Some((_, setting, _)) => *setting,
        None => nearest(name, super::KNOBS.iter().map(|knob| knob.name)),
    }
}

/// The policy field that `name` probably means.
pub(crate) fn policy_field(name: &str) -> Option<&'static str> {
    let kafka = KAFKA.iter().find(|(kafka, ..)| *kafka == normalize(name));
    kafka.map(|(.., field)| *field).or_else(|| nearest(name, KAFKA.iter().map(|(.., field)| *field)))
}

fn nearest(name: &str, known: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    // Comparing takes time in proportion to the length.
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let name = normalize(name);
    let has = |name: &str, words: &[&str]| name.split('.').any(|word| words.contains(&word));
    let (time, size) = (["ms", "age", "time", "seconds", "minutes", "hours", "days"], ["bytes", "size", "mb", "gb"]);
    let similarity = |known: &str| {
        let known = normalize(known);
        if has(&name, &time) && has(&known, &size) || has(&name, &size) && has(&known, &time) {
            return 0.0;
        }
        let without_table = if known.ends_with(&format!(".{name}")) && !known.ends_with(&format!(".local.{name}")) {
            SIMILARITY_MIN
        } else {
            0.0
        };
        strsim::normalized_damerau_levenshtein(&name, &known).max(without_table)
    };
    let best = known.map(|known| (similarity(known), known)).max_by(|one, other| one.0.total_cmp(&other.0));
    best.filter(|(similarity, _)| *similarity >= SIMILARITY_MIN).map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggestion_has_the_same_meaning_or_there_is_none() {
        for (typed, meant) in [
            ("retention.ms", Some("retention.max_age_ms")),
            ("log.retention.hours", Some("retention.max_age_ms")),
            ("STRANDLINE_RETENTION_MS", Some("retention.max_age_ms")),
            ("retention.max_age", Some("retention.max_age_ms")),
            ("max_age_ms", Some("retention.max_age_ms")),
            ("retention.bytes", Some("retention.max_bytes")),
            ("retention.max_size", Some("retention.max_bytes")),
            ("log.segment.bytes", Some("segment_bytes")),
            ("Segment-Bytes", Some("segment_bytes")),
            ("cleanup.policy", None),
            ("num.io.threads", None),
        ] {
            assert_eq!(setting(typed), meant, "{typed}");
        }
        assert_ne!(setting("retention.max_days"), Some("retention.max_bytes"));
        assert_eq!(
            ["cleanup.policy", "max_bytes", "colour"].map(policy_field),
            [Some("cleanup"), Some("retention.max_bytes"), None]
        );
    }
}
