//! Starts operations and chooses which of them complete in each turn. The `apply` module applies them.

use super::apply::Reply;
use super::effect::Effect;
use super::flight::PendingOp;
use super::trace::digest;
use super::world::World;
use crate::disk::Wait;
use crate::error::OperationKind;
use crate::slot::Token;
use rustix::io::Errno;
use std::sync::Arc;

/// Virtual time that a turn takes at most, in nanoseconds.
const TURN_NS_MAX: usize = 50_000;

/// A finished operation, for its disk to deliver.
pub(super) struct Completion {
    pub(super) token: Token,
    pub(super) kind: OperationKind,
    pub(super) path: Arc<str>,
    pub(super) result: Result<Reply, Errno>,
}

impl World {
    /// Starts an operation. It completes at once only under [`super::Lie::RespondBeforeCompletion`].
    ///
    /// # Panics
    /// If it is a write that shares a block with another in-flight write.
    pub(super) fn start(
        &mut self,
        disk: u32,
        token: Token,
        kind: OperationKind,
        path: Arc<str>,
        effect: Effect,
    ) -> Option<Completion> {
        let mut durable = false;
        let mut early = None;
        if let Effect::Write(write) = &effect {
            durable = write.durable;
            if !self.options.allow_overlap
                && let Some(other) = self.pending_ops.overlap(write)
            {
                panic!("two writes in flight touch the same block: {other}, and now {path}{effect}");
            }
            early = self.lies.completes_early().then_some(write.bytes.len());
        }
        self.operations += u64::from(kind != OperationKind::Sleep);
        let fault = self.faults.fire(kind, durable, &path);
        let (fault, delay) = match fault {
            Some(super::FaultEffect::Delay(turns)) => (None, turns),
            fault => (fault, 0),
        };
        let early = early.filter(|_| fault.is_none());
        let (number, started) = (self.next_op_number(), self.sequence);
        let kept = if early.is_some() { None } else { Some(token) };
        let reply = early.map(|moved| Completion { token, kind, path: path.clone(), result: Ok(Reply::Moved(moved)) });
        let due_ns = match effect {
            Effect::Sleep { due_ns } => Some(due_ns),
            _ => self.options.speed.as_mut().and_then(|speed| speed.enqueue(&effect, self.clock.now().boot_ns)),
        };
        let op = PendingOp {
            number,
            disk,
            token: kept,
            kind,
            path,
            effect,
            fault,
            delay,
            due_ns,
            started,
            applied: Vec::new(),
        };
        let (first, second) = op.effect.numbers();
        let hashes = [number, u64::from(disk), op.kind as u64, digest(op.path.as_bytes()), first, second];
        self.trace.record(&hashes, || format!("start {op}"));
        self.pending_ops.add(op);
        reply
    }

    /// Runs one turn of a disk: advances time, may apply abandoned operations, and completes some of the disk's
    /// operations.
    ///
    /// With [`Wait::Event`] and nothing in flight it returns at once, since nothing could end the wait.
    pub(super) fn turn(&mut self, disk: u32, wait: Wait) -> Vec<Completion> {
        self.save_snapshot();
        self.pass_time();
        self.apply_strays(false);
        loop {
            let delayed = self.pending_ops.count_down(disk);
            let numbers = self.choose(disk, wait);
            if !numbers.is_empty() {
                return numbers.into_iter().filter_map(|number| self.apply_number(number)).collect();
            }
            let until = match wait {
                Wait::No => return Vec::new(),
                Wait::Event => u64::MAX,
                Wait::Until(boot_ns) if boot_ns <= self.clock.now().boot_ns => return Vec::new(),
                Wait::Until(boot_ns) => boot_ns,
            };
            match (delayed, self.pending_ops.first_due(disk)) {
                (true, _) => self.pass_time(),
                // Only sleeps: nothing happens until the first is due, so time jumps there.
                (false, Some(due)) => self.clock.advance_to(due.min(until)),
                (false, None) if until != u64::MAX => self.clock.advance_to(until),
                (false, None) => return Vec::new(),
            }
        }
    }

    fn pass_time(&mut self) {
        let passed = 1 + self.random.below(TURN_NS_MAX) as u64;
        self.clock.advance(passed);
    }

    /// Chooses the operations to complete in this turn, in order: all due sleeps, then a few others.
    fn choose(&mut self, disk: u32, wait: Wait) -> Vec<u64> {
        let mut chosen = self.pending_ops.due(disk, self.clock.now().boot_ns);
        let mut ready = self.pending_ops.ready(disk);
        let few = match self.random.below(8) {
            0 | 1 if wait == Wait::No => 0,
            7 => ready.len(),
            few => 1 + few % 3,
        };
        for _ in 0..few.min(ready.len()) {
            chosen.push(ready.swap_remove(self.random.below(ready.len())));
        }
        chosen
    }

    /// Applies the strays (operations that no process waits for): all of them, or each with a probability of 1/8.
    pub(super) fn apply_strays(&mut self, all: bool) {
        let mut strays = self.pending_ops.strays();
        self.shuffle(&mut strays);
        for number in strays {
            if all || self.random.chance(1, 8) {
                self.apply_number(number);
            }
        }
    }

    pub(super) fn shuffle<T>(&mut self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            items.swap(end, self.random.below(end + 1));
        }
    }

    fn apply_number(&mut self, number: u64) -> Option<Completion> {
        let mut op = self.pending_ops.take(number)?;
        let result = self.apply(&mut op);
        let (token, kind, path) = (op.token?, op.kind, op.path);
        Some(Completion { token, kind, path, result })
    }
}
