//! Store and sweeper settings. The environment overrides the TOML file, which overrides the defaults.
//!
//! Unknown names and invalid values are errors, so a typo cannot silently disable a limit.

mod knob;
mod knobs;
mod reload;
mod remote;
mod stored;
pub(crate) mod suggest;
mod value;

pub use knob::Knob;
pub use knobs::KNOBS;
pub use reload::{ChangedSetting, Reloaded, SettingRow};
pub use remote::BAD_REMOTE;

use crate::error::{Exit, OpsError};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use strandline::Config;
use strandline::encryption::{KeyFile, KeyProvider};
use strandline::policy::DefaultRetention;
use strandline::remote::Bucket;
use strandline_sweeper::compact::CompactLimits;
use strandline_sweeper::schedule::Schedule;
use strandline_sweeper::scrub::ScrubLimits;
use strandline_sweeper::worker::Every;

/// The prefix of the environment variables.
const PREFIX: &str = "STRANDLINE_";

/// Variables with that prefix that are CLI options rather than settings.
const CLI_VARIABLES: [&str; 4] = ["STRANDLINE_ROOT", "STRANDLINE_CONFIG", "STRANDLINE_LISTEN", "STRANDLINE_TOKENS"];

/// The minimum interval between passes.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The minimum timeout for application callbacks and bucket requests.
const DEADLINE_MIN: Duration = Duration::from_millis(100);

/// The minimum age of an orphan, so that a directory that is being created is never mistaken for one.
const ORPHAN_AGE_MIN: Duration = Duration::from_secs(60);

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// A configuration file.
    File(PathBuf),
    /// An environment variable.
    Environment(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File(path) => write!(f, "{}", path.display()),
            Origin::Environment(variable) => f.write_str(variable),
        }
    }
}

/// The configuration of a store and its sweeper.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Store configuration. [`Settings::options`] adds the settings that it has no fields for.
    pub config: Config,
    write_route: strandline::WriteRoute,
    write_cache: strandline::WriteCache,
    io_threads_max: Option<usize>,
    journal_bytes: Option<u64>,
    write_back_bytes: Option<usize>,
    block_cache_bytes: Option<usize>,
    spare_max_age: Duration,
    erase_within: Option<Duration>,
    retention: DefaultRetention,
    remote: remote::RemoteSettings,
    bucket: Option<Arc<dyn Bucket>>,
    /// The prefix of `bucket` that belongs to the drive at `config.root`.
    own_bucket: std::sync::OnceLock<Option<Arc<dyn Bucket>>>,
    drives: Vec<PathBuf>,
    key_file: Option<PathBuf>,
    spread_by: Option<String>,
    /// Pass intervals and limits, including those of disabled passes. See [`Settings::schedule`].
    passes: Passes,
    origins: BTreeMap<&'static str, Origin>,
}

/// The schedule, with the settings of scrubbing and compaction kept even while they are disabled.
#[derive(Clone, Copy, Debug)]
struct Passes {
    schedule: Schedule,
    scrub: Every<ScrubLimits>,
    scrubs: bool,
    compaction: Every<CompactLimits>,
    compacts: bool,
}

impl Settings {
    /// The defaults for a store at `root`.
    #[must_use]
    pub fn new(root: &Path) -> Settings {
        let schedule = Schedule::default();
        let (scrub, compaction) = (schedule.scrub, schedule.compaction);
        let passes = Passes {
            schedule,
            scrubs: scrub.is_some(),
            scrub: scrub.unwrap_or(Every { interval: Duration::from_secs(3_600), limits: ScrubLimits::default() }),
            compacts: compaction.is_some(),
            compaction: compaction
                .unwrap_or(Every { interval: Duration::from_secs(60), limits: CompactLimits::default() }),
        };
        Settings {
            config: Config::new(root),
            write_route: strandline::WriteRoute::Auto,
            write_cache: strandline::WriteCache::Auto,
            io_threads_max: None,
            journal_bytes: None,
            write_back_bytes: None,
            block_cache_bytes: None,
            spare_max_age: Duration::from_secs(300),
            erase_within: None,
            retention: DefaultRetention::default(),
            remote: remote::RemoteSettings::default(),
            bucket: None,
            own_bucket: Default::default(),
            drives: Vec::new(),
            key_file: None,
            spread_by: None,
            passes,
            origins: BTreeMap::new(),
        }
    }

    /// Loads the file, if any, then applies the environment.
    ///
    /// # Errors
    /// The file is unreadable, a name is unknown or a value is invalid. Only the first problem is reported.
    pub fn load(
        root: &Path,
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Settings, OpsError> {
        let mut settings = Settings::new(root);
        if let Some(path) = file {
            for (name, text) in read_file(path)? {
                settings.set(&name, &text, Origin::File(path.to_owned()))?;
            }
        }
        let mut variables: Vec<(String, OsString)> = environment
            .into_iter()
            .filter_map(|(name, text)| Some((name.into_string().ok()?, text)))
            .filter(|(name, text)| {
                name.starts_with(PREFIX) && !CLI_VARIABLES.contains(&name.as_str()) && !text.is_empty()
            })
            .collect();
        variables.sort();
        for (variable, text) in variables {
            let text =
                text.into_string().map_err(|text| refused(format!("{variable} = {text:?} is not valid UTF-8")))?;
            let name = KNOBS.iter().find(|knob| knob.variable() == variable).map(|knob| knob.name);
            let name = name.ok_or_else(|| unknown(&variable, Knob::variable))?;
            settings.set(name, &text, Origin::Environment(variable))?;
        }
        settings.options().check().map_err(|error| refused(error.to_string()))?;
        settings.check_minimums()?;
        settings.bucket = settings.remote.connect()?;
        settings.check_key_file()?;
        Ok(settings.with_drives([]))
    }

    /// Adds data directories to those of `drives`. Unless `shards` is set, it follows their number and the host.
    #[must_use]
    pub fn with_drives(mut self, more: impl IntoIterator<Item = PathBuf>) -> Settings {
        self.drives.extend(more);
        if self.origin_of("shards").is_none() {
            let drives = BTreeSet::from_iter(self.drives.iter().chain([&self.config.root])).len();
            self.config.shards = self.config.shards_for_host(drives);
        }
        self
    }

    /// The value of `remote.url`.
    pub fn remote_url(&self) -> Option<&str> {
        self.remote.url.as_deref()
    }

    /// The data directories for [`Node::open_drives`](strandline_sweeper::node::Node::open_drives).
    #[must_use]
    pub fn drives(&self) -> &[PathBuf] {
        &self.drives
    }

    /// Changes one setting, given in configuration syntax.
    ///
    /// # Errors
    /// As [`Settings::load`].
    pub fn with(mut self, name: &str, text: &str) -> Result<Settings, OpsError> {
        self.set(name, text, Origin::Environment("override".to_owned()))?;
        self.options().check().map_err(|error| refused(error.to_string()))?;
        self.check_minimums()?;
        if name.starts_with("remote.") {
            self.bucket = self.remote.connect()?;
            self.own_bucket = self.bucket.clone().into();
        }
        self.check_key_file().map(|()| self)
    }

    /// Uses the part of `remote.url` below `prefix` as the bucket, whichever drive the root is.
    pub fn with_prefix(mut self, prefix: &str) -> Settings {
        self.bucket = self.bucket.map(|bucket| strandline_sweeper::tiering::below(bucket, prefix));
        self.own_bucket = self.bucket.clone().into();
        self
    }

    /// Rejects intervals so short that passes would saturate a core and starve the store, and limits so low that a pass
    /// could never make progress.
    fn check_minimums(&self) -> Result<(), OpsError> {
        let Passes { schedule, scrub, compaction, .. } = self.passes;
        let (retention, orphans) = (schedule.retention, schedule.orphans);
        let times = [
            ("retention.interval", retention.interval, INTERVAL_MIN),
            ("orphans.interval", orphans.interval, INTERVAL_MIN),
            ("scrub.interval", scrub.interval, INTERVAL_MIN),
            ("compaction.interval", compaction.interval, INTERVAL_MIN),
            ("retention.deadline", retention.limits.deadline, DEADLINE_MIN),
            ("orphans.deadline", orphans.limits.deadline, DEADLINE_MIN),
            ("compaction.deadline", compaction.limits.deadline, DEADLINE_MIN),
            ("remote.timeout", self.remote.timeout, DEADLINE_MIN),
            ("orphans.age_min", Duration::from_millis(orphans.limits.age_min_ms), ORPHAN_AGE_MIN),
        ];
        if let Some((name, time, minimum)) = times.into_iter().find(|(_, time, minimum)| time < minimum) {
            return Err(refused(format!("{name} = {time:?} is below the minimum: set {minimum:?} or more")));
        }
        let (caps, review) = (retention.limits.caps, orphans.limits.review);
        let counts = [
            ("retention.segments_per_pass", caps.segments_per_pass == 0),
            ("retention.segments_per_log", caps.segments_per_log == 0),
            ("orphans.sightings", review.sightings == 0),
            ("orphans.removals_per_pass", review.removals_per_pass == 0),
            ("orphans.tracked_max", review.tracked_max == 0),
            ("orphans.asked_at_once", orphans.limits.asked_at_once == 0),
        ];
        match counts.into_iter().find(|(_, is_none)| *is_none) {
            Some((name, _)) => Err(refused(format!("{name} = 0 is below the minimum: set 1 or more"))),
            None => Ok(()),
        }
    }

    fn set(&mut self, name: &str, text: &str, origin: Origin) -> Result<(), OpsError> {
        let knob = KNOBS.iter().find(|knob| knob.name == name);
        let knob = knob.ok_or_else(|| unknown(name, |knob| knob.name.to_owned()))?;
        if name == "sync" && text.trim().eq_ignore_ascii_case("barrier") {
            return Err(without_effect(&format!("sync = {text:?} ({origin})")));
        }
        (knob.set)(self, text.trim()).map_err(|wanted| refused(format!("{name} = {text:?} ({origin}): {wanted}")))?;
        self.origins.insert(knob.name, origin);
        Ok(())
    }

    /// Returns the source of a setting's value.
    #[must_use]
    pub fn origin(&self, knob: &Knob) -> &Origin {
        self.origins.get(knob.name).unwrap_or(&Origin::Default)
    }

    /// Where a setting was given; `None` if it has its default.
    #[must_use]
    pub fn origin_of(&self, name: &str) -> Option<&Origin> {
        self.origins.get(name)
    }

    /// The configured retention.
    #[must_use]
    pub fn retention(&self) -> DefaultRetention {
        self.retention
    }

    /// Takes from `fallback` what neither the file nor the environment has set.
    #[must_use]
    pub fn or_retention(self, fallback: DefaultRetention) -> Settings {
        let mut merged = Settings { retention: fallback, ..self.clone() };
        for knob in KNOBS.iter().filter(|knob| self.origins.contains_key(knob.name)) {
            (knob.copy)(&mut merged, &self);
        }
        merged
    }

    /// The file at `encryption.key_file`.
    #[must_use]
    pub fn key_file(&self) -> Option<KeyFile> {
        self.key_file.as_ref().map(KeyFile::new)
    }

    /// The value of the policy field `spread_by` where no stored policy sets it.
    #[must_use]
    pub fn spread_by(&self) -> Option<&str> {
        self.spread_by.as_deref()
    }

    fn check_key_file(&self) -> Result<(), OpsError> {
        self.key_file().map(|file| file.master_keys()).transpose()?;
        Ok(())
    }

    /// The bucket at `remote.url`.
    #[must_use]
    pub fn bucket(&self) -> Option<&Arc<dyn Bucket>> {
        let own = || Some(strandline_sweeper::node::Discovery::bucket_of(&self.config.root, self.bucket.clone()?));
        self.own_bucket.get_or_init(own).as_ref()
    }

    /// Returns all store settings, for [`Store::open_with`](strandline::Store::open_with).
    pub fn options(&self) -> Config {
        let mut options = self
            .config
            .clone()
            .spare_max_age(self.spare_max_age)
            .default_retention(self.retention)
            .write_route(self.write_route)
            .write_cache(self.write_cache);
        if let Some(threads) = self.io_threads_max {
            options = options.io_threads_max(threads);
        }
        if let Some(delay) = self.erase_within {
            options = options.erase_within(delay);
        }
        if let Some(bytes) = self.journal_bytes {
            options = options.journal_bytes(bytes);
        }
        if let Some(bytes) = self.block_cache_bytes {
            options = options.block_cache_bytes(bytes);
        }
        if let Some(bytes) = self.write_back_bytes {
            options = options.write_back_bytes(bytes);
        }
        if let Some(file) = self.key_file() {
            options = options.encryption(Arc::new(file));
        }
        self.bucket.iter().cloned().fold(options, Config::remote)
    }

    /// Returns the sweeper's intervals and limits.
    #[must_use]
    pub fn schedule(&self) -> Schedule {
        let Passes { schedule, scrub, scrubs, compaction, compacts } = self.passes;
        Schedule { scrub: scrubs.then_some(scrub), compaction: compacts.then_some(compaction), ..schedule }
    }
}

fn refused(message: String) -> OpsError {
    OpsError::new(Exit::Usage, "bad_config", strandline::encryption::redact_keys(&message))
}

fn without_effect(setting: &str) -> OpsError {
    refused(format!("{setting} has no effect, and is not accepted: remove it"))
}

/// `spell` gives a setting's name as the file or the environment has it.
fn unknown(name: &str, spell: fn(&Knob) -> String) -> OpsError {
    if ["spare_files_min", "STRANDLINE_SPARE_FILES_MIN"].contains(&name) {
        return without_effect(name);
    }
    let name = &name[..name.floor_char_boundary(suggest::NAME_BYTES_MAX)];
    let misplaced = name.split_once('.').filter(|(_, key)| KNOBS.iter().any(|knob| knob.name == *key));
    let setting = suggest::setting(name).and_then(|meant| KNOBS.iter().find(|knob| knob.name == meant));
    let hint = match (setting, suggest::policy_field(name)) {
        _ if let Some((table, key)) = misplaced => {
            format!("; `{key}` does not belong under [{table}]: move it to the top level, above all tables.")
        }
        (Some(knob), _) => format!("; did you mean `{}`?", spell(knob)),
        (None, Some(field)) => format!("; `{field}` is a policy field, set with `strandline policy global`."),
        (None, None) => ".".to_owned(),
    };
    let message = format!("unknown setting `{name}`{hint} Run `strandline config show` to list settings");
    OpsError::new(Exit::Usage, "unknown_key", message)
}

/// Reads the names and values in a TOML file. A key in a table is named `table.key`.
fn read_file(path: &Path) -> Result<Vec<(String, String)>, OpsError> {
    let failed = |why: String| refused(format!("{} cannot be read: {why}", path.display()));
    let text = crate::files::read_text(path).map_err(|error| failed(error.to_string()))?;
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        failed(format!("{error}Settings are written NAME = VALUE. Put a value with a unit or a word in quotes, as in segment_bytes = \"16MiB\""))
    })?;
    let mut found = Vec::new();
    for (name, value) in table {
        match value {
            toml::Value::Table(table) => {
                for (below, value) in table {
                    let name = format!("{name}.{below}");
                    found.push((name.clone(), text_of(&name, &value)?));
                }
            }
            value => found.push((name.clone(), text_of(&name, &value)?)),
        }
    }
    // A setting given both as `"a.b"` and as `b` in table `a` is ambiguous.
    let mut seen = BTreeSet::new();
    match found.iter().find(|(name, _)| !seen.insert(name)) {
        Some((name, _)) => Err(refused(format!("{} sets {name} twice: remove one", path.display()))),
        None => Ok(found),
    }
}

/// Converts a TOML value to the syntax of an environment variable.
fn text_of(name: &str, value: &toml::Value) -> Result<String, OpsError> {
    match value {
        toml::Value::String(text) => Ok(text.clone()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Boolean(yes) => Ok(yes.to_string()),
        toml::Value::Array(values) => {
            let texts = values.iter().map(|value| text_of(name, value)).collect::<Result<Vec<_>, _>>()?;
            Ok(texts.join(","))
        }
        other => Err(refused(format!("{name} = {other}: expected a string, integer or boolean"))),
    }
}
