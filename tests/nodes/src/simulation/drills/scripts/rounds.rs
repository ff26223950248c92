//! Changes that arrive while retention works off its plans, one segment in each pass.

use super::steps::{NAME, create, pin, require, set_policy, write_segments};
use crate::kernel::sleep;
use crate::simulation::cluster::PATIENCE;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::registry::Registry;
use crate::simulation::drills::rig::Rig;
use crate::simulation::drills::watched::Watched;
use crate::simulation::oracle::Rule;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::{Policy, Result, Strandline};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[new_pin, new_policy, new_group];
const SEGMENTS: u64 = 5;

/// A round whose first pass waits for the metadata service.
struct Round {
    rig: Rig,
    registry: Arc<Registry>,
    log: Watched,
}

impl Round {
    /// Under `policy`, all segments are due.
    fn begin(policy: Policy, random: &mut Random) -> Round {
        let mut rig = Rig::new(1, random);
        rig.set("retention.segments_per_log", 1);
        let registry = Arc::clone(rig.registry.insert(Arc::default()));
        rig.open();
        let mut log = create(&rig, Policy::default());
        write_segments(&rig, &mut log, SEGMENTS as usize);
        rig.call(|store| store.commit("workers", &NAME.log(store)?, SEGMENTS));
        sleep(Duration::from_secs(1));
        registry.lock().paused = Some(Vec::new());
        set_policy(&rig, policy);
        rig.call(|store| store.with(|_, sweeper| sweeper.retention().nudge()));
        sleep(Duration::from_secs(1));
        Round { rig, registry, log }
    }

    /// Lets the round continue during a call. Returns the log's start as of the call's return.
    fn finish(&mut self, call: fn(&Strandline) -> Result<()>) -> u64 {
        let task = self.rig.spawn(move |store| {
            call(store)?;
            NAME.log(store).map(|log| log.offsets().start)
        });
        sleep(Duration::from_secs(1));
        Check::PassCap.note_if(self.registry.resume() > 0);
        let Some(Ok(start)) = task.join(PATIENCE) else {
            Rule::NoProgress.fail("a call beside a round does not succeed")
        };
        sleep(Duration::from_secs(3));
        self.log.observe(&self.rig);
        start
    }
}

/// Only an expiry that has begun may miss a new pin.
fn new_pin(random: &mut Random) {
    let mut round = Round::begin(Policy::default().with_max_bytes(0), random);
    pin(&mut round.rig, &round.log, 2, 1 << 30);
    round.finish(|_| Ok(()));
    round.log.check_start(2, 2, "a pin that was set during the round");
}

/// Once a limit is lifted, its plans delete nothing more.
fn new_policy(random: &mut Random) {
    let mut round = Round::begin(Policy::default().with_max_bytes(0), random);
    let start = round.finish(|store| store.set_policy(NAME.0, &Policy::default()));
    round.log.check_start(start, start, "a limit that was lifted during the round");
}

/// A commit that adds a group or moves one back waits for the running pass, and stops the later ones.
fn new_group(random: &mut Random) {
    let mut round = Round::begin(Policy::default().with_expires_consumed(true), random);
    let calls: [fn(&Strandline) -> Result<()>; 3] = [
        |store| store.commit("late", &NAME.log(store)?, 0),
        |store| store.commit("workers", &NAME.log(store)?, 0),
        |store| store.register_consumer_group("late", NAME.0),
    ];
    let start = round.finish(random.pick(&calls));
    round.log.check_start(start, start, "a group that arrived during the round");
    require(start < SEGMENTS, Rule::EarlyDeletion, "the round stops for a new group");
}
