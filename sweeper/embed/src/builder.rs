//! Configures and opens a store.

use crate::Result;
#[cfg(feature = "ops")]
use crate::admin::{Admin, Sources};
use strandline_sweeper::node::{Node, Rolling, TopicLimits};

use crate::handle::{Services, Strandline};
use crate::root::Root;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use strandline::encryption::{KeyFile, KeyProvider};
use strandline::pending::try_unblock;
use strandline::policy::DefaultRetention;
use strandline::{Config, OpenError};
#[cfg(feature = "ops")]
use strandline_ops::{
    http::{Access, AdminServer},
    service::AdminService,
    settings::Settings,
};
use strandline_sweeper::pins::PinBoard;
use strandline_sweeper::schedule::Schedule;

/// Settings for [`Strandline::builder`].
#[must_use]
pub struct Builder {
    directory: PathBuf,
    drives: Vec<PathBuf>,
    retention: DefaultRetention,
    pins: PinBoard,
    replica_timeout: Duration,
    copies_min: Option<usize>,
    limits: TopicLimits,
    tuning: Vec<Box<dyn FnOnce(Config) -> Config + Send>>,
    #[cfg(feature = "remote")]
    remote: Option<crate::Remote>,
    #[cfg(feature = "ops")]
    ops: OpsSettings,
}

#[cfg(feature = "ops")]
#[derive(Default)]
struct OpsSettings {
    sources: Sources,
    has_socket: bool,
    http: Option<(std::net::TcpListener, Access)>,
}

impl Strandline {
    /// Starts to configure the store in `directory`, which is created with its parents if it is missing.
    pub fn builder(directory: impl Into<PathBuf>) -> Builder {
        let retention = Rolling::Embedded.apply(DefaultRetention::default());
        Builder {
            directory: directory.into(),
            drives: Vec::new(),
            retention,
            tuning: Vec::new(),
            #[cfg(feature = "remote")]
            remote: None,
            pins: PinBoard::default(),
            replica_timeout: Duration::from_secs(30),
            copies_min: None,
            limits: TopicLimits::default(),
            #[cfg(feature = "ops")]
            ops: OpsSettings::default(),
        }
    }
}

impl Builder {
    /// Adds the data directory of a further drive. New partitions are spread over all, and each drive fails and recovers
    /// by itself.
    pub fn drive(mut self, directory: impl Into<PathBuf>) -> Builder {
        self.drives.push(directory.into());
        self
    }

    /// Sets how long a leader's reads and writes wait for its replicas. The default is 30 s.
    pub fn replica_timeout(mut self, timeout: Duration) -> Builder {
        self.replica_timeout = timeout;
        self
    }

    /// Sets how many copies of a partition, including the leader's, have to be in sync, as Kafka's `min.insync.replicas`
    /// does. With fewer, appends, tables and atomic writes refuse new records with
    /// [`Error::TooFewCopies`](crate::Error::TooFewCopies). Commits and deletions go on, since they free space, and so do
    /// the writes of a [local](crate::Log::local) handle.
    ///
    /// By default nothing is refused, and a leader without replicas is reported as the problem `too_few_copies`. Set it
    /// to 1 if such leaders are intended.
    pub fn copies_min(mut self, copies: usize) -> Builder {
        self.copies_min = Some(copies);
        self
    }

    /// Sets how many consumer groups can have committed offsets. The default is 10,000.
    pub fn groups_max(mut self, groups: usize) -> Builder {
        self.limits.groups = Some(groups);
        self
    }

    /// Allows messages of this size, with 64 KiB more for a key and headers. It raises the limit on batches, and the
    /// sizes of writes, segments and buffers that depend on it. A batch has at most 64 MiB, and by default 1 MiB.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// let store = Strandline::builder(directory.path().join("data")).message_bytes_max(2 << 20).open()?;
    /// store.log("images", 0)?.append(vec![0_u8; 2 << 20])?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn message_bytes_max(self, bytes: usize) -> Builder {
        let batch_bytes = bytes.saturating_add(64 << 10).try_into().unwrap_or(u32::MAX);
        self.configure(move |config| config.allow_batches_of(batch_bytes))
    }

    /// Keeps records at least this long, in topics without a policy that says otherwise. By default nothing expires.
    ///
    /// Segments roll at a quarter of this age, but no sooner than after a minute, so that quiet logs expire too.
    pub fn retention(mut self, age: Duration) -> Builder {
        self.retention.max_age_ms = Some(age.as_millis().try_into().unwrap_or(u64::MAX));
        self
    }

    /// Deletes the oldest segments of any log that is larger than this.
    ///
    /// Segments roll at half of this or less, whatever the segment size.
    pub fn retention_bytes(mut self, bytes: u64) -> Builder {
        self.retention.max_bytes = Some(bytes);
        self
    }

    /// Uploads sealed segments to a bucket: `"s3://bucket/prefix"`, `"file:///path"` or a [`Remote`](crate::Remote).
    ///
    /// Local copies stay until a policy limits them, as with [`Policy::with_local_max_bytes`](crate::Policy::with_local_max_bytes).
    /// `remote.url` in the configuration overrides this.
    #[cfg(feature = "remote")]
    pub fn remote(mut self, remote: impl Into<crate::Remote>) -> Builder {
        self.remote = Some(remote.into());
        self
    }

    /// Encrypts new appends with the master key in this file, as `strandline key generate` makes it.
    pub fn key_file(self, path: impl Into<PathBuf>) -> Builder {
        self.encryption(KeyFile::new(path))
    }

    /// Encrypts new appends with master keys from `keys`, such as a KMS. This overrides `encryption.key_file`.
    pub fn encryption(self, keys: impl KeyProvider) -> Builder {
        self.options(|config| config.encryption(Arc::new(keys)))
    }

    /// Pins that hold data from the first retention pass on.
    pub fn pins(mut self, pins: PinBoard) -> Builder {
        self.pins = pins;
        self
    }

    /// Changes the engine's settings, after all other sources.
    pub fn configure(self, change: impl FnOnce(&mut Config) + Send + 'static) -> Builder {
        self.options(|config| config.configure(change))
    }

    /// Like [`Builder::configure`], for chaining the setters of [`Config`]: `|config| config.journal_bytes(64 << 20)`.
    pub fn options(mut self, change: impl FnOnce(Config) -> Config + Send + 'static) -> Builder {
        self.tuning.push(Box::new(change));
        self
    }

    /// Recovers the store and starts retention, compaction, scrubbing and the orphan sweep.
    ///
    /// Fails at once with [`Error::AlreadyOpen`](crate::Error::AlreadyOpen) if this process has the store open. For
    /// another process it waits up to [`Config::lock_wait`].
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// let store = Strandline::builder(directory.path().join("data")).retention_bytes(1 << 30).open()?;
    /// store.log("events", 0)?.append("hello")?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for an invalid setting, [`Corrupt`](crate::ErrorKind::Corrupt) for a
    /// corrupt manifest, and [`Limit`](crate::ErrorKind::Limit) if the process has too little memory or too few file
    /// descriptors. It also fails if the store is in use or its directory cannot be created.
    pub fn open(self) -> Result<Strandline> {
        let (root, plan) = self.resolve()?;
        Ok(Strandline::new(root.claim()?, plan.start()?))
    }

    /// The non-blocking form of [`Builder::open`].
    pub async fn open_async(self) -> Result<Strandline> {
        let (root, plan) = on_own_thread(|| self.resolve()).await?;
        // The future holds the claim, so that a retry after cancelling it waits for the abandoned open.
        let claim = root.claim()?;
        Ok(Strandline::new(claim, on_own_thread(|| plan.start()).await?))
    }

    /// Combines and checks the settings, then creates the directory.
    fn resolve(self) -> Result<(Root, Plan)> {
        #[cfg(feature = "ops")]
        let sources =
            Sources { directory: self.directory, drives: self.drives, retention: self.retention, ..self.ops.sources };
        #[cfg(feature = "ops")]
        let settings = sources.load().map_err(|error| crate::Error::Invalid(error.message))?;
        #[cfg(feature = "ops")]
        let (config, schedule, retention) = (settings.options(), settings.schedule(), settings.retention());
        #[cfg(feature = "ops")]
        let drives = settings.drives().to_vec();
        #[cfg(not(feature = "ops"))]
        let (config, schedule, retention, drives) = {
            let mut config = Config::new(&self.directory);
            config.shards = config.shards_for_host(1 + self.drives.len());
            (config, Schedule::default(), self.retention, self.drives)
        };

        let config =
            config.default_retention(retention).configure(|config| Rolling::Embedded.configure(retention, config));
        #[cfg(feature = "remote")]
        let config = match self.remote {
            Some(remote) if config.clone().check().is_ok_and(|checked| checked.bucket().is_none()) => {
                config.remote(remote.connect()?)
            }
            _ => config,
        };
        let config = self.tuning.into_iter().fold(config, |config, change| change(config));
        let root = config.clone().check().map_err(OpenError::from)?.root.clone();
        let root = if drives.is_empty() { Root::create(root)? } else { Root::untouched(root) };
        let plan = Plan {
            drives,
            config,
            schedule,
            pins: self.pins,
            replica_timeout: self.replica_timeout,
            copies_min: self.copies_min,
            limits: self.limits,
            #[cfg(feature = "ops")]
            ops: (OpsSettings { sources, ..self.ops }, settings),
        };
        Ok((root, plan))
    }
}

/// A builder's final settings.
struct Plan {
    drives: Vec<PathBuf>,
    config: Config,
    schedule: Schedule,
    limits: TopicLimits,
    pins: PinBoard,
    replica_timeout: Duration,
    copies_min: Option<usize>,
    #[cfg(feature = "ops")]
    ops: (OpsSettings, Settings),
}

impl Plan {
    fn start(self) -> Result<Services> {
        let node = Node::open_drives(self.config, &self.drives)?.start(self.schedule, self.pins)?;
        node.set_limits(self.limits);
        node.replication().set_timeout(self.replica_timeout);
        if let Some(copies) = self.copies_min {
            node.replication().set_copies_min(copies);
        }
        #[cfg(feature = "ops")]
        let admin = {
            let (OpsSettings { mut sources, has_socket, http }, settings) = self.ops;
            sources.fixed_retention =
                Some(node.store().policies().default_retention()).filter(|applied| *applied != settings.retention());
            let service = AdminService::for_node(&node).with_settings(settings);
            Admin {
                server: antidote::Mutex::new(
                    has_socket.then(|| AdminServer::start(service.clone(), http)).transpose()?,
                ),
                service,
                sources,
            }
        };
        Ok(Services {
            pools: Default::default(),
            #[cfg(feature = "ops")]
            admin,
            exporters: Default::default(),
            node,
        })
    }
}

#[cfg(feature = "ops")]
impl Builder {
    /// Reads the TOML file that the `strandline` CLI takes. It overrides this builder's retention.
    pub fn config_file(mut self, path: impl Into<PathBuf>) -> Builder {
        self.ops.sources.file = Some(path.into());
        self
    }

    /// Reads `STRANDLINE_*` variables, which override the file. `STRANDLINE_CONFIG` names the default file.
    pub fn environment(mut self) -> Builder {
        self.ops.sources.reads_environment = true;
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
}

/// Runs a step of opening. That fails at the limit on threads, since a store needs several.
async fn on_own_thread<T: Send + 'static>(step: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let Ok(running) = try_unblock(step) else {
        return Err(strandline::OpenError::Thread("the process is at its limit".to_owned()).into());
    };
    running.await
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").field("directory", &self.directory).finish_non_exhaustive()
    }
}
