//! The syntaxes of setting values. Each parses text, and formats values so that they parse back.

use crate::text;
use std::time::Duration;
use strandline::policy::{HOST_VALUE_BYTES_MAX, RetentionRules};
use strandline::{Backend, DirectIo, Preallocate, Removal, SmallCommits, SyncMode, WriteCache, WriteRoute};
use strandline_sweeper::decide::Mode;

fn fits<T: TryFrom<u64>>(number: u64, text: &str) -> Result<T, String> {
    T::try_from(number).map_err(|_| format!("{text} is too large"))
}

/// A number of bytes.
pub(super) struct Bytes;

impl Bytes {
    pub(super) fn read<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
        fits(text::read_bytes(text)?, text)
    }

    /// Formats the value exactly, in the largest binary unit that divides it.
    pub(super) fn show<T: TryInto<u64> + Copy>(value: &T) -> String {
        let bytes = (*value).try_into().unwrap_or(u64::MAX);
        let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
        let exact = units.into_iter().find(|(_, bits)| bytes > 0 && bytes.is_multiple_of(1 << bits));
        exact.map_or_else(|| bytes.to_string(), |(unit, bits)| format!("{}{unit}", bytes >> bits))
    }
}

/// A plain number.
pub(super) struct Count;

impl Count {
    pub(super) fn read<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
        fits(text::read_count(text)?, text)
    }

    pub(super) fn show<T: ToString>(value: &T) -> String {
        value.to_string()
    }
}

/// A duration. A unit is required, except for 0.
pub(super) struct Time;

impl Time {
    pub(super) fn read(text: &str) -> Result<Duration, String> {
        if text != "0" && text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err("missing unit: use us, ms, s, m, h, d or w, such as 30s".to_owned());
        }
        text::read_time(text)
    }

    pub(super) fn show(value: &Duration) -> String {
        let micros = value.as_micros();
        match u64::try_from(micros / 1_000) {
            Ok(ms) if micros.is_multiple_of(1_000) => text::exact_duration(ms),
            _ => format!("{micros}us"),
        }
    }
}

/// A duration that is stored as milliseconds.
pub(super) struct Millis;

impl Millis {
    pub(super) fn read(text: &str) -> Result<u64, String> {
        Time::read(text).map(|time| time.as_millis().try_into().unwrap_or(u64::MAX))
    }

    pub(super) fn show(value: &u64) -> String {
        text::exact_duration(*value)
    }
}

/// Defines a syntax that accepts either the keyword `$word`, meaning `None`, or a `$kind`.
macro_rules! optional {
    ($name:ident, $word:literal, $kind:ident, $($type:ty),+) => {
        /// A value, or a keyword for `None`.
        pub(super) struct $name;

        $(impl Optional<$type> for $name {
            fn read(text: &str) -> Result<Option<$type>, String> {
                if text.eq_ignore_ascii_case($word) { Ok(None) } else { $kind::read(text).map(Some).map_err(|why| format!("{why}; or {}", $word)) }
            }

            fn show(value: &Option<$type>) -> String {
                value.as_ref().map_or_else(|| $word.to_owned(), $kind::show)
            }
        })+
    };
}

/// Parses and formats an optional value.
pub(super) trait Optional<T> {
    fn read(text: &str) -> Result<Option<T>, String>;
    fn show(value: &Option<T>) -> String;
}

optional!(BytesOrOff, "off", Bytes, u64);
optional!(BytesOrAuto, "auto", Bytes, u64, usize);
optional!(CountOrAuto, "auto", Count, usize);
optional!(TimeOrOff, "off", Time, Duration);
optional!(MillisOrOff, "off", Millis, u64);
optional!(AgeOrOff, "off", Age, u64);

/// A duration for a setting whose name ends in `_ms`. A number without a unit means milliseconds.
struct Age;

impl Age {
    fn read(text: &str) -> Result<u64, String> {
        text::read_duration(text)
    }

    fn show(value: &u64) -> String {
        Millis::show(value)
    }
}

/// A boolean.
pub(super) struct Switch;

impl Switch {
    pub(super) fn read(text: &str) -> Result<bool, String> {
        match text.to_lowercase().as_str() {
            "true" | "on" | "yes" | "1" => Ok(true),
            "false" | "off" | "no" | "0" => Ok(false),
            _ => Err("expected true or false (or on or off)".to_owned()),
        }
    }

    pub(super) fn show(value: &bool) -> String {
        value.to_string()
    }
}

/// A comma-separated list of names.
pub(super) struct Names;

impl Names {
    pub(super) fn read(text: &str) -> Result<Vec<String>, String> {
        Ok(text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect())
    }

    pub(super) fn show(value: &[String]) -> String {
        value.join(",")
    }
}

pub(super) struct Paths;

impl Paths {
    pub(super) fn read(text: &str) -> Result<Vec<std::path::PathBuf>, String> {
        Ok(Names::read(text)?.into_iter().map(Into::into).collect())
    }

    pub(super) fn show(value: &[std::path::PathBuf]) -> String {
        Names::show(&Vec::from_iter(value.iter().map(|path| path.display().to_string())))
    }
}

/// A bucket URL, or `off`. It is checked when the bucket is set up.
pub(super) struct Url;

impl Url {
    pub(super) fn read(text: &str) -> Result<Option<String>, String> {
        Ok((!text.is_empty() && !text.eq_ignore_ascii_case("off")).then(|| text.to_owned()))
    }

    pub(super) fn show(value: &Option<String>) -> String {
        match value {
            Some(url) if !url.starts_with("file:") && url.contains(['@', '?']) => {
                "(hidden: it may hold a secret)".to_owned()
            }
            url => url.as_deref().unwrap_or("off").to_owned(),
        }
    }
}

/// A path, or `off`.
pub(super) struct File;

impl File {
    pub(super) fn read(text: &str) -> Result<Option<std::path::PathBuf>, String> {
        Ok(Url::read(text)?.map(Into::into))
    }

    pub(super) fn show(value: &Option<std::path::PathBuf>) -> String {
        value.as_ref().map_or("off".to_owned(), |path| path.display().to_string())
    }
}

/// One of a fixed set of keywords.
pub(super) struct Keyword;

/// An enum with a keyword for each variant.
pub(super) trait HasKeywords: Copy + PartialEq + 'static {
    const KEYWORDS: &'static [(&'static str, Self)];
}

impl Keyword {
    pub(super) fn read<T: HasKeywords>(text: &str) -> Result<T, String> {
        let words = || T::KEYWORDS.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(", ");
        let found = T::KEYWORDS.iter().find(|(word, _)| word.eq_ignore_ascii_case(text));
        found.map(|(_, value)| *value).ok_or_else(|| format!("expected one of {}", words()))
    }

    pub(super) fn show<T: HasKeywords>(value: &T) -> String {
        let found = T::KEYWORDS.iter().find(|(_, candidate)| candidate == value);
        found.map(|(word, _)| (*word).to_owned()).unwrap_or_default()
    }
}

macro_rules! words {
    ($type:ident, $($word:literal => $variant:ident),+) => {
        impl HasKeywords for $type {
            const KEYWORDS: &'static [(&'static str, Self)] = &[$(($word, $type::$variant)),+];
        }
    };
}

words!(Preallocate, "written" => Written, "allocated" => Allocated, "off" => Off);
words!(DirectIo, "auto" => Auto, "off" => Off);
words!(Backend, "auto" => Auto, "uring" => Uring, "posix" => Posix);
words!(SyncMode, "auto" => Auto, "dsync" => Dsync, "per_file" => PerFile);
words!(WriteRoute, "auto" => Auto, "journal" => Journal, "direct" => Direct, "spill" => Spill);
words!(WriteCache, "auto" => Auto, "off" => Off);
words!(SmallCommits, "rewrite" => Rewrite, "pad" => Pad);
words!(Removal, "governed" => Governed, "unpaced" => Unpaced);
words!(Mode, "delete" => Delete, "report" => Report, "off" => Off);
words!(RetentionRules, "strandline" => Strandline, "kafka" => Kafka);

/// The value of an application's policy field, or `off`.
pub(super) struct Text;

impl Text {
    pub(super) fn read(text: &str) -> Result<Option<String>, String> {
        if text.len() > HOST_VALUE_BYTES_MAX {
            Err(format!("use at most {HOST_VALUE_BYTES_MAX} bytes"))
        } else {
            Url::read(text)
        }
    }

    pub(super) fn show(value: &Option<String>) -> String {
        value.as_deref().unwrap_or("off").to_owned()
    }
}
