//! Creates and deletes topics, and seals logs.

use super::{Desk, done, no_such_topic, topic};
use crate::error::{Exit, OpsError};
use crate::text::{bytes, count};
use crate::topic_text::show;
use crate::wire::Done;
use strandline::audit::{self, AuditRecord};
use strandline::layout::directory_name;
use strandline::{Audited, PolicyError, PolicyName, Sealed, Topic};

impl Desk {
    pub(super) fn create_topic(
        &self,
        name: &str,
        partitions: u32,
        policy: Option<&str>,
        actor: &str,
    ) -> Result<Done, OpsError> {
        let topic = topic(name)?;
        let record = |_: Option<&()>, base| AuditRecord {
            logs: Some(partitions.into()),
            ..event("topic_created", &topic, base)
        };
        let create = || {
            let _alone = self.changing_topics.lock();
            self.check_new_topic(&topic, partitions, policy)?;
            match &self.application {
                Some(application) => application.create_topic(&topic, partitions, actor)?,
                None => drop(
                    self.store.create_topic(&topic, partitions).inspect_err(|_| self.undo_creation(&topic, actor))?,
                ),
            }
            let bound = policy.map(|policy| self.store.policies().bind(&topic, policy, actor)).transpose();
            Ok::<_, OpsError>(bound.map(drop).inspect_err(|_| self.undo_creation(&topic, actor))?)
        };
        let Audited { unaudited, .. } = self.store.audited_as(actor, create, record)?;
        Ok(done(format!("topic {name} is created with {}", count(partitions.into(), "partition")), unaudited))
    }

    fn check_new_topic(&self, topic: &Topic, partitions: u32, policy: Option<&str>) -> Result<(), OpsError> {
        let topics = self.store.topics()?;
        if topic.as_bytes().is_empty() {
            return Err(OpsError::new(Exit::Usage, "bad_topic", "the topic name is empty"));
        }
        if topics.contains_key(topic) {
            return Err(OpsError::new(Exit::Refused, "topic_exists", format!("topic {} already exists", show(topic))));
        }
        let left =
            self.logs_max.unwrap_or(self.store.config().logs_max).saturating_sub(topics.values().map(Vec::len).sum());
        if !(1..=left).contains(&(partitions as usize)) {
            let message = format!(
                "cannot create {partitions} partitions: use at least 1, and at most the {left} that logs_max leaves"
            );
            return Err(OpsError::new(Exit::Usage, "bad_partitions", message));
        }
        match policy.map(PolicyName::new).transpose().map_err(PolicyError::from)? {
            Some(name) if !self.store.policies().stored().definitions.contains_key(&name) => {
                Err(PolicyError::NoSuchPolicy { name }.into())
            }
            _ => Ok(()),
        }
    }

    fn undo_creation(&self, topic: &Topic, actor: &str) {
        if let Err(error) = self.remove(topic, actor) {
            tracing::warn!(%error, %topic, "cannot remove a partially created topic");
        }
    }

    pub(super) fn delete_topic(&self, name: &str, actor: &str) -> Result<Done, OpsError> {
        let topic = topic(name)?;
        let delete = || {
            let _alone = self.changing_topics.lock();
            let logs = self.store.inventory()?.remove(&topic).ok_or_else(|| no_such_topic(name))?;
            self.check_deletable(&topic)?;
            self.remove(&topic, actor)?;
            Ok::<_, OpsError>((logs.len() as u64, logs.iter().map(strandline::LogInfo::byte_size).sum()))
        };
        let record = |deleted: Option<&(u64, u64)>, base| {
            let (logs, bytes) = deleted.copied().unzip();
            AuditRecord { logs, bytes, ..event("topic_deleted", &topic, base) }
        };
        let Audited { done: (logs, size), unaudited } = self.store.audited_as(actor, delete, record)?;
        Ok(done(
            format!(
                "topic {name} is deleted: {}, {}{}",
                count(logs, "partition"),
                bytes(size),
                self.linked_keys_note()
            ),
            unaudited,
        ))
    }

    fn check_deletable(&self, topic: &Topic) -> Result<(), OpsError> {
        let (policies, name) = (self.store.policies().stored(), show(topic));
        let refused = |code, message: String| Err(OpsError::new(Exit::Refused, code, message));
        if policies.is_internal(topic) {
            refused("internal_topic", format!("topic {name} is internal to the broker, which would lose its state"))
        } else if policies.is_raft(topic) {
            refused(
                "raft_topic",
                format!(
                    "topic {name} holds Raft votes and entries: unbind its policy, and delete any policy `openraft:{name}`, first to override"
                ),
            )
        } else if self.application.is_none() && policies.bindings.keys().any(|other| policies.is_internal(other)) {
            let why = "the Kafka broker must also delete the topic's committed offsets and producer state";
            refused("not_running", format!("{why}: start it and retry"))
        } else {
            Ok(())
        }
    }

    fn remove(&self, topic: &Topic, actor: &str) -> Result<(), OpsError> {
        match &self.application {
            Some(application) => application.delete_topic(topic, actor),
            None => Ok(self.store.delete_topic(topic)?),
        }
    }

    pub(super) fn seal(&self, name: &str, range: u32, actor: &str) -> Result<Done, OpsError> {
        let id = Desk::log_id(name, range)?;
        let seal = || {
            let log = self.store.find(&id.topic, id.range)?.ok_or_else(|| Desk::no_such_log(&id))?;
            Ok::<_, OpsError>(log.seal().wait()?)
        };
        let segment = |sealed: &Sealed| sealed.segment.as_ref().map(|segment| directory_name(segment).to_string());
        let record = |sealed: Option<&Sealed>, base| AuditRecord {
            range: Some(range),
            segment: sealed.and_then(segment),
            ..event("log_sealed", &id.topic, base)
        };
        let Audited { done: sealed, unaudited } = self.store.audited_as(actor, seal, record)?;
        let message = match segment(&sealed) {
            Some(segment) => {
                format!("segment {segment} is sealed at offset {}; the next append starts a new one", sealed.end)
            }
            None => format!("log {id} is empty, so there is nothing to seal"),
        };
        Ok(done(message, unaudited))
    }
}

pub(super) fn event(event: &'static str, topic: &Topic, base: AuditRecord) -> AuditRecord {
    AuditRecord { event, topic: Some(audit::text(&strandline::shard::topic_text(topic))), ..base }
}
