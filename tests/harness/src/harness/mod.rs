//! The harness: a simulated machine with a store on it, a model of what the store must hold, and a check of each
//! guarantee.

pub mod change;
pub mod checker;
pub mod collect;
pub mod compact;
pub mod edits;
pub mod files;
pub mod images;
pub mod machine;
pub mod model;
pub mod operations;
pub mod running;
pub mod seeds;
pub mod snapshot;
pub mod step;
pub mod violation;
pub mod workload;

pub use machine::Machine;
pub use model::Model;
pub use step::{At, LogOp, Step};
pub use strandline_testkit::Random;
pub use violation::{Checked, Violation};
