//! Fuzzes the marker policies that record a pending creation or deletion of a topic.

use super::{cut, frame};
use strandline::format::manifest::{Edit, PolicyEdit};
use strandline::policy::{Policy, PolicyName};
use strandline_sweeper::node::reencode_intent;

/// The input is a marker's fields, as lines of `NAME=VALUE`.
pub fn check(bytes: &[u8]) {
    read(cut(bytes));
}

/// Decodes and checks a marker. Returns the name that it must have.
pub fn read(bytes: &[u8]) -> Option<PolicyName> {
    let mut marker = Policy::default();
    for line in String::from_utf8_lossy(bytes).lines() {
        let (name, value) = line.split_once('=').map_or((line, None), |(name, value)| (name, Some(value)));
        marker.host.insert(name.to_owned(), value.map(str::to_owned));
    }
    let (name, mut policy) = reencode_intent(&marker)?;
    assert_eq!(reencode_intent(&policy), Some((name.clone(), policy.clone())));
    // The manifest limits this field as it does any, so only the input can make it too long.
    policy.host.remove("policy");
    let edit = Edit::Policy(PolicyEdit::Defined { name: name.clone(), policy });
    assert_eq!(frame::round_trip(&edit), [edit], "the marker of any topic can be stored");
    Some(name)
}
