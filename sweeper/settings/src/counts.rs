//! Parses counts such as `20k`.

/// Parses a count such as `20000`, `20,000`, `20_000`, `20k` or `1.5M`.
///
/// # Errors
/// The text is malformed, ambiguous (`1.000`, `1,5k`) or too large.
pub fn read_count(text: &str) -> Result<u64, String> {
    let lower = text.trim().to_lowercase();
    let suffixes = [('k', 3), ('m', 6)];
    let scaled = suffixes.iter().find_map(|(suffix, zeros)| Some((lower.strip_suffix(*suffix)?.trim_end(), *zeros)));
    let (number, zeros) = scaled.unwrap_or((&lower, 0));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let groups: Vec<&str> = whole.split([',', '_', ' ']).collect();
    let is_grouped = groups.len() == 1 || groups[0].len() <= 3 && groups[1..].iter().all(|group| group.len() == 3);
    let digits = format!("{}{fraction:0<zeros$}", groups.concat());
    let is_plain = !groups[0].is_empty() && fraction.len() <= zeros && digits.bytes().all(|byte| byte.is_ascii_digit());
    let count = digits.parse().ok().filter(|_| is_grouped && is_plain);
    count.ok_or_else(|| format!("cannot parse {text:?}: expected a whole number, such as 20000, 20,000 or 20k"))
}

/// A `clap` value parser for a [count](read_count) from `MIN` to `MAX` that fits `T`.
///
/// # Errors
/// As [`read_count`], or the count is out of range.
pub fn count_within<T: TryFrom<u64>, const MIN: u64, const MAX: u64>(text: &str) -> Result<T, String> {
    // `+5` is accepted because the standard parser takes it.
    match read_count(text.strip_prefix('+').unwrap_or(text))? {
        count if count < MIN => Err(format!("{count} is below the minimum of {MIN}")),
        count if count > MAX => Err(format!("{count} is above the maximum of {MAX}")),
        count => T::try_from(count).map_err(|_| format!("{count} is too large")),
    }
}

/// Like [`count_within`], for any count that fits `T`.
///
/// # Errors
/// As [`count_within`].
pub fn any_count<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    count_within::<T, 0, { u64::MAX }>(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_take_separators_and_suffixes_unless_they_are_ambiguous() {
        for text in ["20000", " 20k", "20 K", "20,000", "20_000", "20 000", "0.02M", "20.0k"] {
            assert_eq!(read_count(text), Ok(20_000), "{text}");
        }
        for text in
            ["", "k", ".5k", "1.000", "1,5k", "1,2", "2000,000", "1.2345k", "-1", "1e3", "20kb", "99999999999999M"]
        {
            assert!(read_count(text).is_err(), "{text:?}");
        }
        assert!(any_count::<u8>("1k").is_err() && count_within::<u8, 1, 9>("0").is_err());
        assert_eq!(count_within::<u8, 1, 9>("+5"), Ok(5));
    }
}
