//! Unit tests of the producer state.

use super::*;

pub(super) fn batch(sequence: i32, records: i32) -> Numbered {
    Numbered { producer: 1, epoch: 0, sequence, records }
}

#[test]
fn a_batch_that_is_sent_again_is_not_stored_again() {
    let mut producers = Producers::default();
    assert_eq!(producers.judge((Offset(0), 0), batch(0, 10)), Verdict::Take(0));
    assert_eq!(producers.judge((Offset(0), 0), batch(0, 10)), Verdict::Underway);
    producers.end(batch(0, 10), End::Stored(Offset(7)));
    assert_eq!(producers.judge((Offset(0), 0), batch(0, 10)), Verdict::Stored(Offset(7)));
    assert_eq!(producers.judge((Offset(0), 0), batch(11, 1)), Verdict::OutOfOrder);
    assert_eq!(producers.judge((Offset(0), 0), batch(10, 1)), Verdict::Take(0));
}

#[test]
fn one_that_was_refused_comes_again_and_those_before_it_are_remembered() {
    let mut producers = Producers::default();
    assert_eq!(producers.judge((Offset(0), 0), batch(0, 10)), Verdict::Take(0));
    producers.end(batch(0, 10), End::Stored(Offset(7)));
    for _ in 0..REMEMBERED + 1 {
        assert_eq!(producers.judge((Offset(0), 0), batch(10, 1)), Verdict::Take(0));
        producers.end(batch(10, 1), End::Refused);
    }
    assert_eq!(producers.judge((Offset(0), 0), batch(0, 10)), Verdict::Stored(Offset(7)));
    assert_eq!(producers.judge((Offset(0), 0), batch(11, 1)), Verdict::TooEarly, "it is no gap");
    assert_eq!(producers.judge((Offset(0), 0), batch(10, 1)), Verdict::Take(0));
    assert_eq!(producers.judge((Offset(0), 0), batch(12, 1)), Verdict::OutOfOrder);
}

#[test]
fn more_than_five_rejected_batches_can_all_be_retried() {
    let mut producers = Producers::default();
    let judge =
        |producers: &mut Producers, sequence, records| producers.judge((Offset(0), 0), batch(sequence, records));
    (0..8).for_each(|sequence| assert_eq!(judge(&mut producers, sequence, 1), Verdict::Take(0)));
    producers.end(batch(0, 1), End::Refused);
    assert_eq!(judge(&mut producers, 0, 2), Verdict::TooEarly, "it overlaps a batch in flight");
    (1..8).for_each(|sequence| producers.end(batch(sequence, 1), End::Refused));
    assert_eq!([judge(&mut producers, 3, 1), judge(&mut producers, 0, 2)], [Verdict::TooEarly, Verdict::Take(0)]);
}

#[test]
fn one_that_was_not_stored_may_come_again() {
    let mut producers = Producers::default();
    assert_eq!(producers.judge((Offset(0), 0), batch(5, 1)), Verdict::Take(0));
    producers.end(batch(5, 1), End::Refused);
    assert_eq!(producers.judge((Offset(0), 0), batch(5, 1)), Verdict::Take(0));
}

/// The refusal count is updated only once no batch is in flight. Otherwise a later batch could be stored, and its
/// acknowledgement would be taken to cover the refused one.
#[test]
fn those_behind_one_that_was_refused_are_told_from_those_that_come_again() {
    let mut producers = Producers::default();
    let judge =
        |producers: &mut Producers, refusals, sequence| producers.judge((Offset(0), refusals), batch(sequence, 1));
    assert_eq!([judge(&mut producers, 7, 0), judge(&mut producers, 7, 1)], [Verdict::Take(7), Verdict::Take(7)]);
    assert_eq!(judge(&mut producers, 8, 2), Verdict::Take(7), "the first may have been refused");
    producers.end(batch(0, 1), End::Refused);
    assert_eq!(
        [judge(&mut producers, 8, 0), judge(&mut producers, 8, 0)],
        [Verdict::Take(7), Verdict::Underway],
        "it is too early"
    );
    (0..3).for_each(|sequence| producers.end(batch(sequence, 1), End::Refused));
    assert_eq!(
        [judge(&mut producers, 8, 1), judge(&mut producers, 8, 0), judge(&mut producers, 9, 1)],
        [Verdict::TooEarly, Verdict::Take(8), Verdict::Take(8)]
    );
}

/// The intact part of a failed write is in the log once that resumes, so a blind retry would duplicate it.
#[test]
fn one_whose_write_failed_is_looked_for_and_those_behind_it_wait_for_that() {
    let mut producers = Producers::default();
    let judge =
        |producers: &mut Producers, refusals, sequence| producers.judge((Offset(4), refusals), batch(sequence, 1));
    let looked = |producers: &mut Producers, refusals, sequence| producers.looked(refusals, batch(sequence, 1));
    (0..3).for_each(|sequence| assert_eq!(judge(&mut producers, 7, sequence), Verdict::Take(7)));
    for (sequence, end) in [(0, End::Failed), (1, End::Failed), (2, End::Refused)] {
        producers.end(batch(sequence, 1), end);
    }
    let (until, kept) = producers.changed_state(Offset(9)).expect("known");
    assert_eq!((until, kept[0].next), (Offset(4), 0), "whoever starts looks there too");
    assert_eq!(
        [judge(&mut producers, 9, 1), judge(&mut producers, 9, 2), judge(&mut producers, 9, 3)],
        [Verdict::TooEarly; 3]
    );
    assert_eq!([judge(&mut producers, 9, 0), judge(&mut producers, 9, 0)], [Verdict::InDoubt; 2]);
    assert_eq!(producers.doubts_begin(), Some(Offset(4)));
    // The record count may differ, as after compaction.
    producers.find(Numbered { records: 2, ..batch(0, 1) }, Offset(5));
    producers.looked_up_to(Offset(6));
    assert_eq!([looked(&mut producers, 9, 0), judge(&mut producers, 9, 0)], [Verdict::Stored(Offset(5)); 2]);
    assert_eq!(producers.changed_state(Offset(9)).expect("known").0, Offset(6), "nobody has to look there again");
    assert_eq!([judge(&mut producers, 9, 1), looked(&mut producers, 9, 1)], [Verdict::InDoubt, Verdict::Take(9)]);
    assert_eq!(
        [judge(&mut producers, 9, 1), looked(&mut producers, 9, 1), judge(&mut producers, 9, 2)],
        [Verdict::Underway, Verdict::Underway, Verdict::TooEarly]
    );
    // The log had not resumed yet.
    producers.end(batch(1, 1), End::Refused);
    assert_eq!([judge(&mut producers, 10, 1), looked(&mut producers, 10, 1)], [Verdict::InDoubt, Verdict::Take(10)]);
    producers.end(batch(1, 1), End::Stored(Offset(6)));
    assert_eq!(producers.doubts_begin(), None);
    assert_eq!(
        [judge(&mut producers, 10, 1), judge(&mut producers, 10, 2)],
        [Verdict::Stored(Offset(6)), Verdict::Take(10)]
    );
}

/// Another batch's retry, or the periodic search, may find a batch before its own result arrives.
#[test]
fn what_was_found_in_the_log_is_stored_whatever_is_answered_later() {
    let mut producers = Producers::default();
    assert_eq!(producers.judge((Offset(4), 0), batch(0, 1)), Verdict::Take(0));
    producers.find(batch(0, 1), Offset(5));
    producers.end(batch(0, 1), End::Failed);
    assert_eq!(producers.judge((Offset(9), 1), batch(0, 1)), Verdict::Stored(Offset(5)));
}

#[test]
fn what_became_of_an_old_life_says_nothing_of_the_new_one() {
    let mut producers = Producers::default();
    let next_life = Numbered { epoch: 1, ..batch(0, 1) };
    assert_eq!(producers.judge((Offset(0), 0), batch(0, 1)), Verdict::Take(0));
    assert_eq!(producers.judge((Offset(0), 0), next_life), Verdict::Take(0));
    producers.end(batch(0, 1), End::Stored(Offset(0)));
    assert_eq!(producers.judge((Offset(0), 0), next_life), Verdict::Underway);
}

#[test]
fn numbers_begin_again_and_old_lives_are_over() {
    let mut producers = Producers::default();
    assert_eq!(producers.judge((Offset(0), 0), batch(i32::MAX - 1, 2)), Verdict::Take(0));
    assert_eq!(producers.judge((Offset(0), 0), batch(0, 1)), Verdict::Take(0));
    let next_life = Numbered { epoch: 1, ..batch(0, 1) };
    assert_eq!(producers.judge((Offset(0), 0), next_life), Verdict::Take(0));
    assert_eq!(producers.judge((Offset(0), 0), batch(1, 1)), Verdict::OldEpoch);
}

#[test]
fn no_two_producers_are_one() {
    let ids = ProducerIds::default();
    assert_ne!(ids.next(), ids.next());
    assert!(ids.next() > 0);
}

#[test]
fn what_is_kept_and_what_is_found_behind_it_are_as_what_was_known() {
    let (mut before, mut after) = (Producers::default(), Producers::default());
    for number in 0..7 {
        assert_eq!(before.judge((Offset(number * 2), 0), batch(number as i32 * 2, 2)), Verdict::Take(0));
        if number < 5 {
            before.end(batch(number as i32 * 2, 2), End::Stored(Offset(number * 2)));
        }
    }
    let (until, kept) = before.changed_state(Offset(14)).expect("known");
    assert_eq!(until, Offset(10), "the last two may be stored, and nobody has heard of it");
    assert_eq!(before.changed_state(Offset(14)), None, "it is as it was kept");
    after.take_over(until, kept);
    for number in 4..7 {
        after.learn(batch(number * 2, 2), Offset(number as u64 * 2));
    }
    assert_eq!(after.judge((Offset(14), 0), batch(12, 2)), Verdict::Stored(Offset(12)));
    assert_eq!(after.judge((Offset(14), 0), batch(8, 2)), Verdict::Stored(Offset(8)));
    assert_eq!(after.judge((Offset(14), 0), batch(16, 2)), Verdict::OutOfOrder);
    assert_eq!(after.judge((Offset(14), 0), batch(14, 2)), Verdict::Take(0));
}

/// Without a snapshot, every startup would have to scan the log.
#[test]
fn of_a_log_without_numbered_batches_is_kept_that_it_has_none() {
    let mut producers = Producers::default();
    assert_eq!(producers.changed_state(Offset(0)), None, "it is empty");
    for end in [Offset(9), Offset(12)] {
        assert_eq!(producers.changed_state(end), Some((end, Vec::new())));
        assert_eq!(producers.changed_state(end), None);
    }
    producers.not_kept();
    assert_eq!(producers.changed_state(Offset(12)), Some((Offset(12), Vec::new())));
    let mut next_life = Producers::default();
    next_life.take_over(Offset(12), Vec::new());
    assert_eq!(next_life.changed_state(Offset(12)), None);
}

#[test]
fn what_is_not_durable_yet_is_not_kept_as_stored() {
    let mut producers = Producers::default();
    for number in 0..4 {
        assert_eq!(producers.judge((Offset(number), 0), batch(number as i32, 1)), Verdict::Take(0));
        producers.end(batch(number as i32, 1), End::Stored(Offset(number)));
    }
    let (until, kept) = producers.changed_state(Offset(2)).expect("known");
    assert_eq!((until, kept[0].next, &kept[0].batches[..]), (Offset(2), 2, &[(0, 0), (1, 1)][..]));
}

#[test]
fn who_was_heard_of_longest_ago_is_forgotten_first() {
    let mut producers = Producers::default();
    let of = |producer: usize| Numbered { producer: producer as i64, ..batch(0, 1) };
    for producer in 0..=PRODUCERS_MAX {
        assert_eq!(producers.judge((Offset(0), 0), of(producer)), Verdict::Take(0));
        producers.end(of(producer), End::Stored(Offset(producer as u64)));
    }
    assert_eq!(producers.judge((Offset(0), 0), of(1)), Verdict::Stored(Offset(1)));
    assert_eq!(producers.judge((Offset(0), 0), of(0)), Verdict::Take(0), "it is as a new one");
    // Producer 0 is the least recently active, but has a batch in flight.
    for producer in 1..=2 * PRODUCERS_MAX {
        producers.judge((Offset(0), 0), of(producer));
        producers.end(of(producer), End::Stored(Offset(producer as u64)));
    }
    assert_eq!(producers.judge((Offset(0), 0), of(0)), Verdict::Underway);
}
