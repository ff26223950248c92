//! Drills with a fixed sequence, each for a rule that drawn settings would rarely reach.
//!
//! The seeds take the scripts in turn, so that any few hundred consecutive histories run each of them several times.

mod admission;
mod choices;
mod copies;
mod edges;
mod evictions;
mod groups;
mod guards;
mod inheritance;
mod objects;
mod offline;
mod quarantine;
mod replicas;
mod rounds;
mod scopes;
mod settings;
mod space;
mod steps;
mod takeovers;
mod triggers;

use super::Drill;
use strandline_testkit::Random;

/// The scripts, by the name that selects them as a drill.
pub(crate) const SERIES: [(&str, &[Drill]); 18] = [
    ("triggers", triggers::SCRIPTS),
    ("space", space::SCRIPTS),
    ("rounds", rounds::SCRIPTS),
    ("quarantine", quarantine::SCRIPTS),
    ("evictions", evictions::SCRIPTS),
    ("objects", objects::SCRIPTS),
    ("groups", groups::SCRIPTS),
    ("replicas", replicas::SCRIPTS),
    ("takeovers", takeovers::SCRIPTS),
    ("inheritance", inheritance::SCRIPTS),
    ("settings", settings::SCRIPTS),
    ("edges", edges::SCRIPTS),
    ("admission", admission::SCRIPTS),
    ("offline", offline::SCRIPTS),
    ("guards", guards::SCRIPTS),
    ("copies", copies::SCRIPTS),
    ("scopes", scopes::SCRIPTS),
    ("choices", choices::SCRIPTS),
];
/// Each script runs in one of this many histories.
const PERIOD: u64 = 32;

/// Runs the scripts whose turn it is, or one script of `only` one series.
pub(crate) fn run(seed: u64, only: Option<&str>) {
    let mut turn = 0;
    for (name, scripts) in SERIES {
        for (index, script) in (0..).zip(scripts) {
            turn += 1;
            let is_due = match only {
                Some(only) => only == name && index == seed % scripts.len() as u64,
                None => turn % PERIOD == seed % PERIOD,
            };
            if is_due {
                trace!("drill: {name}, script {index}");
                script(&mut Random::salted(seed, 1_000 + turn));
            }
        }
    }
}
