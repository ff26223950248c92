//! Tests of admission and of the reuse of result blocks.

use super::*;
use crate::batch::{BatchBuilder, BatchLimits, Record};
use crate::config::Config;
use crate::id::Offset;
use crate::log::Receipt;
use event_listener::Listener;
use std::time::Duration;

fn queue(config: Config) -> Arc<Queue> {
    Queue::new(&config.check().expect("a valid configuration"), Doorbell::silent())
}

fn limited(outstanding_max: usize) -> Arc<Queue> {
    queue(Config { outstanding_max, ..Config::new("nowhere") })
}

fn batch(bytes: usize) -> Batch {
    let mut batch = BatchBuilder::new(BatchLimits { records_max: 1, bytes_max: u32::MAX });
    batch.push(&Record { value: Some(&vec![0; bytes]), ..Record::default() }).expect("fits");
    batch.build().expect("a batch")
}

fn append(queue: &Queue, bytes: usize) -> Result<Pending<AppendResponse>, Overloaded> {
    queue.append(LogNumber(0), batch(bytes), Level::Durable, AppendPosition::Next)
}

/// Acknowledges every queued append with `offset`, or rejects it.
fn serve(queue: &Queue, ledger: &mut Ledger, offset: Option<u64>) {
    let mut commands = VecDeque::new();
    queue.take(&mut commands, ledger);
    for command in commands {
        let Command::Append { batch, ticket, level, .. } = command else { panic!("not an append") };
        match offset.map(Offset) {
            Some(first) => {
                ledger.prepare(ticket, &Receipt { first, end: first.plus(1), store_time_ms: 7, level, losses: 3 });
                ledger.acknowledge(ticket);
                ledger.release(Some(ticket), batch.payload().len());
            }
            None => ledger.reject(Some(ticket), batch.payload().len(), &AppendError::Closed),
        }
    }
    queue.publish(ledger);
}

#[test]
fn a_release_wakes_a_waiter_and_a_rejection_does_not() {
    let (queue, mut ledger) = (limited(1), Ledger::default());
    let _held = append(&queue, 1).expect("capacity");
    let released = queue.listen_for_capacity();
    assert_eq!(append(&queue, 1).expect_err("full").outstanding, 1);
    assert!(released.wait_timeout(Duration::from_millis(1)).is_none());

    let released = queue.listen_for_capacity();
    serve(&queue, &mut ledger, Some(0));
    assert!(released.wait_timeout(Duration::from_secs(60)).is_some());
    assert_eq!(queue.outstanding(), (0, 0));
}

#[test]
fn a_small_append_does_not_overtake_a_refused_one_of_its_submission() {
    let queue = queue(Config { outstanding_bytes_max: 1 << 20, ..Config::new("nowhere") });
    let admitted = queue.submit(|submission| {
        [600 << 10, 600 << 10, 1]
            .map(|bytes| submission.append(LogNumber(0), batch(bytes), Level::Durable, AppendPosition::Next).is_ok())
    });
    assert_eq!(admitted, [true, false, false]);
    assert!(append(&queue, 1).is_ok());
}

#[test]
fn a_reused_block_never_shows_an_old_result_and_a_held_one_keeps_its_own() {
    let (queue, mut ledger, mut held) = (limited(4), Ledger::default(), Vec::new());
    for round in 0..1_000 {
        let (mut pending, offset) = (append(&queue, 1).expect("capacity"), (round % 7 > 0).then_some(round));
        assert_eq!(pending.try_take(), None);
        serve(&queue, &mut ledger, offset);
        held.push((pending, offset));
        for (mut pending, offset) in held.extract_if(.., |(_, offset)| *offset != Some(100) || round == 999) {
            let result = pending.try_take().expect("published");
            assert_eq!(
                result.map(|receipt| (receipt.first.0, receipt.losses)),
                offset.map(|offset| (offset, 3)).ok_or(AppendError::Closed)
            );
            assert_eq!(pending.try_take(), None);
        }
    }
}
