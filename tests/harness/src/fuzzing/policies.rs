//! Fuzzes policy documents, policy names, and the manifest edits that store them.

use super::{cut, frame};
use strandline::format::manifest::{Edit, PolicyEdit};
use strandline::policy::{Fields, POLICY_NAME_BYTES_MAX, Policy, PolicyName};

/// The edit kinds that concern policies.
const KINDS: [u8; 8] = [18, 19, 20, 21, 22, 23, 28, 29];

/// Decodes the input as a JSON document, as a name, and as the fields of an edit.
pub fn check(bytes: &[u8]) {
    let bytes = cut(bytes);
    if let Ok(fields) = serde_json::from_slice::<Fields>(bytes) {
        document(&fields);
    }
    if let Some(name) = std::str::from_utf8(bytes).ok().and_then(|text| PolicyName::new(text).ok()) {
        assert!(name.as_str().as_bytes() == bytes && bytes.len() <= POLICY_NAME_BYTES_MAX);
    }
    for kind in KINDS {
        edit(kind, bytes);
    }
}

/// Checks that an accepted document survives a JSON round trip, and can be stored.
fn document(fields: &Fields) {
    let host_fields = ["spread_by".to_owned(), "a".to_owned()];
    let policy = match fields.policy(&host_fields) {
        Ok(policy) => policy,
        Err(error) => return assert!(error.to_string().len() < 2_000, "a refusal stays short"),
    };
    let json = serde_json::to_vec(&Fields::from(&policy)).expect("plain fields");
    let again: Fields = serde_json::from_slice(&json).expect("what was written");
    assert_eq!(again.policy(&host_fields).as_ref(), Ok(&policy));
    check_stored(policy);
}

/// Checks that the edit that stores a policy survives a round trip.
fn check_stored(policy: Policy) {
    let edit = Edit::Policy(PolicyEdit::Global { policy });
    assert_eq!(frame::round_trip(&edit), [edit]);
}

fn edit(kind: u8, fields: &[u8]) {
    let Ok(length) = u32::try_from(fields.len()) else { return };
    let edits = [&[kind][..], &length.to_le_bytes(), fields].concat();
    for edit in frame::read(&frame::of_edits(&edits), frame::PLACE) {
        let Edit::Policy(edit) = edit else { panic!("kind {kind} is {edit:?}") };
        if let PolicyEdit::Defined { policy, .. } | PolicyEdit::Global { policy } = edit {
            // A policy that decodes from disk must also be valid in a request.
            let host_fields: Vec<String> = policy.host.keys().cloned().collect();
            assert_eq!(Fields::from(&policy).policy(&host_fields).as_ref(), Ok(&policy));
        }
    }
}
