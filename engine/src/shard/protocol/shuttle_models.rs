//! Randomized queue models that are too large for loom. `STRANDLINE_SCHEDULES` sets the number of schedules.

use super::model_support::{append, serve_all};
use super::{AppendResponse, Class, Command, Queue};
use crate::config::Config;
use crate::error::{AppendError, OperationError};
use crate::log::acks::Ledger;
use crate::pending::{Pending, pair};
use crate::sync;
use shuttle::rand::{Rng, thread_rng};
use shuttle::sync::atomic::{AtomicUsize, Ordering};
use shuttle::thread;
use std::sync::Arc;
use strandline_disk::Doorbell;

const CALLERS: usize = 4;
const COMMANDS: usize = 5;
/// Below the caller count, so that some callers wait.
const LIMIT: usize = 2;

struct ModelState {
    queue: Arc<Queue>,
    /// Callers that are not done.
    left: AtomicUsize,
    /// Responses delivered to callbacks.
    called: AtomicUsize,
}

fn shared() -> Arc<ModelState> {
    let config = Config { outstanding_max: LIMIT, ..Config::new("nowhere") }.check().expect("a valid configuration");

    let (queue, left) = (Queue::new(&config, Doorbell::silent()), AtomicUsize::new(CALLERS));
    Arc::new(ModelState { queue, left, called: AtomicUsize::new(0) })
}

/// Runs a model under random schedules and under rarely preempting ones.
fn schedules(model: impl Fn() + Send + Sync + 'static) {
    let count = std::env::var("STRANDLINE_SCHEDULES").ok().and_then(|text| text.parse().ok()).unwrap_or(1_000);
    let model = Arc::new(model);
    let again = model.clone();
    shuttle::check_random(move || model(), count / 2);
    shuttle::check_pct(move || again(), count / 2, 3);
}

/// Like `Log::append_when_room`: listen, try, then sleep.
async fn append_when_room(queue: &Queue, offset: u64) -> Pending<AppendResponse> {
    loop {
        let released = queue.listen_for_capacity();
        match append(queue, offset) {
            Ok(pending) => return pending,
            Err(_) => released.await,
        }
    }
}

/// Sends appends and one operation, using every way of waiting. Returns the responses received without a callback.
fn call(shared: &Arc<ModelState>, caller: usize) -> usize {
    let mut responses = 0;
    for round in 1..COMMANDS {
        let offset = (caller * COMMANDS + round) as u64;
        let pending = shuttle::future::block_on(append_when_room(&shared.queue, offset));
        assert!(shared.queue.outstanding().0 <= 2 * LIMIT, "more are inside than the limits");
        match (caller + round) % 3 {
            0 => responses += check_response(pending.wait(), offset),
            1 => responses += check_response(shuttle::future::block_on(pending), offset),
            _ => {
                let sum = shared.clone();
                pending
                    .on_ready(move |reply| _ = sum.called.fetch_add(check_response(reply, offset), Ordering::SeqCst));
            }
        }
    }
    if let Some(admitted) = shuttle::future::block_on(shared.queue.wait_for_admission(Class::Control)) {
        let (reply, pending) = pair();
        shared.queue.push(Command::Inventory { reply, admitted });
        assert!(matches!(pending.wait(), Ok(_) | Err(OperationError::ShardGone)));
        responses += 1;
    }
    shared.left.fetch_sub(1, Ordering::SeqCst);
    responses
}

fn check_response(reply: AppendResponse, offset: u64) -> usize {
    match reply {
        Ok(receipt) => assert_eq!(receipt.first.0, offset, "another append's receipt"),
        Err(error) => assert!(matches!(error, AppendError::ShardGone | AppendError::Closed)),
    }
    1
}

/// Serves commands, exiting early after `dies_after`. Returns the number served.
fn serve(shared: &ModelState, dies_after: Option<usize>) -> usize {
    let (mut ledger, mut served) = (Ledger::default(), 0);
    while (shared.left.load(Ordering::SeqCst) > 0 || !shared.queue.is_empty())
        && dies_after.is_none_or(|most| served < most)
    {
        served += serve_all(&shared.queue, &mut ledger);
        thread::yield_now();
    }
    shared.queue.abandon();
    drop(ledger);
    thread::yield_now();
    shared.queue.close();
    served
}

/// Runs callers and a shard to completion. Returns the responses received and sent.
fn run(dies_after: Option<usize>) -> (usize, usize) {
    let shared = shared();
    let callers: Vec<_> = (0..CALLERS)
        .map(|caller| {
            let shared = shared.clone();
            thread::spawn(move || call(&shared, caller))
        })
        .collect();
    let served = serve(&shared, dies_after);
    let responses: usize = callers.into_iter().map(|caller| caller.join().expect("a caller")).sum();
    assert_eq!(shared.queue.outstanding(), (0, 0), "all capacity was released");
    (responses + shared.called.load(Ordering::SeqCst), served)
}

#[test]
fn shuttle_every_command_gets_exactly_one_response_however_callers_wait() {
    schedules(|| assert_eq!(run(None), (CALLERS * COMMANDS, CALLERS * COMMANDS)));
}

#[test]
fn shuttle_waiting_callers_get_an_error_when_the_shard_dies() {
    schedules(|| {
        let (responses, served) = run(Some(thread_rng().gen_range(0..CALLERS * COMMANDS)));
        assert!(served <= responses && responses <= CALLERS * COMMANDS, "{responses} answers of {served}");
    });
}

/// Negative control: a push that skips the shard-exit check hangs its caller or leaks its reservation.
#[test]
fn shuttle_a_push_without_the_shard_exit_check_is_detected() {
    sync::set_broken(true);
    let broken = || {
        schedules(|| {
            run(Some(thread_rng().gen_range(0..CALLERS * COMMANDS)));
        });
    };
    let noticed = std::panic::catch_unwind(broken).expect_err("the defect is detected");
    let message = noticed.downcast_ref::<String>().map(String::as_str).or(noticed.downcast_ref::<&str>().copied());
    let message = message.expect("a panic message");
    assert!(message.contains("deadlock") || message.contains("all capacity was released"), "{message}");
}
