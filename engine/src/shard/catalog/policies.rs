//! Applies policy changes in order. Each is durable before its response, and audited whether or not it succeeds.

use super::Catalog;
use crate::audit;
use crate::audit::{AuditLog, AuditRecord};
use crate::config::{CheckedConfig, sabotaged};
use crate::error::{ManifestError, PolicyError};
use crate::format::manifest::{Edit, PolicyEdit};
use crate::host::HostBindings;
use crate::id::Topic;
use crate::manifest::PublishedPolicies;
use crate::outlined::boxed;
use crate::pending::pair;
use crate::policy::{Cleanup, FieldError, Fields, GROUP_MARKER, Policies, Policy, PolicyName};
use crate::shard::context::{Context, Env};
use crate::shard::protocol::{AuditRequest, Changed, Class, Command, PolicyChange, PolicyRequest};
use futures_util::future::join_all;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use strandline_disk::{Disk, DiskError};

/// The most tasks that share a commit and a write of the audit log.
const GROUP_MAX: usize = 128;

/// Work that writes to the audit log.
pub(crate) enum PolicyTask {
    Change(PolicyRequest),
    Note(AuditRequest),
}

impl PolicyTask {
    /// Whether the two have the same outcomes in either order, and go to the same audit log.
    fn commutes_with(&self, other: &PolicyTask) -> bool {
        use PolicyChange::{Bind, Define, Delete};
        let (one, other) = match (self, other) {
            (PolicyTask::Change(one), PolicyTask::Change(other)) => (&one.change, &other.change),
            (PolicyTask::Note(one), PolicyTask::Note(other)) => {
                return one.record.is_routine == other.record.is_routine;
            }
            _ => return false,
        };
        match (one, other) {
            (Define { name, .. }, Define { name: other, .. }) | (Delete { name, .. }, Delete { name: other, .. }) => {
                name != other
            }
            (Bind { topic, .. }, Bind { topic: other, .. }) => topic != other,
            _ => false,
        }
    }
}

/// Serializes policy changes.
#[derive(Default)]
pub(crate) struct PolicyQueue {
    tasks: RefCell<VecDeque<PolicyTask>>,
    running: Cell<bool>,
    audit: RefCell<AuditLog>,
    routine_audit: RefCell<AuditLog>,
}

impl PolicyQueue {
    /// Takes up to `limit` tasks that can run together, or marks the worker as stopped.
    fn next_group(&self, limit: usize) -> Option<Vec<PolicyTask>> {
        let mut tasks = self.tasks.borrow_mut();
        self.running.set(!tasks.is_empty());
        let mut group = vec![tasks.pop_front()?];
        while group.len() < limit
            && let Some(next) = tasks.pop_front_if(|next| group.iter().all(|task| task.commutes_with(next)))
        {
            group.push(next);
        }
        Some(group)
    }
}

impl<D: Disk> Catalog<D> {
    pub(super) fn enqueue(&self, cx: &Context<D>, task: PolicyTask) {
        self.policy_queue.tasks.borrow_mut().push_back(task);
        if !self.policy_queue.running.replace(true) {
            let worker =
                PolicyWorker { env: cx.env(), waiting: self.policy_queue.clone(), policies: self.manifest.policies() };
            cx.spawn_detached(async move { worker.work().await });
        }
    }
}

struct PolicyWorker<D> {
    env: Rc<Env<D>>,
    waiting: Rc<PolicyQueue>,
    policies: PublishedPolicies,
}

impl<D: Disk> PolicyWorker<D> {
    async fn work(&self) {
        while let Some(group) = self.waiting.next_group(self.group_limit()) {
            let results = join_all(group.iter().map(|task| boxed(self.run(task)))).await;
            let mut records = Vec::new();
            let mut responses = Vec::new();
            for (task, result) in group.into_iter().zip(results) {
                match task {
                    PolicyTask::Change(request) if sabotaged!(self.env.config, RespondToPolicyBeforeEdit) => {
                        request.admitted.respond(request.reply, result.map(|()| Changed::default()));
                    }
                    PolicyTask::Change(PolicyRequest { change, actor, reply, admitted }) => {
                        records.push(record(&change, &actor, &result));
                        responses.push((admitted, reply, result));
                    }
                    PolicyTask::Note(AuditRequest { record, reply, admitted }) => {
                        records.push(*record);
                        responses.push((admitted, reply, result));
                    }
                }
            }
            let unaudited = self.note(records).await;
            for (admitted, reply, result) in responses {
                admitted.respond(reply, result.map(|()| Changed { unaudited: unaudited.clone() }));
            }
        }
    }

    /// A group must not pass the limit on policies, which each of its definitions checks alone.
    fn group_limit(&self) -> usize {
        let now = self.policies.read();
        self.policies.limit(&now).saturating_sub(now.definitions.len()).min(GROUP_MAX)
    }

    async fn run(&self, task: &PolicyTask) -> Result<(), PolicyError> {
        match task {
            PolicyTask::Change(request) => self.apply(&request.change).await,
            PolicyTask::Note(_) => Ok(()),
        }
    }

    async fn apply(&self, change: &PolicyChange) -> Result<(), PolicyError> {
        // No change that runs meanwhile affects what this one reads.
        let now = self.policies.read();
        check_internal(&self.env.config, &now, change)?;
        let edit = match change {
            PolicyChange::Define { name, fields } => self.define(&now, name, fields)?,
            PolicyChange::Delete { name, forced } => self.delete(&now, name, *forced).await?,
            PolicyChange::Bind { topic, name } => return self.bind(&now, topic, name).await,
            PolicyChange::Unbind { topic } => {
                self.check_owns_bindings(topic).await?;
                if !now.bindings.contains_key(topic) {
                    return Ok(()); // Already unbound.
                }
                PolicyEdit::Unbound { topic: topic.clone() }
            }
            PolicyChange::SetGlobal { fields } => {
                let policy = policy_of(&self.env.config, fields)?;
                now.definitions.values().try_for_each(|defined| defined.check_tiering(policy.cleanup))?;
                PolicyEdit::Global { policy }
            }
        };
        self.submit(edit).await
    }

    fn define(&self, now: &Policies, name: &str, fields: &Fields) -> Result<PolicyEdit, PolicyError> {
        let name = PolicyName::new(name)?;
        let policy = policy_of(&self.env.config, fields)?;
        policy.check_tiering(now.global.cleanup)?;
        let limit = self.policies.limit(now);
        if now.definitions.len() >= limit && !now.definitions.contains_key(&name) {
            return Err(PolicyError::TooManyPolicies { limit });
        }
        Ok(PolicyEdit::Defined { name, policy })
    }

    async fn delete(&self, now: &Policies, name: &str, forced: bool) -> Result<PolicyEdit, PolicyError> {
        let name = PolicyName::new(name)?;
        if !now.definitions.contains_key(&name) {
            return Err(PolicyError::NoSuchPolicy { name });
        }
        if !forced {
            let topics = match self.host_bindings().await? {
                Some(bindings) => {
                    let bound = bindings.into_iter().filter(|(_, bound)| *bound == name);
                    bound.map(|(topic, _)| topic).collect()
                }
                None => self.policies.bound_to(&name),
            };
            if !topics.is_empty() {
                return Err(PolicyError::InUse { name, topics });
            }
        }
        Ok(PolicyEdit::Deleted { name })
    }

    async fn bind(&self, now: &Policies, topic: &Topic, name: &str) -> Result<(), PolicyError> {
        let name = PolicyName::new(name)?;
        self.check_owns_bindings(topic).await?;
        if !now.definitions.contains_key(&name) {
            return Err(PolicyError::NoSuchPolicy { name });
        }
        self.submit(PolicyEdit::Bound { topic: topic.clone(), name: name.clone() }).await?;
        // Any shard can create or delete logs, so only the applied edit shows whether the topic existed.
        match self.policies.read().bindings.get(topic) {
            Some(bound) if *bound == name => Ok(()),
            _ => Err(PolicyError::NoSuchTopic { topic: topic.clone() }),
        }
    }

    /// Fails if the application manages the bindings instead of the store.
    async fn check_owns_bindings(&self, topic: &Topic) -> Result<(), PolicyError> {
        match self.host_bindings().await? {
            Some(_) => Err(PolicyError::HostKeepsBindings { topic: topic.clone() }),
            None => Ok(()),
        }
    }

    async fn host_bindings(&self) -> HostBindings {
        let Some(host) = &self.env.config.host else { return Ok(None) };
        let (reply, pending) = pair();
        host.0.bindings(reply);
        pending.await
    }

    /// Refuses to start compacting more evicted data than the disk has space for, since that rewrites it locally.
    async fn check_space_to_compact(&self, edit: &PolicyEdit) -> Result<(), PolicyError> {
        let before = self.policies.read();
        let own = match edit {
            PolicyEdit::Defined { policy, .. } | PolicyEdit::Global { policy } => policy.cleanup,
            PolicyEdit::Bound { name, .. } => before.definitions.get(name).and_then(|policy| policy.cleanup),
            _ => None,
        };
        let cleanup = own.or(before.global.cleanup).unwrap_or_default();
        if !cleanup.compacts() || self.env.common.remote.url().is_empty() {
            return Ok(());
        }
        let admitted = self.env.queue.wait_for_admission(Class::Maintenance).await.ok_or(PolicyError::Closed)?;
        let (reply, state) = pair();
        self.env.queue.push(Command::State { only: None, reply, admitted });
        // Submitting the edit reports what is wrong with the manifest, or with the edit.
        let Ok((_, state)) = state.await else { return Ok(()) };
        let pressure = self.env.common.services.gauge.read();
        let free = self.env.disk.space().map_or(pressure.free, |space| space.free);
        Ok(state.check_download_space(edit, free.saturating_sub(pressure.marks.soft))?)
    }

    async fn submit(&self, edit: PolicyEdit) -> Result<(), PolicyError> {
        self.check_space_to_compact(&edit).await?;
        let durable = self.env.edits.submit(vec![Edit::Policy(edit)]);
        if sabotaged!(self.env.config, RespondToPolicyBeforeEdit) {
            return Ok(());
        }
        // Durable before the acknowledgement, so that the change survives a crash.
        let result = durable.await;
        if let Err(ManifestError::Disk(source)) = &result {
            self.notify_shards(source);
        }
        Ok(result?)
    }

    /// A failed flush may lose any unflushed data on the device. Every shard checks this before acknowledging.
    fn notify_shards(&self, source: &DiskError) {
        self.env.common.failures.note(source, u64::MAX);
    }

    /// Writes audit records. A failure is reported but does not undo the changes.
    async fn note(&self, mut records: Vec<AuditRecord>) -> Option<DiskError> {
        let log = if records.first()?.is_routine { &self.waiting.routine_audit } else { &self.waiting.audit };
        let mut audit = log.take();
        for record in &mut records {
            record.time_ms = self.env.disk.now().wall_ms;
        }
        let result = audit.note_all(&self.env.disk, self.env.config.audit_bytes, records).await;
        log.replace(audit);
        let error = result.err()?;
        if error.is_failed_flush() {
            self.env.common.note_failed_flush(&error);
        }
        tracing::error!(%error, "cannot write the audit log; will retry with the next record");
        Some(error)
    }
}

/// Validates fields against the store's and the application's rules.
pub(crate) fn policy_of(config: &CheckedConfig, fields: &Fields) -> Result<Policy, PolicyError> {
    let policy = fields.policy(&config.host_fields)?;
    for (field, value) in policy.text_fields().iter().filter_map(|(field, value)| Some((field, value.as_ref()?))) {
        if let Some(rule) = config.field_rule.as_ref().filter(|_| config.host_fields.contains(field)) {
            let refused = |reason| FieldError::Host { field: field.clone(), value: value.clone(), reason };
            (rule.0)(field, value).map_err(refused)?;
        }
    }
    Ok(policy)
}

/// Refuses a change after which an internal topic could expire, or that would interfere with a deletion.
fn check_internal(config: &CheckedConfig, now: &Policies, change: &PolicyChange) -> Result<(), PolicyError> {
    let expires = |fields| policy_of(config, fields).is_ok_and(|policy| policy.cleanup != Some(Cleanup::Compact));
    let topic = match change {
        PolicyChange::Bind { topic, .. } | PolicyChange::Unbind { topic } if now.deleted_at_ms(topic).is_some() => {
            return Err(PolicyError::NoSuchTopic { topic: topic.clone() });
        }
        PolicyChange::Bind { name, .. } | PolicyChange::Delete { name, .. }
            if name.starts_with(crate::policy::DELETION_MARKER) =>
        {
            return Err(PolicyError::NoSuchPolicy { name: PolicyName::new(name)? });
        }
        PolicyChange::Define { name, .. } | PolicyChange::Bind { name, .. } | PolicyChange::Delete { name, .. }
            if name.starts_with(GROUP_MARKER) =>
        {
            return Err(PolicyError::NoSuchPolicy { name: PolicyName::new(name)? });
        }
        PolicyChange::Define { name, fields } => now.internal_topic_of(name).filter(|_| expires(fields)),
        PolicyChange::Delete { name, .. } => now.internal_topic_of(name),
        PolicyChange::Bind { topic, name } if now.internal_topic_of(name).as_ref() == Some(topic) => None,
        PolicyChange::Bind { topic, .. } | PolicyChange::Unbind { topic } => {
            now.is_internal(topic).then(|| topic.clone())
        }
        PolicyChange::SetGlobal { .. } => None,
    };
    topic.map_or(Ok(()), |topic| Err(PolicyError::HostKeepsBindings { topic }))
}

fn record(change: &PolicyChange, actor: &str, result: &Result<(), PolicyError>) -> AuditRecord {
    let outcome = match result {
        Ok(()) => "done",
        Err(PolicyError::Manifest(ManifestError::Disk(_) | ManifestError::Gone)) => "unknown",
        Err(_) => "refused",
    };
    let base = AuditRecord {
        actor: audit::text(actor),
        outcome,
        code: result.as_ref().err().map(|error| error.code().to_owned()),
        reason: result.as_ref().err().map(|error| audit::text(&error.to_string())),
        ..AuditRecord::default()
    };
    let policy = |name: &String| Some(audit::text(name));
    let named = |topic: &Topic| Some(audit::text(&topic_text(topic)));
    match change {
        PolicyChange::Define { name, fields } => {
            let fields = Some(fields.clone());
            AuditRecord { event: "policy_defined", policy: policy(name), fields, ..base }
        }
        PolicyChange::Delete { name, forced } => {
            AuditRecord { event: "policy_deleted", policy: policy(name), forced: *forced, ..base }
        }
        PolicyChange::Bind { topic, name } => {
            AuditRecord { event: "topic_policy_bound", policy: policy(name), topic: named(topic), ..base }
        }
        PolicyChange::Unbind { topic } => AuditRecord { event: "topic_policy_unbound", topic: named(topic), ..base },
        PolicyChange::SetGlobal { fields } => {
            AuditRecord { event: "global_policy_set", fields: Some(fields.clone()), ..base }
        }
    }
}

/// A topic name as text, unchanged if it is UTF-8 without a backslash.
#[must_use]
pub fn topic_text(topic: &Topic) -> String {
    let bytes = topic.as_bytes();
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), |text| text.replace('\\', "\\\\"))
}
