//! A ratio from 0 to 1. It is stored in thousandths, so that equivalent policies compare equal.

use std::fmt;

/// The ratio 1, in thousandths.
pub const RATIO_MAX: u64 = 1_000;

/// A ratio from 0 to 1, stored in thousandths and displayed without trailing zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ratio(u64);

impl Ratio {
    /// Creates a ratio, or `None` above [`RATIO_MAX`].
    #[must_use]
    pub const fn new(thousandths: u64) -> Option<Ratio> {
        if thousandths <= RATIO_MAX { Some(Ratio(thousandths)) } else { None }
    }

    /// The value in thousandths.
    #[must_use]
    pub const fn thousandths(self) -> u64 {
        self.0
    }

    /// Parses a decimal from 0 to 1 with up to three decimal places.
    #[must_use]
    pub fn of(text: &str) -> Option<Ratio> {
        let (whole, decimals) = text.split_once('.').unwrap_or((text, "0"));
        let whole = match whole {
            "0" => 0,
            "1" => RATIO_MAX,
            _ => return None,
        };
        // `parse` alone would accept a sign.
        if !(1..=3).contains(&decimals.len()) || !decimals.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let decimals: u64 = format!("{decimals:0<3}").parse().ok()?;
        Ratio::new(whole + decimals)
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, decimals) = (self.0 / RATIO_MAX, self.0 % RATIO_MAX);
        match decimals {
            0 => write!(f, "{whole}"),
            _ => write!(f, "{whole}.{}", format!("{decimals:03}").trim_end_matches('0')),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_ratio_reads_back_from_its_text_and_has_no_shorter_one() {
        for thousandths in 0..=RATIO_MAX {
            let ratio = Ratio::new(thousandths).expect("within the whole");
            let text = ratio.to_string();
            assert_eq!(Ratio::of(&text), Some(ratio), "{text}");
            assert!(text.len() == 1 || !text.ends_with(['0', '.']), "{text}");
        }
        assert_eq!(Ratio::new(RATIO_MAX + 1), None);
        assert_eq!(Ratio::of("0.500"), Ratio::of("0.5"));
        assert_eq!(Ratio::of("1.0"), Ratio::new(RATIO_MAX));
    }

    #[test]
    fn invalid_ratios_are_rejected() {
        for text in [
            "", ".", ".5", "0.", "0.0001", "1.001", "2", "00", "+0", "-0.5", "0.+5", "0.5 ", "0,5", "1e-1", "0.5.5",
            "0.٥",
        ] {
            assert_eq!(Ratio::of(text), None, "{text:?}");
        }
    }
}
