//! A caller and a shard, reduced to what the queue's models need.

use super::{AppendResponse, Command, LogNumber, Queue};
use crate::batch::{BatchBuilder, BatchLimits, Record};
use crate::error::Overloaded;
use crate::id::Offset;
use crate::log::acks::Ledger;
use crate::log::{AppendPosition, Level, Receipt};
use crate::pending::Pending;
use std::collections::VecDeque;

/// Queues an append, which [`serve_all`] acknowledges with `offset`.
pub fn append(queue: &Queue, offset: u64) -> Result<Pending<AppendResponse>, Overloaded> {
    let mut batch = BatchBuilder::new(BatchLimits { records_max: 1, bytes_max: 100 });
    batch.push(&Record::default()).expect("fits");
    queue.append(LogNumber(offset as usize), batch.build().expect("a batch"), Level::Durable, AppendPosition::Next)
}

pub fn take(queue: &Queue, ledger: &mut Ledger) -> VecDeque<Command> {
    let mut commands = VecDeque::new();
    queue.take(&mut commands, ledger);
    commands
}

/// Responds to every queued command, and returns how many there were.
pub fn serve_all(queue: &Queue, ledger: &mut Ledger) -> usize {
    let commands = take(queue, ledger);
    let count = commands.len();
    for command in commands {
        match command {
            Command::Append { log, batch, level, ticket, .. } => {
                let first = Offset(log.0 as u64);
                ledger.prepare(ticket, &Receipt { first, end: first.plus(1), store_time_ms: 0, level, losses: 0 });
                ledger.acknowledge(ticket);
                ledger.release(Some(ticket), batch.payload().len());
            }
            Command::Inventory { reply, admitted } => admitted.respond(reply, Ok(Vec::new())),
            _ => unreachable!("no model sends anything else"),
        }
    }
    queue.publish(ledger);
    count
}
