//! Short exercises on new nodes, each with an exact model of one part of the manual.
//!
//! In a cluster under faults, the oracle can only bound what is deleted. A drill has one client, so it knows what must
//! be gone and what must remain. It draws its settings, policies and data from the seed, and its node is restarted,
//! killed or loses power while the background work runs.

mod atomic;
mod compaction;
mod crashes;
mod erasure;
mod limits;
mod orphans;
mod queues;
mod registry;
mod replication;
mod retention;
mod rig;
mod scripts;
mod tiering;
mod trio;
mod watched;

use crate::kernel::leap;
use rig::DAY;
use strandline_testkit::Random;

type Drill = fn(&mut Random);

/// Each drill, and the share of the histories (1/n) that run it.
const DRILLS: [(&str, Drill, u64); 16] = [
    ("retention", retention::run, 1),
    ("growth", limits::run_growth, 10),
    ("clock", limits::run_clock, 6),
    ("compaction", compaction::run, 2),
    ("orphans", orphans::run, 2),
    ("tiering", tiering::run, 2),
    ("queues", queues::run, 2),
    ("backlog", queues::run_backlog, 6),
    ("replication", replication::run, 2),
    ("erasure", erasure::run, 6),
    ("topics", crashes::run_topics, 6),
    ("drives", crashes::run_drives, 8),
    ("corruption", crashes::run_corruption, 8),
    ("leftovers", tiering::run_leftovers, 8),
    ("new-backlog", queues::run_new_backlog, 10),
    ("atomic", atomic::run, 3),
];

pub(crate) fn parse_name(name: &str) -> Result<&'static str, String> {
    let mut names = DRILLS.map(|(name, ..)| name).to_vec();
    names.extend(scripts::SERIES.map(|(name, _)| name));
    names.iter().copied().find(|own| *own == name).ok_or_else(|| format!("use one of {names:?}"))
}

/// Runs the drills that the seed draws, or `only` one.
pub(crate) fn run(seed: u64, only: Option<&str>) {
    // Records get timestamps in the past.
    leap(DAY);
    for (salt, (name, drill, one_in)) in (100..).zip(DRILLS) {
        let random = &mut Random::salted(seed, salt);
        let is_drawn = random.one_in(one_in);
        if only.map_or(is_drawn, |only| only == name) {
            trace!("drill: {name}");
            drill(random);
        }
    }
    scripts::run(seed, only);
}
