//! Markdown tables and number formatting.

/// The first two lines of a table. `columns` are separated by ` | `; a leading `>` aligns a column to the right.
pub fn header(columns: &str) -> String {
    let rule: String = columns.split(" | ").map(|name| if name.starts_with('>') { "--:|" } else { "---|" }).collect();
    format!("| {} |\n|{rule}\n", columns.replace('>', ""))
}

/// The cell that shows whether a target was met.
pub fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "**missed**" }
}

/// Two decimals below 10, one below 100, and [`thousands`] above.
pub fn figure(value: f64) -> String {
    match value.abs() {
        ..10.0 => format!("{value:.2}"),
        10.0..100.0 => format!("{value:.1}"),
        _ => thousands(value),
    }
}

/// Formats 12345.6 as `12,346`.
pub fn thousands(value: f64) -> String {
    let mut text = format!("{value:.0}");
    let first_digit = usize::from(text.starts_with('-'));
    for at in (first_digit + 1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_keep_the_digits_that_matter() {
        let shown = [0.123, 9.994, 10.04, 123.4, 1234.0, 1_234_567.0, -123_456.0].map(figure);
        assert_eq!(shown, ["0.12", "9.99", "10.0", "123", "1,234", "1,234,567", "-123,456"]);
    }

    #[test]
    fn thousands_are_separated_by_commas() {
        assert_eq!([1.4, 999.6, 12_345.6, 1_234_567.0].map(thousands), ["1", "1,000", "12,346", "1,234,567"]);
    }
}
