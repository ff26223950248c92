//! Previews the binding or unbinding of a topic, and checks that the preview still holds when the change is made.

use super::AdminService;
use super::policy_edits::digest;
use crate::error::OpsError;
use crate::wire::{Applied, Field};
use serde::Serialize;
use strandline::policy::RETENTION_HOLD;
use strandline::{Fields, Policies, PolicyChange, PolicyError, PolicyName, Topic};
use strandline_sweeper::node::{NodeError, Reason};

/// What another binding would mean for a topic.
#[derive(Serialize)]
pub(crate) struct BindingPreview {
    /// The effective values that would differ.
    changes: Vec<Change>,
    /// `None` if it is unknown. A warning then says why.
    deleted: Option<Deleted>,
    /// Whether further records would be deleted as they are consumed.
    is_queue: bool,
    /// Whether an inherited value endangers records, so that the change must be forced.
    needs_force: bool,
    warnings: Vec<String>,
    version: String,
}

/// `None` is off.
#[derive(Serialize)]
struct Change {
    field: String,
    from: Option<Applied>,
    to: Option<Applied>,
    is_inherited: bool,
}

/// The counts of a [`TopicPreview`](crate::wire::TopicPreview).
#[derive(Serialize)]
struct Deleted {
    expired_records: u64,
    expired_bytes: u64,
    compacted_records: u64,
    compacted_bytes: u64,
    later_records: u64,
    later_bytes: u64,
}

pub(super) fn binding_change(topic: &Topic, policy: Option<&str>) -> PolicyChange {
    match policy {
        Some(name) => PolicyChange::Bind { topic: topic.clone(), name: name.to_owned() },
        None => PolicyChange::Unbind { topic: topic.clone() },
    }
}

/// A digest of the topic's values before and after the change.
fn binding_version(all: &Policies, topic: &Topic, policy: Option<&str>) -> String {
    let fields = |name: Option<&str>| all.definitions.get(name?).map(Fields::from);
    let current = all.bindings.get(topic).map(PolicyName::as_str);
    digest(&serde_json::json!([current, fields(current), policy, fields(policy), Fields::from(&all.global)]))
}

pub(super) fn check_binding_version(
    all: &Policies,
    topic: &Topic,
    policy: Option<&str>,
    version: &str,
) -> Result<(), NodeError> {
    if binding_version(all, topic, policy) == version {
        return Ok(());
    }
    let message = "the topic's binding, one of the two policies or the global values have changed since the preview: preview it again";
    Err(NodeError::Refused(Reason::PolicyChanged, message.to_owned()))
}

fn changes(before: &[Field], after: &[Field]) -> Vec<Change> {
    let mut changes = Vec::<Change>::new();
    // Some fields are listed only if something sets them.
    for Field { field, .. } in after.iter().chain(before) {
        let [old, new] = [before, after].map(|fields| fields.iter().find(|other| other.field == *field));
        let [from, to] = [old, new].map(|found| found.and_then(|found| found.value.clone()));
        if from != to && changes.iter().all(|change| change.field != *field) {
            let is_inherited = new.is_none_or(|new| new.origin != "policy");
            changes.push(Change { field: field.clone(), from, to, is_inherited });
        }
    }
    changes
}

impl AdminService {
    /// The fields of a topic's effective policy that the hold on retention overrides.
    pub(crate) fn held_fields(&self, text: &str) -> Result<Vec<String>, OpsError> {
        let topic = super::topic(text)?;
        let held = self.node().policies()?;
        if !held.definitions.contains_key(RETENTION_HOLD) {
            return Ok(Vec::new());
        }
        let mut released = (*held).clone();
        released.definitions.remove(RETENTION_HOLD);
        let changes = changes(&self.policy_under(&held, &topic).fields, &self.policy_under(&released, &topic).fields);
        Ok(changes.into_iter().map(|change| change.field).collect())
    }

    /// Previews binding a topic to `policy`, or unbinding it if that is `None`.
    pub(crate) fn preview_binding(&self, text: &str, policy: Option<&str>) -> Result<BindingPreview, OpsError> {
        let node = self.node();
        let topic = super::topic(text)?;
        self.entry(text)?;
        // The node's preview would wait for the lock, and occupy a request slot meanwhile.
        drop(self.lock_preview()?);
        // If something changes from here on, the version is outdated and the change is refused.
        let version = binding_version(&node.stored_policies(), &topic, policy);
        let mut before = (*node.policies()?).clone();
        let is_held = before.definitions.remove(RETENTION_HOLD).is_some();
        let mut after = before.clone();
        after.bindings.remove(&topic);
        if let Some(name) = policy {
            let name = PolicyName::new(name).map_err(PolicyError::from)?;
            if !after.definitions.contains_key(&name) {
                return Err(PolicyError::NoSuchPolicy { name }.into());
            }
            after.bindings.insert(topic.clone(), name);
        }
        let needs_force = match node.check_policy_change(&binding_change(&topic, policy)) {
            Ok(()) => false,
            Err(NodeError::Refused(Reason::UnconfirmedPolicy, _)) => true,
            Err(error) => return Err(error.into()),
        };
        let counted = if is_held {
            Err("Retention is on hold, and the new values apply when the hold ends.".to_owned())
        } else {
            self.count_deleted(&after, &topic)
        };
        let (deleted, warnings) = match counted {
            Ok((deleted, warnings)) => (Some(deleted), warnings),
            Err(cause) => (None, vec![cause]),
        };
        let changes = changes(&self.policy_under(&before, &topic).fields, &self.policy_under(&after, &topic).fields);
        Ok(BindingPreview { changes, deleted, is_queue: after.is_queue(&topic), needs_force, warnings, version })
    }

    /// What the topic would lose under these policies, with warnings. The error says why that is unknown.
    fn count_deleted(&self, proposed: &Policies, topic: &Topic) -> Result<(Deleted, Vec<String>), String> {
        // Without a cleanup of its own, an open table would be previewed as compacted.
        let policy = proposed.get(topic).fields.with_cleanup(proposed.cleanup(topic));
        let preview = self.node().preview_policy(topic, &policy).map_err(|error| error.to_string())?;
        let deleted = Deleted {
            expired_records: preview.expired_records,
            expired_bytes: preview.expired_bytes,
            compacted_records: preview.compacted_records,
            compacted_bytes: preview.compacted_bytes,
            later_records: preview.later_records,
            later_bytes: preview.later_bytes,
        };
        Ok((deleted, preview.warnings))
    }
}
