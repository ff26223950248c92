//! Every public error variant is covered by a test. `table` maps variants to tests and checks the map against the
//! source. The other modules cover the variants that no other test reaches.

mod config;
mod manifest;
mod operations;
mod operations_simulated;
mod simulated;
mod table;
