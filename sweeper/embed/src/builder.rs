//! Configures and opens a store.

use crate::Result;
use crate::handle::{Services, Strandline};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use strandline::policy::{DefaultRetention, SEGMENT_MAX_AGE_MS_MIN};
use strandline::{Config, Options, Store};
#[cfg(feature = "ops")]
use strandline_ops::{
    desk::Desk,
    http::{Access, AdminServer},
    settings::Settings,
};
use strandline_sweeper::pins::PinBoard;
use strandline_sweeper::schedule::{Schedule, Sweeper};

/// Settings for [`Strandline::builder`].
#[must_use]
pub struct Builder {
    directory: PathBuf,
    retention: DefaultRetention,
    pins: PinBoard,
    tuning: Vec<Box<dyn FnOnce(Options) -> Options + Send>>,
    #[cfg(feature = "ops")]
    ops: OpsSettings,
}

#[cfg(feature = "ops")]
#[derive(Default)]
struct OpsSettings {
    file: Option<PathBuf>,
    reads_environment: bool,
    has_socket: bool,
    http: Option<(std::net::TcpListener, Access)>,
}

impl Strandline {
    /// Starts to configure the store in `directory`, which is created if it is missing.
    pub fn builder(directory: impl Into<PathBuf>) -> Builder {
        let mut retention = DefaultRetention::default();
        retention.rolls_at_max_age = true;
        Builder {
            directory: directory.into(),
            retention,
            tuning: Vec::new(),
            pins: PinBoard::default(),
            #[cfg(feature = "ops")]
            ops: OpsSettings::default(),
        }
    }
}

impl Builder {
    /// Keeps records at least this long, in topics without a policy that says otherwise. By default nothing expires.
    ///
    /// Segments roll at a quarter of this age, but no sooner than after a minute, so that quiet logs expire too.
    pub fn retention(mut self, age: Duration) -> Builder {
        self.retention.max_age_ms = Some(age.as_millis().try_into().unwrap_or(u64::MAX));
        self
    }

    /// Deletes the oldest sealed segments of any log that is larger than this.
    pub fn retention_bytes(mut self, bytes: u64) -> Builder {
        self.retention.max_bytes = Some(bytes);
        self
    }

    /// Pins that hold data from the first retention pass on.
    pub fn pins(mut self, pins: PinBoard) -> Builder {
        self.pins = pins;
        self
    }

    /// Changes the engine's settings, after all other sources.
    pub fn configure(self, change: impl FnOnce(&mut Config) + Send + 'static) -> Builder {
        self.options(|options| options.configure(change))
    }

    /// Like [`Builder::configure`], for the settings of [`Options`].
    pub fn options(mut self, change: impl FnOnce(Options) -> Options + Send + 'static) -> Builder {
        self.tuning.push(Box::new(change));
        self
    }

    /// Recovers the store and starts retention, compaction, scrubbing and the orphan sweep.
    pub fn open(self) -> Result<Strandline> {
        #[cfg(feature = "ops")]
        let settings = self.load().map_err(|error| crate::Error::Invalid(error.message))?;
        #[cfg(feature = "ops")]
        let (options, schedule, retention): (_, Schedule, _) =
            (settings.options(), settings.schedule(), settings.retention());
        #[cfg(not(feature = "ops"))]
        let (options, schedule, retention) =
            (Options::new(Config::new(&self.directory)), Schedule::default(), self.retention);

        let options = options.default_retention(retention).configure(|config| {
            if let Some(age_ms) =
                retention.max_age_ms.filter(|_| config.segment_max_age == Config::new("").segment_max_age)
            {
                config.segment_max_age =
                    config.segment_max_age.min(Some(Duration::from_millis((age_ms / 4).max(SEGMENT_MAX_AGE_MS_MIN))));
            }
        });
        let store =
            Arc::new(Store::open_with(self.tuning.into_iter().fold(options, |options, change| change(options)))?);
        let sweeper = Arc::new(Sweeper::start_with_pins(store.clone(), schedule, self.pins)?);
        Ok(Strandline::new(Services {
            #[cfg(feature = "ops")]
            _admin: self
                .ops
                .has_socket
                .then(|| {
                    AdminServer::start(
                        Desk::new(store.clone(), Some(sweeper.clone()), schedule).with_settings(settings),
                        self.ops.http,
                    )
                })
                .transpose()?,
            sweeper,
            store,
        }))
    }

    /// The non-blocking form of [`Builder::open`].
    pub async fn open_async(self) -> Result<Strandline> {
        strandline::pending::unblock(|| self.open()).await
    }
}

#[cfg(feature = "ops")]
impl Builder {
    /// Reads the TOML file that the `strandline` CLI takes. It overrides this builder's retention.
    pub fn config_file(mut self, path: impl Into<PathBuf>) -> Builder {
        self.ops.file = Some(path.into());
        self
    }

    /// Reads `STRANDLINE_*` variables, which override the file. `STRANDLINE_CONFIG` names the default file.
    pub fn environment(mut self) -> Builder {
        self.ops.reads_environment = true;
        self
    }

    /// Lets the `strandline` CLI reach the running store, through a socket in its directory.
    pub fn admin_socket(mut self) -> Builder {
        self.ops.has_socket = true;
        self
    }

    /// Serves the admin socket, and also the dashboard, metrics and admin API over unencrypted HTTP.
    pub fn http(mut self, listener: std::net::TcpListener, access: Access) -> Builder {
        self.ops.http = Some((listener, access));
        self.admin_socket()
    }

    fn load(&self) -> std::result::Result<Settings, strandline_ops::error::OpsError> {
        let named = std::env::var_os("STRANDLINE_CONFIG").filter(|path| self.ops.reads_environment && !path.is_empty());
        let (file, environment) = (
            self.ops.file.clone().or(named.map(PathBuf::from)),
            std::env::vars_os().filter(|_| self.ops.reads_environment),
        );
        Ok(Settings::load(&self.directory, file.as_deref(), environment)?.or_retention(self.retention))
    }
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").field("directory", &self.directory).finish_non_exhaustive()
    }
}
