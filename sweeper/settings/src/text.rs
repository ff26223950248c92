//! Formats and parses sizes, durations and timestamps.
//!
//! Ambiguous input such as `10G` (decimal or binary?) is rejected, because a wrong guess could delete data.

pub use crate::counts::{any_count, count_within, read_count};
use jiff::{Timestamp, tz::Offset};
use std::time::Duration;
pub use strandline_sweeper::count;
pub use strandline_sweeper::units::{bytes, duration};

/// The units of time, in milliseconds.
const TIMES: [(&str, u64); 6] =
    [("w", 604_800_000), ("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// The spellings of each unit of time, with its length. Months and years have no fixed length.
const TIME_UNITS: [(&[&str], Duration); 8] = [
    (&["ns", "nsec", "nanos"], Duration::from_nanos(1)),
    (&["us", "µs", "usec"], Duration::from_micros(1)),
    (&["ms", "msec", "millis"], Duration::from_millis(1)),
    (&["s", "sec", "secs", "second", "seconds"], Duration::from_secs(1)),
    (&["m", "min", "mins", "minute", "minutes"], Duration::from_secs(60)),
    (&["h", "hr", "hrs", "hour", "hours"], Duration::from_secs(3_600)),
    (&["d", "day", "days"], Duration::from_secs(86_400)),
    (&["w", "wk", "wks", "week", "weeks"], Duration::from_secs(604_800)),
];

/// Formats milliseconds in the largest exact unit, which [`read_duration`] can parse.
#[must_use]
pub fn exact_duration(ms: u64) -> String {
    let exact = TIMES.iter().skip(1).find(|(_, size)| ms >= *size && ms.is_multiple_of(*size));
    exact.map_or_else(|| "0s".to_owned(), |(unit, size)| format!("{}{unit}", ms / size))
}

/// Formats Unix milliseconds as a UTC timestamp.
#[must_use]
pub fn instant(ms: u64) -> String {
    // The calendar repeats every 400 years. A corrupt timestamp may be beyond jiff's last year.
    const ERA_MS: u64 = 146_097 * 86_400_000;
    let time = Timestamp::from_second((ms % ERA_MS / 1_000) as i64).expect("before the year 2370");
    let time = Offset::UTC.to_datetime(time);
    let year = time.year() as u64 + ms / ERA_MS * 400;
    format!("{year:04}-{:02}-{:02} {}Z", time.month(), time.day(), time.time())
}

/// Parses a size such as `4096`, `1.5GiB` or `64 mb` into bytes.
///
/// # Errors
/// The text is malformed or the value overflows.
pub fn read_bytes(text: &str) -> Result<u64, String> {
    let trimmed = text.trim();
    let (number, unit) = trimmed
        .split_at(trimmed.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(trimmed.len()));
    // The parser would also guess at `10G`, `1e3` and `1.5`.
    let has_unit = unit.ends_with(['b', 'B']) && unit.trim_start().chars().all(char::is_alphabetic);
    let size = if unit.is_empty() {
        number.parse().ok()
    } else {
        parse_size::parse_size(trimmed).ok().filter(|_| has_unit && !number.is_empty())
    };
    size.ok_or_else(|| format!("cannot parse {text:?}: expected a whole number of bytes below 2^64, or a number followed by B, KiB, MiB, GiB, TiB, kB, MB, GB or TB, such as 10GiB"))
}

/// Parses a duration such as `3600000`, `1h30m` or `7 days` into milliseconds.
///
/// # Errors
/// The text is malformed or the value overflows.
pub fn read_duration(text: &str) -> Result<u64, String> {
    let time = read_time(text)?;
    u64::try_from(time.as_millis())
        .ok()
        .filter(|_| time.subsec_nanos().is_multiple_of(1_000_000))
        .ok_or_else(|| format!("{text:?} is not a whole number of milliseconds below 2^64"))
}

/// Parses a sum of times, such as `1h30m` or `1.5 days`. Unlike in jiff's syntax, the terms may be in any order, and each
/// may have a fraction.
#[must_use]
pub fn time_with_units(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    let mut sum = Duration::ZERO;
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        let (unit, tail) = tail.split_at(tail.find(|letter: char| !letter.is_alphabetic()).unwrap_or(tail.len()));
        sum = sum.checked_add(time_in_unit(number, unit)?)?;
        if tail.is_empty() {
            return Some(sum);
        }
        rest = tail;
    }
}

/// Returns `None` unless the time is a whole number of nanoseconds.
fn time_in_unit(number: &str, unit: &str) -> Option<Duration> {
    // It could mean months or minutes.
    if unit == "M" {
        return None;
    }
    let unit = unit.to_lowercase();
    let (_, length) = TIME_UNITS.iter().find(|(spellings, _)| spellings.contains(&unit.as_str()))?;
    let number = String::from_iter(number.split_whitespace());
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, "0"));
    if [whole, fraction].iter().any(|digits| digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit())) {
        return None;
    }
    let fraction = fraction.trim_end_matches('0');
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(length.as_nanos())?;
    if !scaled.is_multiple_of(scale) || scaled / scale > Duration::MAX.as_nanos() {
        return None;
    }
    Some(Duration::from_nanos_u128(scaled / scale))
}

/// Like [`read_duration`], at any precision.
pub(crate) fn read_time(text: &str) -> Result<Duration, String> {
    let trimmed = text.trim();
    let time = match trimmed.bytes().all(|byte| byte.is_ascii_digit()) {
        true => trimmed.parse().ok().map(Duration::from_millis),
        false => time_with_units(trimmed),
    };
    time.ok_or_else(|| format!("cannot parse {text:?}: expected a whole number of milliseconds, or numbers followed by ms, s, m, h, d or w, such as 7d, 7 days or 1h30m"))
}

/// Escapes control characters, for a name or value that goes to a terminal.
#[must_use]
pub fn escaped(text: &str) -> String {
    escape(text, &[])
}

/// The same for laid-out text, which keeps its line feeds and tabs.
#[must_use]
pub fn escaped_lines(text: &str) -> String {
    escape(text, &['\n', '\t'])
}

/// Makes a name unambiguous in a table: characters that look like nothing or like a space, and spaces at either end,
/// become `\xHH`, which commands accept as input.
pub fn visible(name: &str) -> String {
    let mut shown = String::with_capacity(name.len());
    let inner = name.len() - name.trim_start_matches(' ').len()..name.trim_end_matches(' ').len();
    for (at, letter) in name.char_indices() {
        let is_invisible = matches!(letter, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}');
        let is_blank =
            if letter == ' ' { !inner.contains(&at) } else { letter.is_whitespace() && !letter.is_control() };
        if is_invisible || is_blank {
            shown.extend(letter.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("\\x{byte:02x}")));
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// A policy's name, quoted if it could be taken for a placeholder or has invisible characters.
pub fn policy_name(name: &str) -> String {
    let is_plain = !["-", "none", "(global)"].contains(&name) && !name.starts_with('"') && visible(name) == name;
    if is_plain { name.to_owned() } else { format!("{name:?}") }
}

/// Escapes the same characters as [`escaped`] in compact JSON, without changing its value.
pub fn escaped_json(json: &str) -> String {
    let mut shown = String::with_capacity(json.len());
    for letter in json.chars() {
        if is_hazardous(letter) { shown += &format!("\\u{:04x}", letter as u32) } else { shown.push(letter) }
    }
    shown
}

/// Whether it controls a terminal or reorders the text around it.
fn is_hazardous(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, kept: &[char]) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_hazardous(letter) && !kept.contains(&letter) {
            shown.extend(letter.escape_default())
        } else {
            shown.push(letter)
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_people_type_is_read_exactly_or_refused() {
        for (text, read) in [
            ("0", 0),
            ("4096", 4096),
            ("1.5GiB", 3 << 29),
            (" 64 mb ", 64_000_000),
            ("10GiB", 10 << 30),
            ("500 MB", 500_000_000),
            ("1TiB", 1 << 40),
        ] {
            assert_eq!(read_bytes(text), Ok(read), "{text}");
        }
        for text in ["", "10G", "10 gi", "1.5", "1,5GiB", "-1", "+1", "1_000", "GiB", "99999999TiB", "1e3", "0x10"] {
            assert!(read_bytes(text).is_err(), "{text:?}");
        }
        for (text, read) in [
            ("3600000", 3_600_000),
            ("90s", 90_000),
            ("7 Days", 604_800_000),
            ("1h30m", 5_400_000),
            ("1.5H", 5_400_000),
            ("7d", 604_800_000),
            ("2w", 1_209_600_000),
            ("5 ms", 5),
        ] {
            assert_eq!(read_duration(text), Ok(read), "{text}");
        }
        for text in ["1 month", "1M", "1h30", "1.5", "1us", "", "forever", "-1", "1y"] {
            assert!(read_duration(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn every_spelling_of_a_time_has_its_value() {
        for (units, nanoseconds) in [
            ("ns nsec nanos", 1),
            ("us µs usec", 1_000),
            ("ms msec millis MS", 1_000_000),
            ("s sec secs second seconds S", 1_000_000_000),
            ("m min mins minute minutes Min", 60_000_000_000),
            ("h hr hrs hour hours H", 3_600_000_000_000),
            ("d day days DAYS", 86_400_000_000_000),
            ("w wk wks week weeks W", 604_800_000_000_000),
        ] {
            for unit in units.split(' ') {
                assert_eq!(read_time(&format!("3{unit}")), Ok(Duration::from_nanos(3 * nanoseconds)), "{unit}");
            }
        }
        for (text, ms) in [
            ("30m 1h", 5_400_000),
            ("1h1h", 7_200_000),
            ("1.5d", 129_600_000),
            ("0.5w 1.25h 1s", 306_901_000),
            (" 1 000 ms ", 1_000),
            ("007s", 7_000),
            ("1.050s", 1_050),
            ("0", 0),
            ("18446744073709551615", u64::MAX),
            ("18446744073709551s 615ms", u64::MAX),
        ] {
            assert_eq!(read_duration(text), Ok(ms), "{text}");
        }
        let too_long = "9".repeat(38) + "w";
        for text in ["h", ".5h", "1.h", "1.2.3h", "+1h", "1h -5m", "1h,5m", "1h m", "0.5ns", "1h 5M", "PT1H", &too_long]
        {
            assert!(read_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn numbers_are_printed_for_people() {
        assert_eq!(
            [0, 1023, 1024, 1536, 64 << 20, 5 << 40].map(bytes),
            ["0 B", "1023 B", "1 KiB", "1.5 KiB", "64 MiB", "5 TiB"]
        );
        assert_eq!(
            [0, 5, 1_000, 90_000, 3_600_000, 604_800_000].map(duration),
            ["0 ms", "5 ms", "1 s", "1 m 30 s", "1 h", "7 d"]
        );
        assert_eq!([0, 5, 90_000, 604_800_000].map(exact_duration), ["0s", "5ms", "90s", "7d"]);
        assert_eq!(instant(u64::MAX), "584556019-04-03 14:25:51Z");
        assert_eq!(instant(0), "1970-01-01 00:00:00Z");
        assert_eq!(instant(951_782_400_000), "2000-02-29 00:00:00Z");
        assert_eq!(instant(1_798_761_599_000), "2026-12-31 23:59:59Z");
    }
}
