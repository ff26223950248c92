//! Prints a history with its nodes' log lines. Printing does not change the history.

use crate::kernel::{Process, now};
use std::fmt::{Arguments, Debug, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

static IS_ON: AtomicBool = AtomicBool::new(false);

macro_rules! trace {
    ($($text:tt)*) => { $crate::simulation::trace::print(format_args!($($text)*)) };
}

/// The line is formatted either way, so that the heap has the same layout.
pub(crate) fn print(text: Arguments<'_>) {
    let line = format!("{:.4} {text}\n", now().as_secs_f64());
    eprint!("{}", if IS_ON.load(Relaxed) { line.as_str() } else { "" });
}

/// The subscriber is installed either way, since a log line's fields may read the clock.
pub(crate) fn start(is_on: bool) {
    IS_ON.store(is_on, Relaxed);
    tracing::subscriber::set_global_default(Printer).expect("it is the first");
}

struct Printer;

impl Subscriber for Printer {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && (*metadata.level() <= tracing::Level::WARN || metadata.target().contains("::node::"))
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| _ = write!(text, " {field}={value:?}"));
        trace!("    log of {:?}:{text}", Process::current());
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
