//! Runs administrative operations and records each in the audit log, including rejected ones.

use super::clock::request;
use super::store::Store;
use crate::audit::{self, AuditRecord};
use crate::error::{ManifestError, OperationError, OrphanError, SnapshotError};
use crate::id::{LogId, Offset, SegmentId, Uid};
use crate::layout;
use crate::pending::Pending;
use crate::shard::protocol::{Admitted, AuditRequest, Class, Command, PolicyResponse};
use crate::shard::topic_text;
use std::collections::BTreeMap;
use std::fmt::Display;
use strandline_disk::{DiskError, Errno, OperationKind};

/// An administrative action recorded in the audit log. Each variant names its audit event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditEvent {
    /// `log_trimmed`: delete a log's records below an offset.
    LogTrimmed {
        /// The log.
        log: LogId,
        /// The first offset to keep.
        before: Offset,
    },
    /// `clock_confirmed`: confirm that the wall clock is correct.
    ClockConfirmed,
    /// `orphan_restored`: restore an orphan from quarantine.
    OrphanRestored {
        /// The uid of the quarantined orphan.
        uid: Uid,
    },
    /// `orphan_dropped`: delete an orphan before its quarantine ends.
    OrphanDropped {
        /// The uid of the quarantined orphan.
        uid: Uid,
    },
    /// `segment_repaired`: rebuild a corrupt segment from its valid batches.
    SegmentRepaired {
        /// The segment.
        segment: SegmentId,
        /// Where the original file is kept, if it was corrupt.
        aside: Option<String>,
    },
    /// `snapshot_taken`: take a snapshot.
    SnapshotTaken {
        /// The snapshot name.
        name: String,
    },
    /// `seal_restamped`: correct a seal time that is in the future.
    SealRestamped {
        /// The segment.
        segment: SegmentId,
        /// The old and new seal times in Unix milliseconds, if changed.
        sealed_at_ms: Option<(u64, u64)>,
    },
    /// `store_swept`: run an unscheduled retention pass.
    StoreSwept {
        /// Segments and logical bytes deleted, if the pass ran.
        expired: Option<(u64, u64)>,
    },
    /// `store_compacted`: run an unscheduled compaction pass.
    StoreCompacted {
        /// Logs compacted and logical bytes removed, if the pass ran.
        compacted: Option<(u64, u64)>,
    },
    /// `store_restored`: restore from a snapshot. This is the new store's first audit record.
    StoreRestored {
        /// The directory of the snapshot.
        from: String,
    },
    /// `configuration_reloaded`: reload the configuration.
    ConfigurationReloaded {
        /// The settings now in effect, by name.
        settings: BTreeMap<String, String>,
    },
}

/// The result of an audited action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audited<T> {
    /// The action's return value.
    pub done: T,
    /// Why the audit record is not yet written. The action took effect; its record is written with the next one.
    pub unaudited: Option<DiskError>,
}

/// An error that can be recorded in the audit log.
pub trait AuditedRefusal: From<OperationError> + Display {
    /// The stable error code.
    fn code(&self) -> &str;
    /// Whether the action may have taken effect despite the error.
    fn is_unknown(&self) -> bool;
}

impl AuditedRefusal for OperationError {
    fn code(&self) -> &str {
        OperationError::code(self)
    }

    fn is_unknown(&self) -> bool {
        matches!(
            self,
            OperationError::Manifest(ManifestError::Disk(_) | ManifestError::Gone) | OperationError::ShardGone
        )
    }
}

impl AuditedRefusal for OrphanError {
    fn code(&self) -> &str {
        OrphanError::code(self)
    }

    fn is_unknown(&self) -> bool {
        matches!(self, OrphanError::Operation(error) if error.is_unknown())
    }
}

impl AuditedRefusal for SnapshotError {
    fn code(&self) -> &str {
        SnapshotError::code(self)
    }

    fn is_unknown(&self) -> bool {
        matches!(self, SnapshotError::Operation(error) if error.is_unknown())
    }
}

impl Store {
    /// Audits an event that concerns orphan directories. Failures are logged.
    pub fn audit_orphans(&self, event: &'static str, actor: &str, directories: &[String], reason: Option<String>) {
        let queue = self.manifest_queue();
        // This many of the longest names fit a line.
        for names in directories.chunks(24) {
            let (actor, directories, reason) = (audit::text(actor), names.to_vec(), reason.clone());
            let record =
                Box::new(AuditRecord { event, actor, directories, reason, outcome: "done", ..AuditRecord::default() });
            let written: Result<Pending<PolicyResponse>, _> = queue.try_admit(Class::Control).map(|permit| {
                request(queue, permit, |reply, admitted| Command::Note(AuditRequest { record, reply, admitted }))
            });
            if !written.is_ok_and(|written| written.wait().is_ok_and(|changed| changed.unaudited.is_none())) {
                tracing::warn!(event, ?names, "cannot write the audit log");
            }
        }
    }

    /// Audits the migration of the open that is under way. A failure is logged.
    pub(super) fn audit_migration(&self, from: u32) {
        let reason = format!("migrated from format {from} to format {}", crate::FORMAT);
        tracing::info!("store {reason}");
        let (event, actor, reason) = ("upgrade_finalized", "store".to_owned(), Some(reason));
        _ = self.audit_all(vec![AuditRecord { event, actor, reason, ..AuditRecord::default() }]);
    }

    /// Runs `act` on behalf of `actor` and audits the outcome. `describe` completes the record, given the result if
    /// any; see [`AuditEvent::record`].
    ///
    /// # Errors
    /// The error from `act`. If the store is overloaded or closed, fails without running `act`.
    pub fn audited<T, E: AuditedRefusal>(
        &self,
        actor: &str,
        act: impl FnOnce() -> Result<T, E>,
        describe: impl FnOnce(Option<&T>, AuditRecord) -> AuditRecord,
    ) -> Result<Audited<T>, E> {
        let permit = self.manifest_queue().try_admit(Class::Control)?;
        let result = act();
        let outcome = match &result {
            Ok(_) => "done",
            Err(error) if error.is_unknown() => "unknown",
            Err(_) => "refused",
        };
        let refused = result.as_ref().err();
        let base = AuditRecord {
            actor: audit::text(actor),
            outcome,
            code: refused.map(|error| audit::text(error.code())),
            reason: refused.map(|error| audit::text(&error.to_string())),
            ..AuditRecord::default()
        };
        let unaudited = self.await_audit_record(self.submit_audit_record(describe(result.as_ref().ok(), base), permit));
        result.map(|done| Audited { done, unaudited })
    }

    /// Audits actions that have succeeded, with shared writes. Returns the error if a record may be missing.
    pub fn audit_all(&self, records: Vec<AuditRecord>) -> Option<DiskError> {
        let mut writes = Vec::new();
        for record in records {
            let record = AuditRecord { actor: audit::text(&record.actor), outcome: "done", ..record };
            writes.push(self.submit_audit_record(record, self.manifest_queue().admit_beyond_limit(Class::Control)));
        }
        writes.into_iter().find_map(|written| self.await_audit_record(written))
    }

    fn submit_audit_record(&self, record: AuditRecord, permit: Admitted) -> Pending<PolicyResponse> {
        let record = Box::new(record);
        request(self.manifest_queue(), permit, |reply, admitted| {
            Command::Note(AuditRequest { record, reply, admitted })
        })
    }

    /// Returns the error if the record may be missing.
    fn await_audit_record(&self, written: Pending<PolicyResponse>) -> Option<DiskError> {
        // Without a response, it is unknown whether the record was written.
        let no_response = |_| Some(DiskError::new(OperationKind::Write, "the audit log", Errno::CANCELED));
        let written =
            crate::pending::block_on(self.unless_offline(written)).unwrap_or(Err(crate::PolicyError::ShardGone));
        written.map_or_else(no_response, |changed| changed.unaudited)
    }
}

impl AuditEvent {
    /// Completes `base` as the record of this event.
    #[must_use]
    pub fn record(&self, base: AuditRecord) -> AuditRecord {
        let uid = |uid: &Uid| Some(uid.to_string());
        match self {
            AuditEvent::LogTrimmed { log, before } => AuditRecord {
                event: "log_trimmed",
                topic: Some(audit::text(&topic_text(&log.topic))),
                partition: Some(log.partition.get()),
                before: Some(before.0),
                ..base
            },
            AuditEvent::ClockConfirmed => AuditRecord { event: "clock_confirmed", ..base },
            AuditEvent::OrphanRestored { uid: of } => AuditRecord { event: "orphan_restored", uid: uid(of), ..base },
            AuditEvent::OrphanDropped { uid: of } => AuditRecord { event: "orphan_dropped", uid: uid(of), ..base },
            AuditEvent::SegmentRepaired { segment, aside } => AuditRecord {
                event: "segment_repaired",
                segment: Some(audit::text(layout::directory_name(segment).as_str())),
                aside: aside.clone(),
                ..base
            },
            AuditEvent::SnapshotTaken { name } => {
                AuditRecord { event: "snapshot_taken", snapshot: Some(audit::text(name)), ..base }
            }
            AuditEvent::SealRestamped { segment, sealed_at_ms } => AuditRecord {
                event: "seal_restamped",
                segment: Some(audit::text(layout::directory_name(segment).as_str())),
                sealed_at_before_ms: sealed_at_ms.map(|(before_ms, _)| before_ms),
                sealed_at_ms: sealed_at_ms.map(|(_, now_ms)| now_ms),
                ..base
            },
            AuditEvent::StoreSwept { expired } => AuditRecord {
                event: "store_swept",
                segments: expired.map(|(segments, _)| segments),
                bytes: expired.map(|(_, bytes)| bytes),
                ..base
            },
            AuditEvent::StoreCompacted { compacted } => AuditRecord {
                event: "store_compacted",
                logs: compacted.map(|(logs, _)| logs),
                bytes: compacted.map(|(_, bytes)| bytes),
                ..base
            },
            AuditEvent::StoreRestored { from } => {
                AuditRecord { event: "store_restored", snapshot: Some(audit::text(from)), ..base }
            }
            AuditEvent::ConfigurationReloaded { settings } => {
                AuditRecord { event: "configuration_reloaded", settings: settings.clone(), ..base }
            }
        }
    }
}
