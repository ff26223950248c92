//! Simulates process kills and power failures. A power failure keeps a chosen subset of the unsynced changes.

use super::file::Change;
use super::names::Inode;
use super::random::Random;
use super::world::World;
use std::collections::BTreeSet;
use std::rc::Rc;

/// Which non-durable changes survive a power failure. Changes are numbered from 0, oldest first, with an operation's
/// sectors adjacent. Keeping a change to a file's length or to a name also keeps the earlier changes to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// A seeded random subset, mixing whole and torn operations, and sometimes all or none.
    Random,
    /// None survive.
    DropAll,
    /// All survive, including in-flight operations.
    KeepAll,
    /// A seeded random prefix survives, as on a device that preserves order.
    Prefix,
    /// The given number of oldest changes survive.
    First(usize),
    /// Only this change survives.
    Only(usize),
    /// All but this change survive.
    AllBut(usize),
    /// Change k survives if bit k is set; changes past the first 64 are lost. For exhaustive tests.
    Subset(u64),
}

/// A change that is not durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Loose {
    sequence: u64,
    of: Of,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Of {
    File(Inode, Change),
    /// A directory change, by its index among the unsynced ones.
    Name(usize),
}

impl Of {
    /// Whether both are sectors of the same block.
    fn is_beside(self, other: Of) -> bool {
        match (self, other) {
            (Of::File(file, Change::Sector { block, .. }), Of::File(other, Change::Sector { block: of, .. })) => {
                file == other && block == of
            }
            _ => false,
        }
    }

    /// Its bit in the block's sector mask.
    fn bit(self) -> u8 {
        match self {
            Of::File(_, Change::Sector { sector, .. }) => 1 << sector,
            _ => 1,
        }
    }
}

impl World {
    /// See [`super::SimWorld::kill`].
    pub(super) fn kill(&mut self) {
        self.life += 1;
        self.handles.clear();
        let mut flights = self.flights.take_all();
        self.shuffle(&mut flights);
        let mut landed = 0;
        for mut flight in flights {
            flight.token = None;
            match self.random.below(4) {
                _ if !flight.effect.may_outlive_its_process() => {}
                // It had not been submitted yet, or the kernel cancelled it.
                0 => {}
                1 => self.flights.add(flight),
                _ => {
                    landed += 1;
                    // The process is dead, so the result is discarded.
                    let _ = self.land(&mut flight);
                }
            }
        }
        let left = self.flights.iter().count();
        self.trace.note(&[landed, left as u64], || format!("kill: {landed} landed, {left} still in flight"));
        self.forget_unreachable();
    }

    /// See [`super::SimWorld::power_failure`].
    pub(super) fn power_failure(&mut self, loss: Loss) {
        let loose = self.loosen(matches!(loss, Loss::Random));
        let mut kept = choose(&loose, loss, &mut self.random);
        close_lengths(&loose, &mut kept);
        let count = kept.iter().filter(|kept| **kept).count();
        let bits = kept.iter().fold(0u64, |bits, kept| bits.rotate_left(1) ^ u64::from(*kept));
        self.trace.note(&[loose.len() as u64, bits], || format!("power failure: kept {count} of {}", loose.len()));
        self.lost += (loose.len() - count) as u64;
        self.lose(&loose, &kept);
        self.collapse(loss);
        self.life += 1;
        self.handles.clear();
        self.flights.take_all();
        let off_ms = 1_000 + self.random.below(60_000) as u64;
        self.clock.reboot(off_ms);
        self.forget_unreachable();
    }

    /// Applies all in-flight operations without making them durable, and lists the unsynced changes.
    pub(super) fn loosen(&mut self, any_order: bool) -> Vec<Loose> {
        let mut flights = self.flights.take_all();
        if any_order {
            self.shuffle(&mut flights);
        }
        flights.iter_mut().for_each(|flight| self.land_loosely(flight));
        let mut loose = Vec::new();
        for (inode, file) in &self.files {
            file.each_loose(|sequence, change| loose.push(Loose { sequence, of: Of::File(*inode, change) }));
        }
        let names = self.names.loose().enumerate();
        loose.extend(names.map(|(index, sequence)| Loose { sequence, of: Of::Name(index) }));
        loose.sort_unstable();
        loose
    }

    fn lose(&mut self, loose: &[Loose], kept: &[bool]) {
        let mut names = vec![false; self.names.loose().count()];
        let mut rest = kept.iter();
        for group in loose.chunk_by(|one, other| one.sequence == other.sequence && one.of.is_beside(other.of)) {
            let lost = group.iter().zip(&mut rest).filter(|(_, kept)| !**kept).map(|(change, _)| change.of);
            let mask = lost.fold(0u8, |mask, of| mask | of.bit());
            match group[0].of {
                Of::Name(index) => names[index] = mask == 0,
                Of::File(..) if mask == 0 => {}
                Of::File(file, Change::Length) => self.file(file).lose_length(group[0].sequence),
                Of::File(file, Change::Sector { block, .. }) => {
                    self.file(file).lose_sectors(group[0].sequence, block, mask);
                }
            }
        }
        self.names.close(&mut names);
        self.names().collapse(&names);
    }

    fn collapse(&mut self, loss: Loss) {
        for file in self.files.values_mut().filter(|file| file.is_loose()) {
            let keep_allocation = match loss {
                Loss::KeepAll => true,
                Loss::Random => self.random.chance(1, 2),
                _ => false,
            };
            Rc::make_mut(file).collapse(keep_allocation);
        }
    }
}

/// Chooses which changes survive.
fn choose(loose: &[Loose], loss: Loss, random: &mut Random) -> Vec<bool> {
    let count = loose.len();
    let first = |first: usize| (0..count).map(|index| index < first).collect();
    match loss {
        Loss::Random => choose_any(loose, random),
        Loss::DropAll => first(0),
        Loss::KeepAll => first(count),
        Loss::Prefix => first(random.below(count + 1)),
        Loss::First(kept) => first(kept),
        Loss::Only(only) => (0..count).map(|index| index == only).collect(),
        Loss::AllBut(lost) => (0..count).map(|index| index != lost).collect(),
        Loss::Subset(bits) => (0..count).map(|index| index < 64 && bits >> index & 1 == 1).collect(),
    }
}

/// A coin flip per sector would almost never keep or lose a 100-sector write whole, and those crashes matter most. So
/// each operation is, with equal probability, kept, lost, torn evenly, or torn with a bias chosen per crash.
fn choose_any(loose: &[Loose], random: &mut Random) -> Vec<bool> {
    match random.below(8) {
        0 => return choose(loose, Loss::DropAll, random),
        1 => return choose(loose, Loss::KeepAll, random),
        2 => return choose(loose, Loss::Prefix, random),
        _ => {}
    }
    let bias = [1, 8, 15][random.below(3)];
    let mut kept = Vec::with_capacity(loose.len());
    for operation in loose.chunk_by(|one, other| one.sequence == other.sequence) {
        let hits = [0, 16, 8, bias][random.below(4)];
        kept.extend(operation.iter().map(|_| random.chance(hits, 16)));
    }
    kept
}

/// A surviving length change also keeps the file's earlier ones, including truncations, since the length is a single
/// inode field that is updated in order.
fn close_lengths(loose: &[Loose], kept: &mut [bool]) {
    let mut later: BTreeSet<Inode> = BTreeSet::new();
    for (change, kept) in loose.iter().zip(kept).rev() {
        if let Of::File(inode, Change::Length) = change.of {
            *kept |= later.contains(&inode);
            if *kept {
                later.insert(inode);
            }
        }
    }
}
