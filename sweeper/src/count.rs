//! Pluralization.

/// Formats a count with a singular noun: `1 log`, `2 logs`, `3 batches`.
#[must_use]
pub fn count(count: u64, what: &str) -> String {
    match what.strip_suffix("ry") {
        _ if count == 1 => format!("1 {what}"),
        Some(start) => format!("{count} {start}ries"),
        None if what.ends_with("ch") => format!("{count} {what}es"),
        None => format!("{count} {what}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::count;

    #[test]
    fn pluralizes_every_count_but_one() {
        let text = [(0, "log"), (1, "log"), (2, "old value"), (1, "batch"), (3, "batch"), (2, "directory")]
            .map(|(number, what)| count(number, what));
        assert_eq!(text, ["0 logs", "1 log", "2 old values", "1 batch", "3 batches", "2 directories"]);
    }
}
