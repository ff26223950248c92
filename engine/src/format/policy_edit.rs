//! Policy edits and their encoding: kinds 18 to 23, 28 and 29 of docs/internals/format.md.

use super::edit::EditError;
use super::field::{Reader, Writer};
use crate::id::Topic;
use crate::policy::{
    Bound, Cleanup, HOST_FIELD_BYTES_MAX, HOST_FIELDS_MAX, HOST_VALUE_BYTES_MAX, Levels, POLICY_NAME_BYTES_MAX, Policy,
    PolicyName, RATIO_MAX, SEGMENT_MAX_AGE_MS_MIN,
};

/// A policy change in the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyEdit {
    /// A policy was defined or replaced.
    Defined {
        /// Its name.
        name: PolicyName,
        /// The full definition.
        policy: Policy,
    },
    /// A policy was deleted. Topics may still be bound to it.
    Deleted {
        /// Its name.
        name: PolicyName,
    },
    /// A topic was bound to a policy. Ignored if the topic has no log.
    Bound {
        /// The topic.
        topic: Topic,
        /// The policy's name.
        name: PolicyName,
    },
    /// A topic was unbound.
    Unbound {
        /// The topic.
        topic: Topic,
    },
    /// The global values were replaced.
    Global {
        /// The full set of values.
        policy: Policy,
    },
    /// An upgrade was finalized.
    Finalized {
        /// The levels, none lower than before.
        levels: Levels,
    },
}

/// The most text fields in a stored policy: the application's, plus those of tiered storage.
const STORED_FIELDS_MAX: usize = HOST_FIELDS_MAX + crate::policy::TIERING_FIELDS.len();

/// The bytes of a bound: its state and its number.
const BOUND_BYTES: usize = 1 + 8;

/// The size of a policy's compaction fields: the cleanup policy and four bounds.
const COMPACTION_BYTES: usize = 1 + 4 * BOUND_BYTES;

/// The size of the largest policy edit. Checkpoint frames fill well only if no edit takes more than half of one.
pub(super) const POLICY_EDIT_BYTES_MAX: usize = 5
    + 2
    + POLICY_NAME_BYTES_MAX
    + 3 * BOUND_BYTES
    + COMPACTION_BYTES
    + 2
    + STORED_FIELDS_MAX * (2 + HOST_FIELD_BYTES_MAX + 1 + 2 + HOST_VALUE_BYTES_MAX);

const _: () = assert!(POLICY_EDIT_BYTES_MAX <= 8 << 10);

impl PolicyEdit {
    pub(super) fn kind(&self) -> u8 {
        match self {
            // A policy without compaction fields keeps the old kind, which releases without compaction can read.
            PolicyEdit::Defined { policy, .. } if policy.speaks_of_compaction() => 28,
            PolicyEdit::Global { policy } if policy.speaks_of_compaction() => 29,
            PolicyEdit::Defined { .. } => 18,
            PolicyEdit::Deleted { .. } => 19,
            PolicyEdit::Bound { .. } => 20,
            PolicyEdit::Unbound { .. } => 21,
            PolicyEdit::Global { .. } => 22,
            PolicyEdit::Finalized { .. } => 23,
        }
    }

    /// The length of the fields, in bytes.
    #[expect(clippy::arithmetic_side_effects, reason = "names are bounded, and so are policies")]
    pub(super) fn fields_bytes(&self) -> usize {
        let name_bytes = |name: &PolicyName| 2 + name.as_str().len();
        let topic_bytes = |topic: &Topic| 2 + topic.as_bytes().len();
        match self {
            PolicyEdit::Defined { name, policy } => name_bytes(name) + policy_bytes(policy),
            PolicyEdit::Deleted { name } => name_bytes(name),
            PolicyEdit::Bound { topic, name } => topic_bytes(topic) + name_bytes(name),
            PolicyEdit::Unbound { topic } => topic_bytes(topic),
            PolicyEdit::Global { policy } => policy_bytes(policy),
            PolicyEdit::Finalized { .. } => 4 + 4,
        }
    }

    pub(super) fn write_fields(&self, writer: &mut Writer<'_>) {
        match self {
            PolicyEdit::Defined { name, policy } => {
                write_short(writer, name.as_str().as_bytes());
                write_policy(writer, policy);
            }
            PolicyEdit::Deleted { name } => write_short(writer, name.as_str().as_bytes()),
            PolicyEdit::Bound { topic, name } => {
                write_short(writer, topic.as_bytes());
                write_short(writer, name.as_str().as_bytes());
            }
            PolicyEdit::Unbound { topic } => write_short(writer, topic.as_bytes()),
            PolicyEdit::Global { policy } => write_policy(writer, policy),
            PolicyEdit::Finalized { levels } => {
                writer.u32(levels.fields);
                writer.u32(levels.bindings);
            }
        }
    }

    pub(super) fn read_fields(kind: u8, fields: &mut Reader<'_>) -> Result<PolicyEdit, EditError> {
        Ok(match kind {
            18 => PolicyEdit::Defined { name: read_name(fields)?, policy: read_policy(fields, false)? },
            19 => PolicyEdit::Deleted { name: read_name(fields)? },
            20 => PolicyEdit::Bound { topic: read_topic(fields)?, name: read_name(fields)? },
            21 => PolicyEdit::Unbound { topic: read_topic(fields)? },
            22 => PolicyEdit::Global { policy: read_policy(fields, false)? },
            23 => PolicyEdit::Finalized { levels: Levels { fields: read_u32(fields)?, bindings: read_u32(fields)? } },
            28 => PolicyEdit::Defined { name: read_name(fields)?, policy: read_policy(fields, true)? },
            29 => PolicyEdit::Global { policy: read_policy(fields, true)? },
            unknown => return Err(EditError::Kind(unknown)),
        })
    }
}

#[expect(clippy::arithmetic_side_effects, reason = "a policy is bounded")]
fn policy_bytes(policy: &Policy) -> usize {
    let texts = policy.text_fields();
    let host = texts.iter().map(|(name, value)| 2 + name.len() + 1 + 2 + value.as_ref().map_or(0, String::len));
    let compaction = if policy.speaks_of_compaction() { COMPACTION_BYTES } else { 0 };
    3 * BOUND_BYTES + compaction + 2 + host.sum::<usize>()
}

fn write_short(writer: &mut Writer<'_>, bytes: &[u8]) {
    writer.u16(bytes.len() as u16);
    writer.bytes(bytes);
}

fn write_bounds<const N: usize>(writer: &mut Writer<'_>, bounds: [Bound; N]) {
    for bound in bounds {
        let (state, number) = match bound {
            Bound::Inherit => (0, 0),
            Bound::Off => (1, 0),
            Bound::Is(number) => (2, number),
        };
        writer.u8(state);
        writer.u64(number);
    }
}

fn write_policy(writer: &mut Writer<'_>, policy: &Policy) {
    write_bounds(writer, [policy.max_age_ms, policy.max_bytes, policy.segment_max_age_ms]);
    if policy.speaks_of_compaction() {
        writer.u8(match policy.cleanup {
            None => 0,
            Some(Cleanup::Delete) => 1,
            Some(Cleanup::Compact) => 2,
            Some(Cleanup::CompactDelete) => 3,
        });
        write_bounds(writer, [policy.min_cleanable_dirty_ratio, policy.min_compaction_lag_ms]);
        write_bounds(writer, [policy.max_compaction_lag_ms, policy.delete_retention_ms]);
    }
    let texts = policy.text_fields();
    writer.u16(texts.len() as u16);
    for (name, value) in &texts {
        write_short(writer, name.as_bytes());
        writer.u8(u8::from(value.is_some()));
        write_short(writer, value.as_deref().unwrap_or_default().as_bytes());
    }
}

fn read_u32(fields: &mut Reader<'_>) -> Result<u32, EditError> {
    fields.u32().ok_or(EditError::Short)
}

fn read_text<'a>(fields: &mut Reader<'a>, name: &'static str) -> Result<&'a str, EditError> {
    let bytes = fields.short_bytes().ok_or(EditError::Short)?;
    std::str::from_utf8(bytes).map_err(|_| EditError::Field(name))
}

fn read_name(fields: &mut Reader<'_>) -> Result<PolicyName, EditError> {
    PolicyName::new(read_text(fields, "policy name")?).map_err(|_| EditError::Field("policy name"))
}

fn read_topic(fields: &mut Reader<'_>) -> Result<Topic, EditError> {
    Topic::new(fields.short_bytes().ok_or(EditError::Short)?).map_err(|_| EditError::Field("topic"))
}

fn read_bound(fields: &mut Reader<'_>) -> Result<Bound, EditError> {
    let state = fields.u8().ok_or(EditError::Short)?;
    match (state, fields.u64().ok_or(EditError::Short)?) {
        (0, 0) => Ok(Bound::Inherit),
        (1, 0) => Ok(Bound::Off),
        (2, number) => Ok(Bound::Is(number)),
        _ => Err(EditError::Field("bound")),
    }
}

fn read_cleanup(fields: &mut Reader<'_>) -> Result<Option<Cleanup>, EditError> {
    match fields.u8().ok_or(EditError::Short)? {
        0 => Ok(None),
        1 => Ok(Some(Cleanup::Delete)),
        2 => Ok(Some(Cleanup::Compact)),
        3 => Ok(Some(Cleanup::CompactDelete)),
        _ => Err(EditError::Field("cleanup")),
    }
}

/// Reads the compaction fields. At least one must be set, or the policy would have been written as the old kind.
fn read_compaction(fields: &mut Reader<'_>, policy: &mut Policy) -> Result<(), EditError> {
    policy.cleanup = read_cleanup(fields)?;
    policy.min_cleanable_dirty_ratio = read_bound(fields)?;
    policy.min_compaction_lag_ms = read_bound(fields)?;
    policy.max_compaction_lag_ms = read_bound(fields)?;
    policy.delete_retention_ms = read_bound(fields)?;
    match policy.min_cleanable_dirty_ratio {
        Bound::Is(thousandths) if thousandths > RATIO_MAX => Err(EditError::Field("dirty ratio")),
        _ if policy.crossed_lags().is_some() => Err(EditError::Field("compaction lags")),
        _ if !policy.speaks_of_compaction() => Err(EditError::Field("compaction")),
        _ => Ok(()),
    }
}

fn read_policy(fields: &mut Reader<'_>, speaks_of_compaction: bool) -> Result<Policy, EditError> {
    let mut policy = Policy {
        max_age_ms: read_bound(fields)?,
        max_bytes: read_bound(fields)?,
        segment_max_age_ms: read_bound(fields)?,
        ..Policy::default()
    };
    if matches!(policy.segment_max_age_ms, Bound::Is(age) if age < SEGMENT_MAX_AGE_MS_MIN) {
        return Err(EditError::Field("segment max age"));
    }
    if speaks_of_compaction {
        read_compaction(fields, &mut policy)?;
    }
    let count = fields.u16().ok_or(EditError::Short)?;
    if usize::from(count) > STORED_FIELDS_MAX {
        return Err(EditError::Field("host fields"));
    }
    let mut last = String::new();
    for _ in 0..count {
        let (name, value) = read_host_field(fields)?;
        // Names must be sorted and unique, so that each policy has exactly one encoding.
        if last >= name {
            return Err(EditError::Field("host fields"));
        }
        last.clone_from(&name);
        policy.set_text_field(name, value);
    }
    Ok(policy)
}

fn read_host_field(fields: &mut Reader<'_>) -> Result<(String, Option<String>), EditError> {
    let name = read_text(fields, "host field name")?;
    let is_on = fields.u8().ok_or(EditError::Short)?;
    let value = read_text(fields, "host field value")?;
    if name.is_empty() || name.len() > HOST_FIELD_BYTES_MAX {
        return Err(EditError::Field("host field name"));
    }
    match (is_on, value.len()) {
        (0, 0) => Ok((name.to_owned(), None)),
        (1, 1..=HOST_VALUE_BYTES_MAX) => Ok((name.to_owned(), Some(value.to_owned()))),
        _ => Err(EditError::Field("host field value")),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::any;
    use super::super::edit::Edit;
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn name(text: &str) -> PolicyName {
        PolicyName::new(text).expect("a name")
    }

    /// A policy with every state of a field, and its bytes as the table of docs/internals/format.md lays them out.
    fn policy() -> (Policy, Vec<u8>) {
        let host = BTreeMap::from([("rack".to_owned(), None), ("zone".to_owned(), Some("eu".to_owned()))]);
        let policy = Policy {
            max_age_ms: Bound::Is(0x0102_0304),
            max_bytes: Bound::Off,
            segment_max_age_ms: Bound::Inherit,
            host,
            ..Policy::default()
        };
        let bytes = [
            &[2, 4, 3, 2, 1, 0, 0, 0, 0][..],
            &[1, 0, 0, 0, 0, 0, 0, 0, 0],
            &[0; 9],
            &[2, 0],
            &[4, 0, b'r', b'a', b'c', b'k', 0, 0, 0],
            &[4, 0, b'z', b'o', b'n', b'e', 1, 2, 0, b'e', b'u'],
        ];
        (policy, bytes.concat())
    }

    /// The same policy, with the compaction fields after its three bounds.
    fn compacted() -> (Policy, Vec<u8>) {
        let (policy, bytes) = policy();
        let policy = Policy {
            cleanup: Some(Cleanup::CompactDelete),
            min_cleanable_dirty_ratio: Bound::Is(1_000),
            min_compaction_lag_ms: Bound::Is(1),
            max_compaction_lag_ms: Bound::Off,
            delete_retention_ms: Bound::Inherit,
            ..policy
        };
        let of_compaction = [
            &[3, 2, 0xe8, 3, 0, 0, 0, 0, 0, 0][..],
            &[2, 1, 0, 0, 0, 0, 0, 0, 0],
            &[1, 0, 0, 0, 0, 0, 0, 0, 0],
            &[0; 9],
        ];
        (policy, [&bytes[..27], &of_compaction.concat(), &bytes[27..]].concat())
    }

    /// One edit of every kind, with its bytes as the table of docs/internals/format.md lays them out.
    pub(in super::super) fn by_the_table() -> Vec<(Edit, Vec<u8>)> {
        let edit = |kind: u8, parts: &[&[u8]]| {
            let fields = parts.concat();
            [&[kind][..], &(fields.len() as u32).to_le_bytes(), &fields].concat()
        };
        let (policy, policy_bytes) = policy();
        let (compacted, compacted_bytes) = compacted();
        let (topic, topic_bytes) = (Topic::new("ab").expect("short"), [2, 0, b'a', b'b']);
        let (short, name_bytes) = (name("sh"), [2, 0, b's', b'h']);
        let levels = Levels { fields: 0x0102_0304, bindings: 5 };
        let edits = [
            (
                PolicyEdit::Defined { name: short.clone(), policy: policy.clone() },
                edit(18, &[&name_bytes, &policy_bytes]),
            ),
            (
                PolicyEdit::Defined { name: short.clone(), policy: compacted.clone() },
                edit(28, &[&name_bytes, &compacted_bytes]),
            ),
            (PolicyEdit::Global { policy: compacted }, edit(29, &[&compacted_bytes])),
            (PolicyEdit::Deleted { name: short.clone() }, edit(19, &[&name_bytes])),
            (PolicyEdit::Bound { topic: topic.clone(), name: short }, edit(20, &[&topic_bytes, &name_bytes])),
            (PolicyEdit::Unbound { topic }, edit(21, &[&topic_bytes])),
            (PolicyEdit::Global { policy }, edit(22, &[&policy_bytes])),
            (PolicyEdit::Finalized { levels }, edit(23, &[&[4, 3, 2, 1], &[5, 0, 0, 0]])),
        ];
        edits.into_iter().map(|(policy, bytes)| (Edit::Policy(policy), bytes)).collect()
    }

    #[test]
    fn invalid_fields_are_rejected_by_name() {
        let read = |bytes: &[u8]| read_policy(&mut Reader::new(bytes), false);
        let good = policy().1;
        assert_eq!(read(&good), Ok(policy().0));
        let damages = [
            (0, 3, "bound"),
            (10, 1, "bound"), // Off with a number.
            (19, 1, "bound"), // Inherited with a number.
            (18, 2, "segment max age"),
            (27, 20, "host fields"),
            (31, 0xff, "host field name"),
            (35, 1, "host field value"), // On without a value.
            (44, 0, "host field value"), // Off with a value.
            (47, 0xff, "host field value"),
        ];
        for (at, value, field) in damages {
            let mut bytes = good.clone();
            bytes[at] = value;
            assert_eq!(read(&bytes), Err(EditError::Field(field)), "byte {at}");
        }
        let mut twice = good.clone();
        any::put(&mut twice, 40, b"rack");
        assert_eq!(read(&twice), Err(EditError::Field("host fields")));
    }

    #[test]
    fn invalid_compaction_fields_are_rejected() {
        let read = |bytes: &[u8]| read_policy(&mut Reader::new(bytes), true);
        let good = compacted().1;
        assert_eq!(read(&good), Ok(compacted().0));
        let max_lag_of_0 = [2, 0, 0, 0, 0, 0, 0, 0, 0];
        let damages: [(usize, &[u8], &str); 4] = [
            (27, &[4], "cleanup"),
            (29, &[0xe9], "dirty ratio"),
            (46, &max_lag_of_0, "compaction lags"),
            (27, &[0; COMPACTION_BYTES], "compaction"), // Without compaction fields, the kind must be 18 or 22.
        ];
        for (at, bytes, field) in damages {
            let mut damaged = good.clone();
            any::put(&mut damaged, at, bytes);
            assert_eq!(read(&damaged), Err(EditError::Field(field)), "byte {at}");
        }
    }

    #[test]
    fn an_invalid_policy_name_is_rejected() {
        for bytes in [&[0, 0][..], &[1, 0, 0xff], &[1, 0, b' ']] {
            let found = PolicyEdit::read_fields(19, &mut Reader::new(bytes));
            assert_eq!(found, Err(EditError::Field("policy name")), "{bytes:?}");
        }
    }

    #[test]
    fn the_largest_policy_edit_has_exactly_the_maximum_size() {
        let field = |number: usize| format!("{number:064}");
        let host =
            (0..STORED_FIELDS_MAX).map(|number| (field(number), Some("v".repeat(HOST_VALUE_BYTES_MAX)))).collect();
        let policy = Policy { host, cleanup: Some(Cleanup::Compact), ..Policy::default() };
        let edit = PolicyEdit::Defined { name: name(&"n".repeat(POLICY_NAME_BYTES_MAX)), policy };
        assert_eq!(Edit::Policy(edit).encoded_bytes(), POLICY_EDIT_BYTES_MAX);
    }

    fn any_bound(least: u64) -> impl Strategy<Value = Bound> {
        let number = any::number().prop_map(move |number| Bound::Is(number.max(least)));
        prop_oneof![Just(Bound::Inherit), Just(Bound::Off), number]
    }

    fn any_policy() -> impl Strategy<Value = Policy> {
        let host = prop::collection::btree_map("[a-zé._]{1,16}", prop::option::of("\\PC{1,30}"), 0..=HOST_FIELDS_MAX);
        let kept = (any_bound(0), any_bound(0), any_bound(SEGMENT_MAX_AGE_MS_MIN), host).prop_map(
            |(max_age_ms, max_bytes, segment_max_age_ms, host)| Policy {
                max_age_ms,
                max_bytes,
                segment_max_age_ms,
                host,
                ..Policy::default()
            },
        );
        (kept, prop::option::of(any_compaction())).prop_map(|(kept, compaction)| match compaction {
            None => kept,
            Some(compaction) => Policy {
                max_age_ms: kept.max_age_ms,
                max_bytes: kept.max_bytes,
                segment_max_age_ms: kept.segment_max_age_ms,
                host: kept.host,
                ..compaction
            },
        })
    }

    fn any_compaction() -> impl Strategy<Value = Policy> {
        let cleanup = prop::option::of(prop::sample::select(Cleanup::ALL.to_vec()));
        (cleanup, any_bound(0), any_bound(0), any_bound(0), any_bound(0)).prop_map(
            |(cleanup, ratio, min_lag, max_lag, delete_retention_ms)| {
                let min_cleanable_dirty_ratio = match ratio {
                    Bound::Is(number) => Bound::Is(number % (RATIO_MAX + 1)),
                    other => other,
                };
                let (min_compaction_lag_ms, max_compaction_lag_ms) = match (min_lag, max_lag) {
                    (Bound::Is(one), Bound::Is(other)) => (Bound::Is(one.min(other)), Bound::Is(one.max(other))),
                    lags => lags,
                };
                Policy {
                    cleanup,
                    min_cleanable_dirty_ratio,
                    min_compaction_lag_ms,
                    max_compaction_lag_ms,
                    delete_retention_ms,
                    ..Policy::default()
                }
            },
        )
    }

    /// Any edit of a policy.
    pub(in super::super) fn any_policy_edit() -> impl Strategy<Value = PolicyEdit> {
        let name = "[a-z:/é]{1,60}".prop_map(|text| name(&text));
        let levels = (any::<u32>(), any::<u32>()).prop_map(|(fields, bindings)| Levels { fields, bindings });
        (18..=23_u8, name, any::log_id(), any_policy(), levels).prop_map(|(kind, name, log, policy, levels)| match kind
        {
            18 => PolicyEdit::Defined { name, policy },
            19 => PolicyEdit::Deleted { name },
            20 => PolicyEdit::Bound { topic: log.topic, name },
            21 => PolicyEdit::Unbound { topic: log.topic },
            22 => PolicyEdit::Global { policy },
            _ => PolicyEdit::Finalized { levels },
        })
    }
}
