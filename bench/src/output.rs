//! Output to the terminal and to the report files. A closed pipe or terminal must not prevent writing the report.

use crate::options::Options;
use anyhow::Result;
use std::io::Write;
use strandline_measure::workdir;

/// Prints a line.
pub(crate) fn print_line(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

pub(crate) fn print_error(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Writes the JSON and HTML reports. A failure of one does not skip the other.
pub(crate) fn write_reports(options: &Options, json: &str, html: &str) -> Result<()> {
    let json = options.json.iter().try_for_each(|file| workdir::write_report(file, json));
    json.and(workdir::write_report(&options.html, html))
}
