//! Measurement support shared by the benchmarks and the power-cut harness. It does not depend on the store.
#![forbid(unsafe_code)]

pub mod chart;
pub mod child;
pub mod closed_loop;
pub mod host;
mod interrupt;
mod load;
pub mod partitions;
mod pauses;
pub mod process;
mod random;
pub mod runner;
pub mod series;
mod stats;
pub mod strace;
pub mod table;
mod window;
pub mod workdir;

pub use closed_loop::{Producers, Until};
pub use host::Host;
pub use interrupt::{Interrupt, set_after};
pub use load::Load;
pub use pauses::{PAUSED_PERCENT_MAX, Pauses, is_inconclusive};
pub use random::{Skew, noise, poisson_arrivals};
pub use stats::{Stats, median, mib};
pub use window::{Window, latencies};

/// An error and its causes on one line. Causes that an outer message already quotes are not repeated.
pub fn describe(error: &anyhow::Error) -> String {
    let causes = error.chain().skip(1).map(ToString::to_string);
    causes.fold(error.to_string(), |text, cause| if text.contains(&cause) { text } else { text + ": " + &cause })
}
