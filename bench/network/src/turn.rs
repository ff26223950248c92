//! A turn: one window of one server, apart from those before it.

use anyhow::Result;
use std::time::Duration;
use strandline_measure::Interrupt;

/// Before each: what one server has left to the device is not to be paid for by the next.
const SETTLE: Duration = Duration::from_millis(300);

/// Measures a window. One that was interrupted says nothing.
pub fn take<T>(interrupt: &Interrupt, window: impl FnOnce() -> Result<T>) -> Result<T> {
    std::thread::sleep(SETTLE);
    let measured = window()?;
    interrupt.check().map(|()| measured)
}
