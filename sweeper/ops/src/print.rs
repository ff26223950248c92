//! Text and JSON output.

use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::text::{escaped, visible};
use serde::Serialize;
use std::cell::RefCell;
use std::fmt::Display;
use std::io::{self, ErrorKind, Write};

/// Prints a result as text, or as JSON with `--json`.
///
/// # Errors
/// Writing to standard output failed. A broken pipe is ignored.
pub(crate) fn print<T: Serialize + Display>(globals: &Globals, result: &T) -> Result<(), OpsError> {
    if globals.json { print_json(result) } else { print_text(&crate::text::escaped_lines(&result.to_string())) }
}

/// Prints a value as one line of JSON.
///
/// # Errors
/// See [`print()`].
pub(crate) fn print_json<T: Serialize>(result: &T) -> Result<(), OpsError> {
    let json = serde_json::to_string(result);
    let json = json.map_err(|error| OpsError::new(Exit::Failed, "unspeakable", error.to_string()))?;
    print_text(&(crate::text::escaped_json(&json) + "\n"))
}

/// Prints text verbatim.
///
/// # Errors
/// Writing to standard output failed. A broken pipe is ignored.
pub fn print_text(text: &str) -> Result<(), OpsError> {
    if CAPTURED.with_borrow_mut(|captured| captured.as_mut().map(|captured| captured.push_str(text))).is_some() {
        return Ok(());
    }
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(OpsError::new(Exit::Failed, "output", format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

thread_local!(static CAPTURED: RefCell<Option<String>> = const { RefCell::new(None) });

/// Returns what a command prints, instead of printing it.
pub(crate) fn capture<T>(command: impl FnOnce() -> T) -> (T, String) {
    CAPTURED.set(Some(String::new()));
    (command(), CAPTURED.take().unwrap_or_default())
}

/// Logs to standard error at `level` and above, unless a subscriber is already installed.
pub fn log_to_stderr(level: tracing::Level) {
    // Reporting a failed write to stderr would itself fail, and panic in one of the store's threads.
    let log = tracing_subscriber::fmt().log_internal_errors(false);
    // A process has only one subscriber, and a test may have installed it already.
    let _ = log.with_max_level(level).with_writer(io::stderr).try_init();
}

/// Formats rows as left-aligned columns without trailing whitespace.
#[must_use]
pub fn table(rows: &[Vec<String>]) -> String {
    let shown = |row: &Vec<String>| row.iter().map(|cell| escaped(&visible(cell))).collect();
    let rows: Vec<Vec<String>> = rows.iter().map(shown).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or_default();
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or_default()).collect();
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// A [`table`] with a row of titles.
pub(crate) fn titled<const N: usize>(titles: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    table(&std::iter::once(titles.map(str::to_owned)).chain(rows).map(Vec::from).collect::<Vec<_>>())
}
