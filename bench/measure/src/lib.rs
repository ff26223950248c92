//! Measurement support shared by the benchmarks and the power-cut harness. It does not depend on the store.
#![forbid(unsafe_code)]

pub mod closed_loop;
pub mod host;
mod interrupt;
mod load;
pub mod process;
mod random;
pub mod series;
mod stats;
pub mod strace;
pub mod table;
mod window;
pub mod workdir;

pub use closed_loop::{Producers, Until};
pub use host::Host;
pub use interrupt::Interrupt;
pub use load::Load;
pub use random::{Skew, noise};
pub use stats::{Stats, median, mib};
pub use window::{Window, latencies};
