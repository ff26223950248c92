//! Settings from a file and the environment, their reload, and the admin server.

use crate::{Error, Result, Strandline};
use antidote::Mutex;
use std::path::PathBuf;
use strandline::policy::DefaultRetention;
use strandline_ops::error::OpsError;
use strandline_ops::http::AdminServer;
use strandline_ops::service::AdminService;
use strandline_ops::settings::{Reloaded, Settings};

/// Where the settings come from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources {
    pub directory: PathBuf,
    pub drives: Vec<PathBuf>,
    pub file: Option<PathBuf>,
    pub reads_environment: bool,
    /// The builder's retention, which the file and the environment override.
    pub retention: DefaultRetention,
    /// Retention from `Builder::options`, which overrides them in turn.
    pub fixed_retention: Option<DefaultRetention>,
}

impl Sources {
    pub(crate) fn load(&self) -> std::result::Result<Settings, OpsError> {
        let named = std::env::var_os("STRANDLINE_CONFIG").filter(|path| self.reads_environment && !path.is_empty());
        let file = self.file.clone().or(named.map(PathBuf::from));
        let environment = std::env::vars_os().filter(|_| self.reads_environment);
        let settings = Settings::load(&self.directory, file.as_deref(), environment)?.with_drives(self.drives.clone());
        let Some(fixed) = self.fixed_retention else { return Ok(settings.or_retention(self.retention)) };
        let text = |limit: Option<u64>| limit.map_or_else(|| "off".to_owned(), |limit| limit.to_string());
        settings
            .or_retention(fixed)
            .with("retention.rules", fixed.rules.name())?
            .with("retention.max_age_ms", &text(fixed.max_age_ms))?
            .with("retention.max_bytes", &text(fixed.max_bytes))
    }
}

#[derive(Debug)]
pub(crate) struct Admin {
    pub server: Mutex<Option<AdminServer>>,
    pub service: AdminService,
    pub sources: Sources,
}

impl Strandline {
    /// Like [`Builder::admin_socket`](crate::Builder::admin_socket), for a store that is open already. A cluster's member
    /// calls it when it starts.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if the socket cannot be created.
    pub fn serve_admin_socket(&self) -> Result<()> {
        let Admin { server, service, .. } = &self.services()?.admin;
        let mut server = server.lock();
        if server.is_none() {
            *server = Some(AdminServer::start(service.clone(), None)?);
        }
        Ok(())
    }

    /// Reads the [configuration file](crate::Builder::config_file) and environment again, and applies the default
    /// retention and the sweeper's settings. The result also lists changes that need a restart. After an error, nothing
    /// has changed.
    pub fn reload(&self) -> Result<Reloaded> {
        let Admin { service, sources, .. } = &self.services()?.admin;
        service.reload(|| sources.load()).map_err(|error| Error::Invalid(error.message))
    }

    /// The non-blocking form of [`Strandline::reload`].
    pub async fn reload_async(&self) -> Result<Reloaded> {
        self.unblock(Strandline::reload).await
    }
}
