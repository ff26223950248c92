//! Counts logged warnings. The subscriber is global, so a test that uses it needs its own process.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Starts counting warnings that contain `words`.
pub(crate) fn count(words: &'static str) {
    tracing::subscriber::set_global_default(Counting(words)).expect("the only one");
}

/// The number of matching warnings so far.
pub(crate) fn counted() -> usize {
    WARNINGS.load(Ordering::Relaxed)
}

static WARNINGS: AtomicUsize = AtomicUsize::new(0);

/// A subscriber that counts warnings containing this text.
struct Counting(&'static str);

impl tracing::Subscriber for Counting {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::WARN
    }

    fn event(&self, event: &tracing::Event<'_>) {
        struct Text(String);
        impl tracing::field::Visit for Text {
            fn record_debug(&mut self, _: &tracing::field::Field, value: &dyn std::fmt::Debug) {
                self.0.push_str(&format!("{value:?} "));
            }
        }
        let mut text = Text(String::new());
        event.record(&mut text);
        if text.0.contains(self.0) {
            WARNINGS.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}

    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}

    fn enter(&self, _: &tracing::span::Id) {}

    fn exit(&self, _: &tracing::span::Id) {}
}
