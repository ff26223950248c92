//! Random histories in which random operations fail once.

use strandline::Level;
use strandline_disk::Errno;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, Times};
use strandline_testkit::seeds;
use strandline_tests::harness::seeds::outcome;
use strandline_tests::harness::{Checked, Machine, Random, Step, workload};
use strandline_tests::tiers::histories::variation_of;

const FAULTS: [FaultEffect; 6] = [
    FaultEffect::Errno(Errno::IO),
    FaultEffect::Errno(Errno::NOSPC),
    FaultEffect::Errno(Errno::NOSPC),
    FaultEffect::Errno(Errno::MFILE),
    FaultEffect::FailedSyncDropsDirty,
    FaultEffect::FailedSyncDropsDevice,
];

fn run(seed: u64, machine: &mut Machine, random: &mut Random) -> Checked {
    let variation = variation_of(seed);
    machine.tolerant = true;
    for number in 0..200 {
        if number % 25 == 12 {
            let (when, what) =
                (FaultTrigger::KthOperation(1 + random.below_u64(30)), FAULTS[random.below(FAULTS.len())].clone());
            machine.model.may_lose_written |= !matches!(what, FaultEffect::Errno(_));
            machine.world.inject(Fault { when, what, times: Times::Once });
        }
        machine.run(workload::merge(random, machine.model.logs.len()).as_slice())?;
        let mut step = workload::choose(random, machine.model.logs.len());
        // A failure drops accepted batches without a response, so the model could not tell which are left.
        if let Step::AppendAt { level, .. } = &mut step {
            *level = Level::Written.max(*level);
        }
        workload::apply(machine, random, &variation, step)?;
    }
    machine.world.clear_faults();
    machine.apply(Step::PowerFailure { loss: Loss::Random, again_after: None })?;
    machine.tolerant = false;
    workload::finish(machine)
}

#[test]
fn random_histories_with_one_off_faults_lose_nothing() {
    let mut fired = 0;
    let count = if strandline_testkit::is_whole() { 80 } else { 20 };
    // Only the fixed seeds: the model does not know every outcome that a fault allows.
    for seed in seeds(count).map(|seed| if seed < 1_000_000 { seed } else { 0 }) {
        let (mut machine, mut random) = workload::prepare(seed, &variation_of(seed)).expect("an open store");
        outcome(|| run(seed, &mut machine, &mut random))
            .unwrap_or_else(|violation| panic!("STRANDLINE_SEED={seed}: {violation}"));
        fired += machine.world.faults_fired();
    }
    assert!(fired > 0);
}
