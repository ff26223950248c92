//! Serves an editor of policies: it reads a policy with its version, previews new fields, and replaces that version.

use super::AdminService;
use super::policies::replaced_fields;
use crate::error::OpsError;
use crate::topic_text::show;
use crate::wire::{DefinitionPreview, Done, Field, StoredPolicy, TopicPreview};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};
use strandline::{Changed, Fields, Policies, PolicyChange, PolicyError, PolicyName};
use strandline_sweeper::node::{self, Consent, NodeError, Reason, is_marker};

/// The version of a policy that is not defined.
const NEW: &str = "new";

pub(super) fn digest(content: &serde_json::Value) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(content.to_string().as_bytes()))
}

/// A digest of all that decides which records a new definition deletes, so that a confirmed preview still holds when the
/// definition is saved. `None` if the policy is not defined.
fn version_of(all: &Policies, name: &str) -> Option<String> {
    let (name, policy) = all.definitions.get_key_value(name)?;
    let topics = Vec::from_iter(all.bound_to(name).iter().map(show));
    Some(digest(&serde_json::json!([Fields::from(policy), Fields::from(&all.global), topics])))
}

pub(super) fn check_version(all: &Policies, name: &str, version: &str) -> Result<(), NodeError> {
    let message = match version_of(all, name) {
        Some(stored) if stored == version => return Ok(()),
        None if version == NEW => return Ok(()),
        Some(_) if version == NEW => format!("policy {name:?} exists already: choose another name, or edit it"),
        Some(_) => {
            format!("policy {name:?}, its topics or the global values have changed since it was read: read it again")
        }
        None => format!("policy {name:?} was deleted since it was read: to create it again, send no version"),
    };
    Err(NodeError::Refused(Reason::PolicyChanged, message))
}

impl AdminService {
    pub(crate) fn stored_policy(&self, name: &str) -> Result<StoredPolicy, OpsError> {
        let name = PolicyName::new(name).map_err(PolicyError::from)?;
        let all = self.node().stored_policies();
        let policy = all.definitions.get(&name).filter(|_| !is_marker(&name));
        let Some((policy, version)) = policy.zip(version_of(&all, name.as_str())) else {
            return Err(PolicyError::NoSuchPolicy { name }.into());
        };
        // The application may manage the bindings.
        let topics = self.node().policies()?.bound_to(&name).iter().map(show).collect();
        Ok(StoredPolicy { fields: policy.into(), topics, version })
    }

    pub(super) fn replace_policy(
        &self,
        name: &str,
        fields: Fields,
        version: &str,
        force: bool,
        actor: &str,
    ) -> Result<Done, OpsError> {
        let fields_in = |all: &Policies| all.definitions.get(name).map(Fields::from).unwrap_or_default();
        let mut before = Fields::new();
        let change = PolicyChange::Define { name: name.to_owned(), fields };
        let Changed { unaudited } = self.node().change_policy_if(change, Consent::from_force(force), actor, |all| {
            before = fields_in(all);
            check_version(all, name, version)
        })?;
        let changes = replaced_fields(before, fields_in(&self.node().stored_policies()));
        let outcome = if version == NEW { "defined" } else { "replaced" };
        Ok(super::done(format!("policy {name} is {outcome}: it applies from the next pass{changes}"), unaudited))
    }

    pub(crate) fn preview_definition(
        &self,
        name: &str,
        fields: &Fields,
        version: Option<&str>,
    ) -> Result<DefinitionPreview, OpsError> {
        if let Some(version) = version {
            check_version(&self.node().stored_policies(), name, version)?;
        }
        let _alone = self.lock_preview()?;
        let preview = self.node().preview_definition(name, fields)?;
        let mut warnings = Vec::new();
        if preview.is_held && !preview.topics.is_empty() {
            warnings.push("retention is on hold: these records are deleted when the hold ends".to_owned());
        }
        let mut topics = Vec::new();
        for topic in &preview.topics {
            warnings.extend_from_slice(&topic.deleted.warnings);
            topics.push(self.topic_preview(&preview.policies, topic));
        }
        Ok(DefinitionPreview { topics, warnings })
    }

    fn topic_preview(&self, proposed: &Policies, preview: &node::TopicPreview) -> TopicPreview {
        let node::TopicPreview { topic, risks, records, deleted, .. } = preview;
        let effective = self.policy_under(proposed, topic).fields;
        // Some fields are listed only if something sets them.
        let value_of = |name: &&str| match effective.iter().find(|field| field.field == *name) {
            Some(field) => field.clone(),
            None => Field::text(name, None::<&str>, "global"),
        };
        TopicPreview {
            topic: show(topic),
            risks: risks.iter().map(value_of).collect(),
            records: *records,
            expired_records: deleted.expired_records,
            expired_bytes: deleted.expired_bytes,
            compacted_records: deleted.compacted_records,
            compacted_bytes: deleted.compacted_bytes,
            later_records: deleted.later_records,
            later_bytes: deleted.later_bytes,
        }
    }
}
