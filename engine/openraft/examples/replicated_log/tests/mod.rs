//! Tests that use the example's node and state machine.

mod kills;
mod suite;
