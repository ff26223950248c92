//! Tracks in-flight operations. The `schedule` module decides when they complete.

use super::effect::{Effect, Write};
use super::fault::What;
use super::names::Inode;
use crate::buffer::BLOCK;
use crate::error::Verb;
use crate::slot::Token;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// An in-flight operation.
#[derive(Clone, Debug)]
pub(super) struct Flight {
    pub(super) number: u64,
    pub(super) disk: u32,
    /// The slot to complete. `None` for a stray, whose process has died or was already given a false completion.
    pub(super) token: Option<Token>,
    pub(super) verb: Verb,
    pub(super) path: Arc<str>,
    pub(super) effect: Effect,
    pub(super) fate: Option<What>,
    /// The remaining delay in turns.
    pub(super) delay: u32,
    /// The sequence number when it started. A sync covers no later change.
    pub(super) started: u64,
    /// The sectors of a write that were already applied, as one mask per block.
    pub(super) landed: Vec<u8>,
}

impl fmt::Display for Flight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{} {:?} {}{}", self.number, self.verb, self.path, self.effect)?;
        self.fate.iter().try_for_each(|fate| write!(f, " ({fate:?})"))?;
        write!(f, " of disk {}", self.disk)
    }
}

/// All in-flight operations by number, which is their start order.
#[derive(Clone, Debug, Default)]
pub(super) struct Flights(BTreeMap<u64, Flight>);

impl Flights {
    pub(super) fn add(&mut self, flight: Flight) {
        self.0.insert(flight.number, flight);
    }

    pub(super) fn take(&mut self, number: u64) -> Option<Flight> {
        self.0.remove(&number)
    }

    pub(super) fn take_all(&mut self) -> Vec<Flight> {
        std::mem::take(&mut self.0).into_values().collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Flight> {
        self.0.values()
    }

    /// Turns the operations of a dropped disk into strays, which may still take effect but never complete.
    pub(super) fn abandon(&mut self, disk: u32) {
        self.0.retain(|_, flight| flight.disk != disk || flight.effect.may_outlive_its_process());
        self.0.values_mut().filter(|flight| flight.disk == disk).for_each(|flight| flight.token = None);
    }

    pub(super) fn strays(&self) -> Vec<u64> {
        self.iter().filter(|flight| flight.token.is_none()).map(|flight| flight.number).collect()
    }

    /// A disk's operations that may complete now, excluding sleeps.
    pub(super) fn ready(&self, disk: u32) -> Vec<u64> {
        let ready = self.of(disk).filter(|flight| flight.delay == 0 && flight.verb != Verb::Sleep);
        ready.map(|flight| flight.number).collect()
    }

    /// The sleeps of one disk that are due by `boot_ns`.
    pub(super) fn due(&self, disk: u32, boot_ns: u64) -> Vec<u64> {
        self.sleeps(disk).filter(|(due_ns, _)| *due_ns <= boot_ns).map(|(_, number)| number).collect()
    }

    /// When the first sleep of one disk is due.
    pub(super) fn first_due(&self, disk: u32) -> Option<u64> {
        self.sleeps(disk).map(|(due_ns, _)| due_ns).min()
    }

    fn sleeps(&self, disk: u32) -> impl Iterator<Item = (u64, u64)> {
        self.of(disk).filter(|flight| flight.delay == 0).filter_map(|flight| match flight.effect {
            Effect::Sleep { due_ns } => Some((due_ns, flight.number)),
            _ => None,
        })
    }

    fn of(&self, disk: u32) -> impl Iterator<Item = &Flight> {
        self.0.values().filter(move |flight| flight.disk == disk && flight.token.is_some())
    }

    /// Counts down one turn for a disk's delayed operations. Returns whether there were any.
    pub(super) fn count_down(&mut self, disk: u32) -> bool {
        let mut waited = false;
        for flight in self.0.values_mut().filter(|flight| flight.disk == disk && flight.delay > 0) {
            flight.delay -= 1;
            waited = true;
        }
        waited
    }

    /// The fault-free in-flight writes that overlap the span.
    pub(super) fn writes_over(&mut self, file: Inode, position: u64, length: usize) -> Vec<(&Write, &mut Vec<u8>)> {
        let end = position + length as u64;
        let harmless = |flight: &&mut Flight| flight.fate.is_none();
        let over = self.0.values_mut().filter(harmless).filter_map(|flight| match &flight.effect {
            Effect::Write(write) => Some((write, &mut flight.landed)),
            _ => None,
        });
        over.filter(|(write, _)| write.file == file && write.position < end && position < write.end()).collect()
    }

    /// Finds a live process's in-flight write that shares a block with `new`. That is a bug in the caller, since the
    /// device may apply the two in either order.
    pub(super) fn overlap(&self, new: &Write) -> Option<&Flight> {
        let span = blocks(new);
        self.iter().filter(|flight| flight.token.is_some()).find(|flight| match &flight.effect {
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
