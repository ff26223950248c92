//! A pipelining client retries against a log whose writes fail.

use super::tests::batch;
use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

#[derive(Clone, Copy, Debug)]
enum Step {
    Send,
    /// The client starts again at its first unacknowledged batch.
    Retry,
    Store,
    Reject,
    Fail {
        survives: bool,
    },
    Resume,
}

#[derive(Default)]
struct Model {
    producers: Producers,
    log: Vec<i32>,
    refusals: u64,
    is_failed: bool,
    /// A failed batch that appears in the log when the log resumes.
    survivor: Option<i32>,
    in_flight: VecDeque<(i32, u64)>,
    acknowledged: i32,
    sent: i32,
}

impl Model {
    fn run(&mut self, step: Step) {
        match step {
            Step::Send if self.sent < self.acknowledged + REMEMBERED as i32 => self.send(),
            Step::Retry => self.sent = self.acknowledged,
            Step::Store | Step::Reject | Step::Fail { .. } => self.complete(step),
            Step::Resume if self.is_failed => {
                self.log.extend(self.survivor.take());
                (self.is_failed, self.refusals) = (false, self.refusals + 1);
            }
            Step::Send | Step::Resume => {}
        }
    }

    fn send(&mut self) {
        let sequence = self.sent.max(self.acknowledged);
        self.sent = sequence + 1;
        let mut verdict =
            self.producers.check_sequence((Offset(self.log.len() as u64), self.refusals), batch(sequence, 1));
        if verdict == Verdict::InDoubt {
            self.log.iter().zip(0..).for_each(|(stored, at)| self.producers.mark_found(batch(*stored, 1), Offset(at)));
            verdict = self.producers.after_search(self.refusals, batch(sequence, 1));
        }
        match verdict {
            Verdict::Append(refusals) => self.in_flight.push_back((sequence, refusals)),
            Verdict::Stored(_) => self.acknowledged += i32::from(sequence == self.acknowledged),
            Verdict::InFlight | Verdict::TooEarly => {}
            _ => panic!("batch {sequence} is {verdict:?}: the client would resend all under a new epoch"),
        }
    }

    fn complete(&mut self, step: Step) {
        let Some((sequence, refusals)) = self.in_flight.pop_front() else { return };
        let end = match step {
            _ if !self.is_failed && refusals != self.refusals => AppendResult::Refused,
            Step::Store if !self.is_failed => {
                self.log.push(sequence);
                self.acknowledged += i32::from(sequence == self.acknowledged);
                AppendResult::Stored(Offset(self.log.len() as u64 - 1))
            }
            Step::Fail { survives } if !self.is_failed => {
                (self.is_failed, self.survivor) = (true, survives.then_some(sequence));
                self.refusals += 1;
                AppendResult::Failed
            }
            _ => {
                self.refusals += 1;
                AppendResult::Refused
            }
        };
        self.producers.record_result(batch(sequence, 1), end);
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => Just(Step::Send),
        2 => Just(Step::Retry),
        4 => Just(Step::Store),
        1 => Just(Step::Reject),
        1 => any::<bool>().prop_map(|survives| Step::Fail { survives }),
        2 => Just(Step::Resume),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn retries_are_never_out_of_order_and_are_stored_once(steps in prop::collection::vec(step(), 0..200)) {
        let mut model = Model::default();
        steps.into_iter().for_each(|step| model.run(step));
        let stored = model.log.len();
        [Step::Resume, Step::Store, Step::Store, Step::Retry, Step::Send].repeat(30).into_iter().for_each(|step| model.run(step));
        prop_assert!(model.log.len() > stored + REMEMBERED, "the client is stuck");
        prop_assert!(model.log.iter().copied().eq(0..model.log.len() as i32), "{:?}", model.log);
    }
}
