//! Moves copies and leaders, one at a time, until the members have about the same number of partitions.
//!
//! A move of a copy only changes a group's holders. `roles` then fills the new copy before it drops the old one, so no
//! decision here can lose a write.

use crate::metadata::{Change, Command, Metadata};
use std::collections::{BTreeMap, BTreeSet};

/// The most groups that copy or change their leader at once.
const MOVES_MAX: usize = 4;

/// A group could move from one member to another.
#[derive(Clone, Copy)]
struct Move<'a> {
    placement: &'a str,
    weight: u32,
    from: &'a str,
    to: &'a str,
}

/// The next move. `available` has the members that have been running and healthy for a while, without a damaged copy.
pub(crate) fn next(metadata: &Metadata, available: &BTreeSet<String>) -> Option<Command> {
    let roster = &metadata.roster;
    let targets = Vec::from_iter(roster.staying().filter(|name| available.contains(*name)));
    let loads = metadata.loads();
    let mut busy = 0;
    let mut evacuation = None;
    let mut copies = Vec::new();
    let mut leaders = Vec::new();
    for (placement, weight) in metadata.weights() {
        let assignment = &metadata.placements[placement];
        let holders = &metadata.groups.get(placement)?.holders;
        let in_sync = metadata.in_sync(placement);
        let is_led = metadata.nodes.get(&assignment.leader).is_some_and(|name| available.contains(name));
        let is_filling = holders.difference(&in_sync).any(|name| available.contains(name));
        busy += usize::from(is_led && (is_filling || !assignment.is_confirmed));
        let others = || targets.iter().filter(|name| !holders.contains(**name));
        if let Some(from) = holders.iter().find(|name| roster.is_leaving(name))
            && let Some(to) = others().min_by_key(|name| loads.held(name))
        {
            evacuation = evacuation.or(Some(Move { placement, weight, from, to }));
        }
        if !assignment.is_confirmed || in_sync != *holders || !holders.is_subset(available) {
            continue;
        }
        let leader = metadata.nodes.get(&assignment.leader);
        for holder in holders {
            copies.extend(others().map(|to| Move { placement, weight, from: holder, to }));
            if let Some(from) = leader.filter(|leader| *leader != holder && !roster.is_leaving(holder)) {
                leaders.push(Move { placement, weight, from, to: holder });
            }
        }
    }
    if let Some(one) = evacuation.or_else(|| best(&copies, |name| loads.held(name))) {
        return (busy < MOVES_MAX).then(|| move_copy(metadata, one));
    }
    // The copies that are still moving would change the result.
    best(&leaders, |name| loads.led(name)).filter(|_| busy == 0).and_then(|one| move_leader(metadata, one))
}

/// The move that evens the load most. Each lowers the sum of the squared loads, by itself or with the next, so they end.
fn best<'a>(moves: &[Move<'a>], load: impl Fn(&str) -> u32) -> Option<Move<'a>> {
    let excess = |one: &Move<'_>| i64::from(load(one.from)) - i64::from(load(one.to)) - i64::from(one.weight);
    let gain = |one: &&Move<'_>| excess(one) * i64::from(one.weight);
    if let Some(one) = moves.iter().filter(|one| excess(one) > 0).max_by_key(gain) {
        return Some(*one);
    }
    // With the loads 3, 2 and 1, the first member may share no group with the last. Then the second passes one on.
    let mut relays = BTreeMap::new();
    for one in moves.iter().filter(|one| excess(one) == 0) {
        relays.insert((one.from, one.weight), one);
    }
    relays.values().copied().find(|one| relays.contains_key(&(one.to, one.weight))).copied()
}

fn move_copy(metadata: &Metadata, Move { placement, from, to, .. }: Move<'_>) -> Command {
    let mut holders = metadata.holders(placement);
    assert!(holders.remove(from) && holders.insert(to.to_owned()), "a move keeps the number of copies");
    Command::SetHolders { placement: placement.to_owned(), version: metadata.placements[placement].version, holders }
}

fn move_leader(metadata: &Metadata, Move { placement, to, .. }: Move<'_>) -> Option<Command> {
    let assignment = &metadata.placements[placement];
    let leader = *assignment.in_sync.iter().find(|node| metadata.nodes.get(node).is_some_and(|name| name == to))?;
    let change = Change::Elect { leader, keeps_predecessor: true };
    Some(Command::Assign { placement: placement.to_owned(), version: assignment.version, change })
}
