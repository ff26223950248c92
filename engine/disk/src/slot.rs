//! The table of in-flight operations and their futures, used by every backend.
//!
//! Invariants cited by this crate's unsafe code:
//! 1. **Owned until completion.** A slot owns its operation's buffer, handles and names until [`Slots::finish`], even
//!    if the future was dropped.
//! 2. **Never a pointer.** The kernel receives a [`Token`], an index and a generation. A duplicate completion, or one
//!    from a forked child, has a stale generation and is ignored.

use crate::disk::{Operation, Outcome, Success};
use crate::error::{DiskError, OperationKind};
use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// Identifies an in-flight operation by slot index and generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token {
    index: u32,
    generation: u32,
}

impl Token {
    /// Encodes the token as io_uring `user_data`.
    #[must_use]
    pub fn to_bits(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.index)
    }

    /// Decodes a token from io_uring `user_data`.
    #[must_use]
    pub fn from_bits(bits: u64) -> Token {
        Token { index: bits as u32, generation: (bits >> 32) as u32 }
    }
}

#[derive(Debug)]
enum State {
    Free,
    Running { operation: Operation, waker: Option<Waker>, awaited: bool },
    Completed(Outcome),
}

#[derive(Debug)]
struct Slot {
    generation: u32,
    state: State,
}

#[derive(Debug, Default)]
struct Table {
    slots: Vec<Slot>,
    free: Vec<u32>,
    in_flight: usize,
    failed_flush: Option<DiskError>,
    flushed: bool,
    flushes_started: u64,
    /// The flushes in flight with their numbers, oldest first.
    flushes: Vec<(u64, Token)>,
}

/// The table of slots. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Slots(Rc<RefCell<Table>>);

impl Slots {
    /// Stores `operation` in a slot and returns its token and future.
    #[must_use]
    pub fn begin(&self, operation: Operation) -> (Token, InFlight) {
        let mut table = self.0.borrow_mut();
        table.in_flight += 1;
        let is_flush = matches!(
            operation.kind(),
            OperationKind::DurableWrite | OperationKind::Sync | OperationKind::Barrier | OperationKind::SyncDirectory
        );
        let state = State::Running { operation, waker: None, awaited: true };
        let index = match table.free.pop() {
            Some(index) => {
                table.slots[index as usize].state = state;
                index
            }
            None => {
                table.slots.push(Slot { generation: 1, state });
                (table.slots.len() - 1) as u32
            }
        };
        let token = Token { index, generation: table.slots[index as usize].generation };
        if is_flush {
            let number = table.flushes_started;
            table.flushes.push((number, token));
            table.flushes_started += 1;
        }
        (token, InFlight { slots: self.clone(), token })
    }

    /// Calls `visit` on an in-flight operation. Returns `None` for a stale token.
    pub fn with<R>(&self, token: Token, visit: impl FnOnce(&mut Operation) -> R) -> Option<R> {
        let mut table = self.0.borrow_mut();
        let slot = table.slots.get_mut(token.index as usize)?;
        match &mut slot.state {
            State::Running { operation, .. } if slot.generation == token.generation => Some(visit(operation)),
            _ => None,
        }
    }

    /// Completes an operation, waking its future or freeing its resources if that was dropped. False for a stale token.
    pub fn finish(&self, token: Token, result: Result<Success, DiskError>) -> bool {
        let mut table = self.0.borrow_mut();
        let Some(slot) = table.slots.get_mut(token.index as usize) else { return false };
        if slot.generation != token.generation || !matches!(slot.state, State::Running { .. }) {
            return false;
        }
        let State::Running { operation, waker, awaited } = std::mem::replace(&mut slot.state, State::Free) else {
            return false;
        };
        table.in_flight -= 1;
        if let Some(index) = table.flushes.iter().position(|(_, other)| *other == token) {
            table.flushes.remove(index);
            table.flushed = true;
        }
        if let Some(error) = result.as_ref().err().filter(|error| error.is_failed_flush() && !error.is_tried_again()) {
            // A flush that failed for lack of space lost no data, so it must not mask another failure.
            if table.failed_flush.as_ref().is_none_or(DiskError::is_full) {
                table.failed_flush = Some(error.clone());
            }
        }
        if awaited {
            table.slots[token.index as usize].state =
                State::Completed(Outcome { result, buffer: operation.into_buffer() });
            drop(table);
            if let Some(waker) = waker {
                waker.wake();
            }
        } else {
            table.release(token.index);
            // Dropped outside the borrow: a handle's drop may come back to the disk.
            drop(table);
            drop((operation, result));
        }
        true
    }

    /// Takes the latest flush failure since the previous call.
    pub fn take_failed_flush(&self) -> Option<DiskError> {
        self.0.borrow_mut().failed_flush.take()
    }

    /// Whether a sync or durable write has completed since the last call.
    pub(crate) fn take_flushed(&self) -> bool {
        std::mem::take(&mut self.0.borrow_mut().flushed)
    }

    /// See [`crate::Disk::pending_flushes`].
    pub(crate) fn pending_flushes(&self) -> std::ops::Range<u64> {
        let table = self.0.borrow();
        table.flushes.first().map_or(table.flushes_started, |(number, _)| *number)..table.flushes_started
    }

    /// Operations in flight.
    #[must_use]
    pub fn flying(&self) -> usize {
        self.0.borrow().in_flight
    }

    /// The tokens of all operations in flight, oldest slot first.
    #[must_use]
    pub fn tokens(&self) -> Vec<Token> {
        let table = self.0.borrow();
        let in_flight = table.slots.iter().enumerate().filter(|(_, slot)| matches!(slot.state, State::Running { .. }));
        in_flight.map(|(index, slot)| Token { index: index as u32, generation: slot.generation }).collect()
    }
}

impl Table {
    fn release(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        slot.generation = slot.generation.wrapping_add(1).max(1);
        slot.state = State::Free;
        self.free.push(index);
    }
}

/// The future of an operation. Dropping it neither cancels the operation nor frees its resources early.
#[derive(Debug)]
pub struct InFlight {
    slots: Slots,
    token: Token,
}

impl Future for InFlight {
    type Output = Outcome;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let mut table = self.slots.0.borrow_mut();
        let slot = &mut table.slots[self.token.index as usize];
        assert_eq!(slot.generation, self.token.generation, "an outcome is taken once");
        match std::mem::replace(&mut slot.state, State::Free) {
            State::Completed(outcome) => {
                table.release(self.token.index);
                Poll::Ready(outcome)
            }
            State::Running { operation, awaited, .. } => {
                slot.state = State::Running { operation, waker: Some(context.waker().clone()), awaited };
                Poll::Pending
            }
            State::Free => unreachable!("a slot stays taken while its future lives"),
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut table = self.slots.0.borrow_mut();
        let slot = &mut table.slots[self.token.index as usize];
        if slot.generation != self.token.generation {
            return; // The outcome was already taken.
        }
        match &mut slot.state {
            State::Running { awaited, waker, .. } => {
                *awaited = false;
                *waker = None;
            }
            State::Completed(_) => {
                let completed = std::mem::replace(&mut slot.state, State::Free);
                table.release(self.token.index);
                drop(table);
                drop(completed);
            }
            State::Free => {}
        }
    }
}
