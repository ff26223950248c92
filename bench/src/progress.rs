//! The progress bar. It is never redrawn during a measurement, and is hidden without a terminal.

use indicatif::{ProgressBar, ProgressStyle};

/// The progress of the run, with one step per case and round.
#[derive(Debug)]
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// Creates a bar of the given length.
    pub(crate) fn over(steps: u64) -> Progress {
        let bar = ProgressBar::new(steps);
        let style = ProgressStyle::with_template("{bar:30} {percent:>3} %  {elapsed} of about {duration}  {wide_msg}");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        Progress(bar)
    }

    /// Shows what runs next.
    pub(crate) fn set_status(&self, what: String) {
        self.0.set_message(what);
        self.0.tick();
    }

    /// Runs `print` with the bar hidden.
    pub(crate) fn suspend(&self, print: impl FnOnce()) {
        self.0.suspend(print);
    }

    /// Advances by one step.
    pub(crate) fn step(&self) {
        self.0.inc(1);
    }

    /// Clears the bar before the results are printed.
    pub(crate) fn end(&self) {
        self.0.finish_and_clear();
    }
}
