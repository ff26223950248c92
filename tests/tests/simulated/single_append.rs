//! Submits and awaits a single append, bypassing the model.

use strandline::Level;
use strandline::pending::Pending;
use strandline::simulation::AppendResponse;
use strandline_tests::harness::Machine;
use strandline_tests::harness::machine::batch_of;

/// Submits a durable append of one record.
pub(crate) fn submit_append(machine: &mut Machine, log: usize, serial: u64, bytes: usize) -> Pending<AppendResponse> {
    let model = machine.model.clone();
    let batch = batch_of(serial, 1, bytes);
    assert!(machine.running().append((log, serial), batch, Level::Durable, &model), "the queue is full");
    machine.running().appends.pop().expect("the append just submitted").reply
}

/// Turns the machine until the append completes.
pub(crate) fn await_append(machine: &mut Machine, mut pending: Pending<AppendResponse>) -> AppendResponse {
    for _ in 0..100_000 {
        if let Some(reply) = pending.try_take() {
            return reply;
        }
        machine.turn().expect("a turn");
    }
    panic!("an append never completes");
}
