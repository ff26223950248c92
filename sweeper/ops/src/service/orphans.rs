//! Lists, restores and deletes quarantined orphans.

use super::{AdminService, done};
use crate::error::{Exit, OpsError};
use crate::wire::{Done, Orphan, Orphans};
use strandline::id::Uid;
use strandline::{AuditEvent, Audited, OrphanError};

impl AdminService {
    pub(super) fn orphans(&self) -> Result<Orphans, OpsError> {
        Ok(Orphans { orphans: self.store.held_orphans()?.into_iter().map(Orphan::of).collect() })
    }

    pub(super) fn on_drive_of_orphan(&self, text: &str) -> AdminService {
        let uid = uid(text).ok();
        self.on_drive_with(|service| {
            service.store.held_orphans().is_ok_and(|held| held.iter().any(|own| Some(own.uid) == uid))
        })
    }

    pub(super) fn restore_orphan(&self, text: &str, actor: &str) -> Result<Done, OpsError> {
        let uid = uid(text)?;
        let restore = || self.store.restore_orphan(uid);
        let Audited { done: name, unaudited } =
            self.store.audited(actor, restore, |_, base| AuditEvent::OrphanRestored { uid }.record(base))?;
        let message = format!("restored {name}; later orphan sweeps will flag it again if it is still unreferenced");
        Ok(done(message, unaudited))
    }

    pub(super) fn drop_orphan(&self, text: &str, actor: &str) -> Result<Done, OpsError> {
        let uid = uid(text)?;
        let Audited { done: kept, unaudited } = self.store.audited(
            actor,
            || self.delete_orphan(uid),
            |_, base| AuditEvent::OrphanDropped { uid }.record(base),
        )?;
        match kept {
            None => Ok(done(format!("orphan {uid} permanently deleted"), unaudited)),
            Some(why) => {
                Err(OpsError::new(Exit::Failed, "not_removed", format!("cannot delete trash/{uid}: {why}; try again")))
            }
        }
    }

    /// Deletes an orphan. Returns the reason if it could not be deleted.
    fn delete_orphan(&self, uid: Uid) -> Result<Option<String>, OrphanError> {
        let is_held = self.store.held_orphans()?.iter().any(|orphan| orphan.uid == uid);
        if !is_held {
            return Err(OrphanError::NotHeld { uid });
        }
        // An explicit request overrides the quarantine period, so pass a time that is after every deadline.
        let (removal, result) = self.store.remove_held_orphans_while(u64::MAX, |held| held == uid, || true);
        result?;
        Ok(removal.kept.into_iter().next().map(|(_, why)| why))
    }
}

/// Parses a UID of 32 hex digits.
fn uid(text: &str) -> Result<Uid, OpsError> {
    let digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let uid = digits.then(|| u128::from_str_radix(text, 16).ok()).flatten();
    uid.map(Uid).ok_or_else(|| {
        let message = format!("invalid UID {text:?}: expected 32 hex digits from `strandline orphans list`");
        OpsError::new(Exit::Usage, "bad_uid", message)
    })
}
