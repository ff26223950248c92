//! Tests that use the example's node and state machine.

mod installs;
mod kills;
mod suite;
