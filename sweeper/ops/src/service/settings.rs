//! The settings that the process runs with, and their reload.

use super::AdminService;
use crate::error::{Exit, OpsError};
use crate::settings::{BAD_REMOTE, ChangedSetting, Reloaded, Settings};
use antidote::MutexGuard;
use strandline::{AuditEvent, Audited};

impl AdminService {
    /// Records the settings that the store was opened with, for `config show` and [`AdminService::reload`].
    #[must_use]
    pub fn with_settings(self, settings: Settings) -> AdminService {
        *self.settings() = Some(settings);
        self
    }

    pub(crate) fn settings(&self) -> MutexGuard<'_, Option<Settings>> {
        self.settings.lock()
    }

    /// The settings in effect, including limits that the engine chose or lowered at open.
    pub(crate) fn running_settings(&self) -> Settings {
        let config = self.store.config();
        let mut settings = self.settings().clone().unwrap_or_else(|| Settings::new(&config.root));
        settings.adopt(config, self.schedule(), self.store.policies().default_retention());
        settings
    }

    /// Applies what can change while the store is open, as on SIGHUP, and audits that. Blocks.
    ///
    /// # Errors
    /// Returns the error of `load`, in which case nothing has changed.
    pub fn reload(&self, load: impl FnOnce() -> Result<Settings, OpsError>) -> Result<Reloaded, OpsError> {
        let apply = || {
            let (next, running, mut current) = (load()?, self.running_settings(), self.settings());
            let credentials = self.store.config().bucket().map_or(Ok(()), |bucket| bucket.reload());
            credentials.map_err(|error| OpsError::new(Exit::Usage, BAD_REMOTE, error.message))?;
            if next.origin_of("remote.credentials_file").is_some() {
                tracing::info!("read remote.credentials_file again");
            }
            let current = current.get_or_insert(running);
            let changes = current.turned(&next);
            self.node().reconfigure(next.retention(), next.schedule());
            current.apply_changes(&changes, &next);
            Ok::<_, OpsError>(changes)
        };
        let entry = |change: &ChangedSetting| (change.name.to_owned(), change.to.clone());
        let event = |reloaded: Option<&Reloaded>| AuditEvent::ConfigurationReloaded {
            settings: reloaded.iter().flat_map(|reloaded| &reloaded.applied).map(entry).collect(),
        };
        let Audited { done, unaudited } =
            self.serving()
                .store
                .audited(&crate::service::actor("sighup"), apply, |done, base| event(done).record(base))?;
        if let Some(error) = unaudited {
            tracing::warn!(%error, "cannot record the configuration reload in the audit log");
        }
        Ok(done)
    }
}
