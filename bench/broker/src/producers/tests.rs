//! Unit tests of the producer state.

use super::*;

pub(super) fn batch(sequence: i32, records: i32) -> BatchId {
    BatchId { producer: 1, epoch: 0, sequence, records }
}

#[test]
fn a_batch_that_is_sent_again_is_not_stored_again() {
    let mut producers = Producers::default();
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(0, 10)), Verdict::Append(0));
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(0, 10)), Verdict::InFlight);
    producers.record_result(batch(0, 10), AppendResult::Stored(Offset(7)));
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(0, 10)), Verdict::Stored(Offset(7)));
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(11, 1)), Verdict::OutOfOrder);
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(10, 1)), Verdict::Append(0));
}

#[test]
fn a_refused_batch_can_be_retried_and_earlier_ones_stay_tracked() {
    let mut producers = Producers::default();
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(0, 10)), Verdict::Append(0));
    producers.record_result(batch(0, 10), AppendResult::Stored(Offset(7)));
    for _ in 0..REMEMBERED + 1 {
        assert_eq!(producers.check_sequence((Offset(0), 0), batch(10, 1)), Verdict::Append(0));
        producers.record_result(batch(10, 1), AppendResult::Refused);
    }
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(0, 10)), Verdict::Stored(Offset(7)));
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(11, 1)), Verdict::TooEarly, "it follows a refused batch");
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(10, 1)), Verdict::Append(0));
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(12, 1)), Verdict::OutOfOrder);
}

#[test]
fn more_than_five_rejected_batches_can_all_be_retried() {
    let mut producers = Producers::default();
    let check = |producers: &mut Producers, sequence, records| {
        producers.check_sequence((Offset(0), 0), batch(sequence, records))
    };
    (0..8).for_each(|sequence| assert_eq!(check(&mut producers, sequence, 1), Verdict::Append(0)));
    producers.record_result(batch(0, 1), AppendResult::Refused);
    assert_eq!(check(&mut producers, 0, 2), Verdict::TooEarly, "it overlaps a batch in flight");
    (1..8).for_each(|sequence| producers.record_result(batch(sequence, 1), AppendResult::Refused));
    assert_eq!([check(&mut producers, 3, 1), check(&mut producers, 0, 2)], [Verdict::TooEarly, Verdict::Append(0)]);
}

#[test]
fn a_refused_first_batch_can_be_retried() {
    let mut producers = Producers::default();
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(5, 1)), Verdict::Append(0));
    producers.record_result(batch(5, 1), AppendResult::Refused);
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(5, 1)), Verdict::Append(0));
}

/// The refusal count is updated only once no batch is in flight. Otherwise a later batch could be stored, and its
/// acknowledgement would be taken to cover the refused one.
#[test]
fn the_refusal_count_advances_only_when_no_batch_is_in_flight() {
    let mut producers = Producers::default();
    let check = |producers: &mut Producers, refusals, sequence| {
        producers.check_sequence((Offset(0), refusals), batch(sequence, 1))
    };
    assert_eq!([check(&mut producers, 7, 0), check(&mut producers, 7, 1)], [Verdict::Append(7), Verdict::Append(7)]);
    assert_eq!(check(&mut producers, 8, 2), Verdict::Append(7), "the first may have been refused");
    producers.record_result(batch(0, 1), AppendResult::Refused);
    assert_eq!(
        [check(&mut producers, 8, 0), check(&mut producers, 8, 0)],
        [Verdict::Append(7), Verdict::InFlight],
        "it is too early"
    );
    (0..3).for_each(|sequence| producers.record_result(batch(sequence, 1), AppendResult::Refused));
    assert_eq!(
        [check(&mut producers, 8, 1), check(&mut producers, 8, 0), check(&mut producers, 9, 1)],
        [Verdict::TooEarly, Verdict::Append(8), Verdict::Append(8)]
    );
}

/// The intact part of a failed write appears in the log when the log resumes, so a blind retry would duplicate it.
#[test]
fn later_batches_wait_while_the_log_is_searched_for_a_failed_one() {
    let mut producers = Producers::default();
    let check = |producers: &mut Producers, refusals, sequence| {
        producers.check_sequence((Offset(4), refusals), batch(sequence, 1))
    };
    let after_search =
        |producers: &mut Producers, refusals, sequence| producers.after_search(refusals, batch(sequence, 1));
    (0..3).for_each(|sequence| assert_eq!(check(&mut producers, 7, sequence), Verdict::Append(7)));
    for (sequence, end) in [(0, AppendResult::Failed), (1, AppendResult::Failed), (2, AppendResult::Refused)] {
        producers.record_result(batch(sequence, 1), end);
    }
    let (until, saved) = producers.changed_state(Offset(9)).expect("changed");
    assert_eq!((until, saved[0].next), (Offset(4), 0), "a restart scans from there too");
    assert_eq!(
        [check(&mut producers, 9, 1), check(&mut producers, 9, 2), check(&mut producers, 9, 3)],
        [Verdict::TooEarly; 3]
    );
    assert_eq!([check(&mut producers, 9, 0), check(&mut producers, 9, 0)], [Verdict::InDoubt; 2]);
    assert_eq!(producers.search_start(), Some(Offset(4)));
    // The record count may differ, as after compaction.
    producers.mark_found(BatchId { records: 2, ..batch(0, 1) }, Offset(5));
    producers.searched_up_to(Offset(6));
    assert_eq!([after_search(&mut producers, 9, 0), check(&mut producers, 9, 0)], [Verdict::Stored(Offset(5)); 2]);
    assert_eq!(
        producers.changed_state(Offset(9)).expect("changed").0,
        Offset(6),
        "the searched part is not scanned again"
    );
    assert_eq!(
        [check(&mut producers, 9, 1), after_search(&mut producers, 9, 1)],
        [Verdict::InDoubt, Verdict::Append(9)]
    );
    assert_eq!(
        [check(&mut producers, 9, 1), after_search(&mut producers, 9, 1), check(&mut producers, 9, 2)],
        [Verdict::InFlight, Verdict::InFlight, Verdict::TooEarly]
    );
    // The log had not resumed yet.
    producers.record_result(batch(1, 1), AppendResult::Refused);
    assert_eq!(
        [check(&mut producers, 10, 1), after_search(&mut producers, 10, 1)],
        [Verdict::InDoubt, Verdict::Append(10)]
    );
    producers.record_result(batch(1, 1), AppendResult::Stored(Offset(6)));
    assert_eq!(producers.search_start(), None);
    assert_eq!(
        [check(&mut producers, 10, 1), check(&mut producers, 10, 2)],
        [Verdict::Stored(Offset(6)), Verdict::Append(10)]
    );
}

/// Another batch's retry, or the periodic search, may find a batch before its own result arrives.
#[test]
fn a_batch_found_in_the_log_stays_stored_despite_a_later_failure() {
    let mut producers = Producers::default();
    assert_eq!(producers.check_sequence((Offset(4), 0), batch(0, 1)), Verdict::Append(0));
    producers.mark_found(batch(0, 1), Offset(5));
    producers.record_result(batch(0, 1), AppendResult::Failed);
    assert_eq!(producers.check_sequence((Offset(9), 1), batch(0, 1)), Verdict::Stored(Offset(5)));
}

#[test]
fn a_result_from_an_old_epoch_does_not_affect_the_new_one() {
    let mut producers = Producers::default();
    let restarted = BatchId { epoch: 1, ..batch(0, 1) };
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(0, 1)), Verdict::Append(0));
    assert_eq!(producers.check_sequence((Offset(0), 0), restarted), Verdict::Append(0));
    producers.record_result(batch(0, 1), AppendResult::Stored(Offset(0)));
    assert_eq!(producers.check_sequence((Offset(0), 0), restarted), Verdict::InFlight);
}

#[test]
fn sequences_wrap_around_and_old_epochs_are_fenced() {
    let mut producers = Producers::default();
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(i32::MAX - 1, 2)), Verdict::Append(0));
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(0, 1)), Verdict::Append(0));
    let restarted = BatchId { epoch: 1, ..batch(0, 1) };
    assert_eq!(producers.check_sequence((Offset(0), 0), restarted), Verdict::Append(0));
    assert_eq!(producers.check_sequence((Offset(0), 0), batch(1, 1)), Verdict::OldEpoch);
}

#[test]
fn producer_ids_are_unique() {
    let ids = ProducerIds::default();
    assert_ne!(ids.next(), ids.next());
    assert!(ids.next() > 0);
}

#[test]
fn a_snapshot_and_a_replay_restore_the_state() {
    let (mut before, mut after) = (Producers::default(), Producers::default());
    for number in 0..7 {
        assert_eq!(before.check_sequence((Offset(number * 2), 0), batch(number as i32 * 2, 2)), Verdict::Append(0));
        if number < 5 {
            before.record_result(batch(number as i32 * 2, 2), AppendResult::Stored(Offset(number * 2)));
        }
    }
    let (until, saved) = before.changed_state(Offset(14)).expect("changed");
    assert_eq!(until, Offset(10), "the last two may be stored without a result yet");
    assert_eq!(before.changed_state(Offset(14)), None, "nothing has changed");
    after.load_snapshot(until, saved);
    for number in 4..7 {
        after.replay(batch(number * 2, 2), Offset(number as u64 * 2));
    }
    assert_eq!(after.check_sequence((Offset(14), 0), batch(12, 2)), Verdict::Stored(Offset(12)));
    assert_eq!(after.check_sequence((Offset(14), 0), batch(8, 2)), Verdict::Stored(Offset(8)));
    assert_eq!(after.check_sequence((Offset(14), 0), batch(16, 2)), Verdict::OutOfOrder);
    assert_eq!(after.check_sequence((Offset(14), 0), batch(14, 2)), Verdict::Append(0));
}

/// Without a snapshot, every startup would have to scan the log.
#[test]
fn a_log_without_idempotent_batches_gets_an_empty_snapshot() {
    let mut producers = Producers::default();
    assert_eq!(producers.changed_state(Offset(0)), None, "it is empty");
    for end in [Offset(9), Offset(12)] {
        assert_eq!(producers.changed_state(end), Some((end, Vec::new())));
        assert_eq!(producers.changed_state(end), None);
    }
    producers.mark_unsaved();
    assert_eq!(producers.changed_state(Offset(12)), Some((Offset(12), Vec::new())));
    let mut restarted = Producers::default();
    restarted.load_snapshot(Offset(12), Vec::new());
    assert_eq!(restarted.changed_state(Offset(12)), None);
}

#[test]
fn a_snapshot_omits_batches_that_are_not_durable() {
    let mut producers = Producers::default();
    for number in 0..4 {
        assert_eq!(producers.check_sequence((Offset(number), 0), batch(number as i32, 1)), Verdict::Append(0));
        producers.record_result(batch(number as i32, 1), AppendResult::Stored(Offset(number)));
    }
    let (until, saved) = producers.changed_state(Offset(2)).expect("changed");
    assert_eq!((until, saved[0].next, &saved[0].batches[..]), (Offset(2), 2, &[(0, 0), (1, 1)][..]));
}

#[test]
fn the_least_recently_active_producer_is_evicted_first() {
    let mut producers = Producers::default();
    let of = |producer: usize| BatchId { producer: producer as i64, ..batch(0, 1) };
    for producer in 0..=PRODUCERS_MAX {
        assert_eq!(producers.check_sequence((Offset(0), 0), of(producer)), Verdict::Append(0));
        producers.record_result(of(producer), AppendResult::Stored(Offset(producer as u64)));
    }
    assert_eq!(producers.check_sequence((Offset(0), 0), of(1)), Verdict::Stored(Offset(1)));
    assert_eq!(producers.check_sequence((Offset(0), 0), of(0)), Verdict::Append(0), "it was evicted");
    // Producer 0 is the least recently active, but has a batch in flight.
    for producer in 1..=2 * PRODUCERS_MAX {
        producers.check_sequence((Offset(0), 0), of(producer));
        producers.record_result(of(producer), AppendResult::Stored(Offset(producer as u64)));
    }
    assert_eq!(producers.check_sequence((Offset(0), 0), of(0)), Verdict::InFlight);
}
