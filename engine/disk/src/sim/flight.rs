//! Tracks in-flight operations. The `schedule` module decides when they complete.

use super::effect::{Effect, Write};
use super::fault::FaultEffect;
use super::names::Inode;
use crate::buffer::BLOCK;
use crate::error::OperationKind;
use crate::slot::Token;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// An in-flight operation.
#[derive(Clone, Debug)]
pub(super) struct PendingOp {
    pub(super) number: u64,
    pub(super) disk: u32,
    /// The slot to complete. `None` for a stray, whose process has died or was already given a false completion.
    pub(super) token: Option<Token>,
    pub(super) kind: OperationKind,
    pub(super) path: Arc<str>,
    pub(super) effect: Effect,
    pub(super) fault: Option<FaultEffect>,
    /// The remaining delay in turns.
    pub(super) delay: u32,
    /// When it completes, if it is a sleep or the drive has a speed.
    pub(super) due_ns: Option<u64>,
    /// The sequence number when it started. A sync covers no later change.
    pub(super) started: u64,
    /// The sectors of a write that were already applied, as one mask per block.
    pub(super) applied: Vec<u8>,
}

impl fmt::Display for PendingOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{} {:?} {}{}", self.number, self.kind, self.path, self.effect)?;
        self.fault.iter().try_for_each(|fault| write!(f, " ({fault:?})"))?;
        write!(f, " of disk {}", self.disk)
    }
}

/// All in-flight operations by number, which is their start order.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingOps(BTreeMap<u64, PendingOp>);

impl PendingOps {
    pub(super) fn add(&mut self, op: PendingOp) {
        self.0.insert(op.number, op);
    }

    pub(super) fn take(&mut self, number: u64) -> Option<PendingOp> {
        self.0.remove(&number)
    }

    pub(super) fn take_all(&mut self) -> Vec<PendingOp> {
        std::mem::take(&mut self.0).into_values().collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &PendingOp> {
        self.0.values()
    }

    /// Turns the operations of a dropped disk into strays, which may still take effect but never complete.
    pub(super) fn abandon(&mut self, disk: u32) {
        self.0.retain(|_, op| op.disk != disk || op.effect.may_outlive_its_process());
        self.0.values_mut().filter(|op| op.disk == disk).for_each(|op| op.token = None);
    }

    /// The numbers of the operations that may still take effect but have no slot to complete.
    pub(super) fn strays(&self) -> Vec<u64> {
        self.iter().filter(|op| op.token.is_none()).map(|op| op.number).collect()
    }

    /// A disk's operations that may complete now, excluding timed ones.
    pub(super) fn ready(&self, disk: u32) -> Vec<u64> {
        let ready = self.of(disk).filter(|op| op.delay == 0 && op.due_ns.is_none());
        ready.map(|op| op.number).collect()
    }

    /// The timed operations of one disk that are due by `boot_ns`.
    pub(super) fn due(&self, disk: u32, boot_ns: u64) -> Vec<u64> {
        self.timed(disk).filter(|(due_ns, _)| *due_ns <= boot_ns).map(|(_, number)| number).collect()
    }

    /// When the first timed operation of one disk is due.
    pub(super) fn first_due(&self, disk: u32) -> Option<u64> {
        self.timed(disk).map(|(due_ns, _)| due_ns).min()
    }

    fn timed(&self, disk: u32) -> impl Iterator<Item = (u64, u64)> {
        self.of(disk).filter(|op| op.delay == 0).filter_map(|op| Some((op.due_ns?, op.number)))
    }

    fn of(&self, disk: u32) -> impl Iterator<Item = &PendingOp> {
        self.0.values().filter(move |op| op.disk == disk && op.token.is_some())
    }

    /// Counts down one turn for a disk's delayed operations. Returns whether there were any.
    pub(super) fn count_down(&mut self, disk: u32) -> bool {
        let mut waited = false;
        for op in self.0.values_mut().filter(|op| op.disk == disk && op.delay > 0) {
            op.delay -= 1;
            waited = true;
        }
        waited
    }

    /// The fault-free in-flight writes that overlap the span.
    pub(super) fn writes_over(&mut self, file: Inode, position: u64, length: usize) -> Vec<(&Write, &mut Vec<u8>)> {
        let end = position + length as u64;
        let harmless = |op: &&mut PendingOp| op.fault.is_none();
        let over = self.0.values_mut().filter(harmless).filter_map(|op| match &op.effect {
            Effect::Write(write) => Some((write, &mut op.applied)),
            _ => None,
        });
        over.filter(|(write, _)| write.file == file && write.position < end && position < write.end()).collect()
    }

    /// Finds a live process's in-flight write that shares a block with `new`. That is a bug in the caller, since the
    /// device may apply the two in either order.
    pub(super) fn overlap(&self, new: &Write) -> Option<&PendingOp> {
        let span = blocks(new);
        self.iter().filter(|op| op.token.is_some()).find(|op| match &op.effect {
            Effect::Write(other) if other.file == new.file => {
                let other = blocks(other);
                other.start < span.end && span.start < other.end
            }
            _ => false,
        })
    }
}

/// The blocks that a write touches.
fn blocks(write: &Write) -> std::ops::Range<u64> {
    write.position / BLOCK as u64..write.end().div_ceil(BLOCK as u64)
}
