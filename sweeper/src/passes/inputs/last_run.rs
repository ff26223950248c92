//! The retention defaults that the store's sweeper last ran with, so that tools resolve policies the same way while it
//! is stopped.
//!
//! They are a hint in an extended attribute of the store directory, and not part of the on-disk format.

use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
use std::path::Path;
use strandline::policy::DefaultRetention;
use strandline::policy::RetentionRules;
use strandline::{Config, Store};

const ATTRIBUTE: &str = "user.strandline.retention";

/// The configured values that stored policies inherit from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastRun {
    /// The default limits, and how the roll age is derived.
    pub retention: DefaultRetention,
    /// The configured roll age.
    pub segment_max_age_ms: Option<u64>,
}

impl LastRun {
    /// Returns `None` if the store ran with the built-in defaults, or nothing is recorded.
    #[must_use]
    pub fn read(root: &Path) -> Option<LastRun> {
        let mut bytes = [0; 256];
        let length = getxattr(root, ATTRIBUTE, &mut bytes).ok()?;
        let mut words = std::str::from_utf8(&bytes[..length]).ok()?.split(' ');
        let limit = |word: Option<&str>| {
            word.and_then(|word| if word == "off" { Some(None) } else { word.parse().ok().map(Some) })
        };
        let mut retention = DefaultRetention::default();
        (retention.max_age_ms, retention.max_bytes) = (limit(words.next())?, limit(words.next())?);
        let segment_max_age_ms = limit(words.next())?;
        (retention.rolls_at_max_age, retention.rolls_within_a_minute) =
            (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        if let Some(is_enabled) = words.next() {
            let tiering = &mut retention.tiering;
            (tiering.is_enabled, tiering.local_max_age_ms, tiering.local_max_bytes) =
                (is_enabled.parse().ok()?, limit(words.next())?, limit(words.next())?);
        }
        retention.rules = words.next().map_or(Some(RetentionRules::default()), RetentionRules::from_name)?;
        Some(LastRun { retention, segment_max_age_ms })
    }

    /// Copies the record to a backup or a restored store, if its file system can hold it.
    pub fn copy(from: &Path, to: &Path) {
        let mut bytes = [0; 256];
        if let Ok(length) = getxattr(from, ATTRIBUTE, &mut bytes) {
            let _unsupported = setxattr(to, ATTRIBUTE, &bytes[..length], XattrFlags::empty());
        }
    }

    pub(crate) fn of(store: &Store) -> LastRun {
        LastRun { retention: store.policies().default_retention(), segment_max_age_ms: store.segment_max_age_ms() }
    }

    /// Records the values. On failure, an older record is removed so that it cannot mislead.
    pub(crate) fn record(self, store: &Store) {
        // Its directory may be an empty mount point.
        if !store.is_available() || store.config().is_dry_run() {
            return;
        }
        let (root, retention) = (&store.config().root, self.retention);
        let is_default = retention == DefaultRetention::default()
            && store.config().segment_max_age == Config::new("").segment_max_age;
        if !is_default {
            let word = |limit: Option<u64>| limit.map_or("off".to_owned(), |limit| limit.to_string());
            let text = [
                word(retention.max_age_ms),
                word(retention.max_bytes),
                word(self.segment_max_age_ms),
                retention.rolls_at_max_age.to_string(),
                retention.rolls_within_a_minute.to_string(),
                retention.tiering.is_enabled.to_string(),
                word(retention.tiering.local_max_age_ms),
                word(retention.tiering.local_max_bytes),
                retention.rules.name().to_owned(),
            ]
            .join(" ");
            let Err(error) = setxattr(root, ATTRIBUTE, text.as_bytes(), XattrFlags::empty()) else { return };
            tracing::info!(%error, "cannot record the retention defaults; the CLI will not see them on the stopped store");
        }
        let _absent = removexattr(root, ATTRIBUTE);
    }
}
