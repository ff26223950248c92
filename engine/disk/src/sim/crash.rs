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
pub(super) struct UnsyncedChange {
    sequence: u64,
    target: Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    File(Inode, Change),
    /// A directory change, by its index among the unsynced ones.
    Name(usize),
}

impl Target {
    /// Whether both are sectors of the same block.
    fn is_in_same_block(self, other: Target) -> bool {
        match (self, other) {
            (
                Target::File(file, Change::Sector { block, .. }),
                Target::File(other, Change::Sector { block: other_block, .. }),
            ) => file == other && block == other_block,
            _ => false,
        }
    }

    /// Its bit in the block's sector mask.
    fn bit(self) -> u8 {
        match self {
            Target::File(_, Change::Sector { sector, .. }) => 1 << sector,
            _ => 1,
        }
    }
}

impl World {
    /// See [`super::SimWorld::kill`].
    pub(super) fn kill(&mut self) {
        self.incarnation += 1;
        self.handles.clear();
        let mut pending_ops = self.pending_ops.take_all();
        self.shuffle(&mut pending_ops);
        let mut applied = 0;
        for mut op in pending_ops {
            op.token = None;
            match self.random.below(4) {
                _ if !op.effect.may_outlive_its_process() => {}
                // It had not been submitted yet, or the kernel cancelled it.
                0 => {}
                1 => self.pending_ops.add(op),
                _ => {
                    applied += 1;
                    // The process is dead, so the result is discarded.
                    let _ = self.apply(&mut op);
                }
            }
        }
        let left = self.pending_ops.iter().count();
        self.trace.record(&[applied, left as u64], || format!("kill: {applied} landed, {left} still in flight"));
        self.forget_unreachable();
    }

    /// See [`super::SimWorld::power_failure`].
    pub(super) fn power_failure(&mut self, loss: Loss) {
        let unsynced = self.collect_unsynced(matches!(loss, Loss::Random));
        let mut kept = choose(&unsynced, loss, &mut self.random);
        keep_earlier_lengths(&unsynced, &mut kept);
        let count = kept.iter().filter(|kept| **kept).count();
        let bits = kept.iter().fold(0u64, |bits, kept| bits.rotate_left(1) ^ u64::from(*kept));
        self.trace
            .record(&[unsynced.len() as u64, bits], || format!("power failure: kept {count} of {}", unsynced.len()));
        self.lost += (unsynced.len() - count) as u64;
        self.lose(&unsynced, &kept);
        self.finish_power_failure(loss);
        self.incarnation += 1;
        self.handles.clear();
        self.pending_ops.take_all();
        let off_ms = 1_000 + self.random.below(60_000) as u64;
        self.clock.reboot(off_ms);
        self.forget_unreachable();
    }

    /// Applies all in-flight operations without making them durable, and lists the unsynced changes.
    pub(super) fn collect_unsynced(&mut self, any_order: bool) -> Vec<UnsyncedChange> {
        let mut pending_ops = self.pending_ops.take_all();
        if any_order {
            self.shuffle(&mut pending_ops);
        }
        pending_ops.iter_mut().for_each(|op| self.apply_unsynced(op));
        let mut unsynced = Vec::new();
        for (inode, file) in &self.files {
            file.each_unsynced(|sequence, change| {
                unsynced.push(UnsyncedChange { sequence, target: Target::File(*inode, change) })
            });
        }
        let names = self.names.unsynced().enumerate();
        unsynced.extend(names.map(|(index, sequence)| UnsyncedChange { sequence, target: Target::Name(index) }));
        unsynced.sort_unstable();
        unsynced
    }

    fn lose(&mut self, unsynced: &[UnsyncedChange], kept: &[bool]) {
        let mut names = vec![false; self.names.unsynced().count()];
        let mut rest = kept.iter();
        for group in
            unsynced.chunk_by(|one, other| one.sequence == other.sequence && one.target.is_in_same_block(other.target))
        {
            let lost = group.iter().zip(&mut rest).filter(|(_, kept)| !**kept).map(|(change, _)| change.target);
            let mask = lost.fold(0u8, |mask, target| mask | target.bit());
            match group[0].target {
                Target::Name(index) => names[index] = mask == 0,
                Target::File(..) if mask == 0 => {}
                Target::File(file, Change::Length) => self.file(file).lose_length(group[0].sequence),
                Target::File(file, Change::Sector { block, .. }) => {
                    self.file(file).lose_sectors(group[0].sequence, block, mask);
                }
            }
        }
        self.names.keep_dependencies(&mut names);
        self.names().finish_power_failure(&names);
    }

    fn finish_power_failure(&mut self, loss: Loss) {
        for file in self.files.values_mut().filter(|file| file.has_unsynced()) {
            let keep_allocation = match loss {
                Loss::KeepAll => true,
                Loss::Random => self.random.chance(1, 2),
                _ => false,
            };
            Rc::make_mut(file).finish_power_failure(keep_allocation);
        }
    }
}

/// Chooses which changes survive.
fn choose(unsynced: &[UnsyncedChange], loss: Loss, random: &mut Random) -> Vec<bool> {
    let count = unsynced.len();
    let first = |first: usize| (0..count).map(|index| index < first).collect();
    match loss {
        Loss::Random => choose_any(unsynced, random),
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
fn choose_any(unsynced: &[UnsyncedChange], random: &mut Random) -> Vec<bool> {
    match random.below(8) {
        0 => return choose(unsynced, Loss::DropAll, random),
        1 => return choose(unsynced, Loss::KeepAll, random),
        2 => return choose(unsynced, Loss::Prefix, random),
        _ => {}
    }
    let bias = [1, 8, 15][random.below(3)];
    let mut kept = Vec::with_capacity(unsynced.len());
    for operation in unsynced.chunk_by(|one, other| one.sequence == other.sequence) {
        let hits = [0, 16, 8, bias][random.below(4)];
        kept.extend(operation.iter().map(|_| random.chance(hits, 16)));
    }
    kept
}

/// A surviving length change also keeps the file's earlier ones, including truncations, since the length is a single
/// inode field that is updated in order.
fn keep_earlier_lengths(unsynced: &[UnsyncedChange], kept: &mut [bool]) {
    let mut later: BTreeSet<Inode> = BTreeSet::new();
    for (change, kept) in unsynced.iter().zip(kept).rev() {
        if let Target::File(inode, Change::Length) = change.target {
            *kept |= later.contains(&inode);
            if *kept {
                later.insert(inode);
            }
        }
    }
}
