//! Creates and deletes topics, and seals logs.

use super::{AdminService, done, topic};
use crate::error::OpsError;
use crate::text::{bytes, count};
use crate::wire::Done;
use strandline::audit::AuditRecord;
use strandline::layout::directory_name;
use strandline::{Audited, Sealed};
use strandline_sweeper::node::{NewPolicy, audit_event};

impl AdminService {
    pub(super) fn create_topic(
        &self,
        name: &str,
        partitions: u32,
        policy: Option<&str>,
        actor: &str,
    ) -> Result<Done, OpsError> {
        let topic = topic(name)?;
        let node = self.node();
        let wanted = policy.map_or(NewPolicy::Inherited, |name| NewPolicy::Named(name.to_owned()));
        let Audited { unaudited, .. } = match self.topic_owner() {
            None => node.create_topic(&topic, partitions, &wanted, actor)?,
            Some((application, _exclusive)) => {
                let create = || {
                    node.check_new_topic(&topic, partitions, &wanted)?;
                    application.create_topic(&topic, partitions, actor)?;
                    let bound =
                        policy.map_or(Ok(()), |policy| self.store.policies().bind(&topic, policy, actor).map(drop));
                    bound.or_else(|error| application.delete_topic(&topic, actor).and(Err(error.into())))
                };
                self.store.audited(actor, create, |_, base| AuditRecord {
                    logs: Some(partitions.into()),
                    ..audit_event("topic_created", &topic, base)
                })?
            }
        };
        Ok(done(format!("topic {name} is created with {}", count(partitions.into(), "partition")), unaudited))
    }

    pub(super) fn delete_topic(&self, name: &str, actor: &str) -> Result<Done, OpsError> {
        let topic = topic(name)?;
        let Audited { done: deleted, unaudited } = match self.topic_owner() {
            None => self.node().delete_topic(&topic, actor)?,
            Some((application, _exclusive)) => {
                let delete = || {
                    let deleted = self.node().check_deletion(&topic)?;
                    application.delete_topic(&topic, actor).map(|()| deleted)
                };
                self.store.audited(actor, delete, |deleted, base| {
                    let (logs, bytes) = deleted.map(|deleted| (deleted.partitions, deleted.bytes)).unzip();
                    AuditRecord { logs, bytes, ..audit_event("topic_deleted", &topic, base) }
                })?
            }
        };
        let partitions = count(deleted.partitions, "partition");
        Ok(done(
            format!("topic {name} is deleted: {partitions}, {}{}", bytes(deleted.bytes), self.linked_keys_note()),
            unaudited,
        ))
    }

    /// An application that manages topics itself, with the lock that makes checking and calling it one step.
    fn topic_owner(&self) -> Option<(&dyn super::Application, impl Sized)> {
        self.application
            .as_deref()
            .filter(|application| !application.uses_node())
            .map(|application| (application, self.changing_topics.lock()))
    }

    pub(super) fn add_partitions(&self, name: &str, partitions: u32, actor: &str) -> Result<Done, OpsError> {
        if self.topic_owner().is_some() {
            let message = "the process that has this store open manages its partitions itself";
            return Err(OpsError::new(crate::error::Exit::Refused, "broker_refused", message));
        }
        self.node().check_unprotected(&topic(name)?)?;
        let Audited { unaudited, .. } = self.node().add_partitions(&topic(name)?, partitions, actor)?;
        Ok(done(format!("topic {name} has {}", count(partitions.into(), "partition")), unaudited))
    }

    /// Seals all partitions, even after one has failed.
    pub(super) fn seal_topic(&self, name: &str, actor: &str) -> Result<Done, OpsError> {
        let Some(entry) = self.node().topic(&topic(name)?)? else { return self.seal(name, 0, actor) };
        let results = Vec::from_iter(entry.partitions.keys().map(|range| self.seal(name, range.get(), actor)));
        let all = results.into_iter().collect::<Result<Vec<_>, _>>()?;
        let unaudited = all.iter().find_map(|one| one.unaudited.clone());
        Ok(Done { done: Vec::from_iter(all.into_iter().map(|one| one.done)).join("\n"), unaudited })
    }

    pub(super) fn seal(&self, name: &str, range: u32, actor: &str) -> Result<Done, OpsError> {
        let id = AdminService::log_id(name, range)?;
        let seal = || Ok::<_, OpsError>(self.log(name, range)?.seal().wait()?);
        let segment = |sealed: &Sealed| sealed.segment.as_ref().map(|segment| directory_name(segment).to_string());
        let record = |sealed: Option<&Sealed>, base| AuditRecord {
            partition: Some(range),
            segment: sealed.and_then(segment),
            ..audit_event("log_sealed", &id.topic, base)
        };
        let Audited { done: sealed, unaudited } = self.store.audited(actor, seal, record)?;
        let message = match segment(&sealed) {
            Some(segment) => {
                format!("segment {segment} is sealed at offset {}; the next append starts a new one", sealed.end)
            }
            None => format!("log {id} is empty, so there is nothing to seal"),
        };
        Ok(done(message, unaudited))
    }
}
