//! Generates random histories. The seed determines every choice.

use super::checker;
use super::files::Disk;
use super::machine::{Machine, small};
use super::step::{At, LogOp, Step};
use super::violation::Checked;
use std::time::Duration;
use strandline::Level;
use strandline::config::{
    CheckedConfig, Config, DESCRIPTORS_MIN, Preallocate, Removal, Sabotage, SmallCommits, SyncMode,
};
use strandline_disk::sim::{Lie, Loss};
use strandline_testkit::Random;

/// The largest batch of the histories that have large ones. It fits no journal frame.
const LARGE_BATCH_BYTES: usize = 40 << 10;

/// Injected defects and other variations of a random history.
#[derive(Clone, Debug, Default)]
pub struct Variation {
    /// A defect of the engine.
    pub sabotage: Option<Sabotage>,
    /// A defect of the disk, active from the first open.
    pub lie: Option<Lie>,
    /// The initial shard count, which then changes across some reopens and crashes.
    pub shards: Option<usize>,
}

impl Variation {
    /// `config` with this variation's engine defects.
    pub(crate) fn apply(&self, config: Config) -> CheckedConfig {
        Config { sabotage: self.sabotage, ..config }.check().expect("a valid configuration")
    }
}

/// A random configuration that varies the settings of the write path.
#[must_use]
pub fn config_of(random: &mut Random) -> Config {
    let mut config = small();
    config.segment_bytes = random.pick(&[64 << 10, 64 << 10, 128 << 10]);
    config.preallocate = random.pick(&[Preallocate::Written, Preallocate::Allocated, Preallocate::Off]);
    config.removal = random.pick(&[Removal::Governed, Removal::Unpaced]);
    config.removal_batch = 1 + random.below(4);
    config.idle_mark_after = Duration::from_millis(random.pick(&[1, 5, 100]));
    config.commit_bytes_max = random.pick(&[16 << 10, 32 << 10]);
    config.sync = random.pick(&[SyncMode::Auto, SyncMode::Auto, SyncMode::Dsync, SyncMode::PerFile]);
    config.commit_depth = random.pick(&[1, 2, 4]);
    config.small_commits = random.pick(&[SmallCommits::Rewrite, SmallCommits::Rewrite, SmallCommits::Pad]);
    config.linger = Duration::from_micros(random.pick(&[0, 0, 0, 500]));
    config.flush_interval = Duration::from_micros(random.pick(&[200, 1_000, 50_000]));
    config.idle_clean_after = Duration::from_millis(random.pick(&[3, 60_000]));
    config.tail_cache_bytes = random.pick(&[0, 4_000, 1 << 20]);
    config.segment_max_age = random.pick(&[None, Some(Duration::from_secs(60))]);
    config
}

/// Runs a history of `steps` steps.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, steps: usize, variation: &Variation) -> Checked {
    let (mut machine, mut random) = prepare(seed, variation)?;
    let mut merges = merges_of(seed);
    for _ in 0..steps {
        if let Some(merge) = merge(&mut merges, machine.model.logs.len()) {
            machine.apply(merge)?;
        }
        let step = choose(&mut random, machine.model.logs.len());
        if variation.shards.is_some() && random.chance(1, 12) {
            reopen_with_other_shards(&mut machine, &mut random, variation)?;
        }
        apply(&mut machine, &mut random, variation, step)?;
    }
    finish(&mut machine)
}

/// Runs a step from [`choose`]. Where the history allows it, some crashes change the shard count and some appends
/// are enlarged.
///
/// # Errors
/// The first violation.
pub fn apply(machine: &mut Machine, random: &mut Random, variation: &Variation, mut step: Step) -> Checked {
    match &mut step {
        Step::Kill { .. } | Step::PowerFailure { .. } if variation.shards.is_some() => {
            change_shards(machine, random, variation)
        }
        Step::AppendAt { batches, bytes, .. }
            if machine.config.batch_bytes_max as usize >= LARGE_BATCH_BYTES && random.chance(1, 24) =>
        {
            (*batches, *bytes) =
                (random.pick(&[1, 1, 2, 7]), LARGE_BATCH_BYTES - 100 - random.below(LARGE_BATCH_BYTES / 4 * 3));
        }
        _ => {}
    }
    machine.apply(step)
}

/// Closes the store and opens it with a random shard count.
///
/// # Errors
/// The first violation.
pub fn reopen_with_other_shards(machine: &mut Machine, random: &mut Random, variation: &Variation) -> Checked {
    machine.close()?;
    change_shards(machine, random, variation);
    machine.open()
}

/// Takes effect at the next open.
fn change_shards(machine: &mut Machine, random: &mut Random, variation: &Variation) {
    let (config, shards) = ((*machine.config).clone(), 1 + random.below(4));
    let descriptors_max = config.descriptors_max.map(|all| all / config.shards * shards);
    machine.config = variation.apply(Config { shards, descriptors_max, ..config });
}

/// The machine of a seed, with an open store of one log.
///
/// # Errors
/// The first violation.
pub fn prepare(seed: u64, variation: &Variation) -> Checked<(Machine, Random)> {
    let mut random = Random::new(seed);
    let mut config = config_of(&mut random);
    config.shards = variation.shards.unwrap_or(1);
    // A separate generator, so that these choices do not change the history of existing seeds.
    let mut extra = Random::new(seed ^ 0xf11e5);
    config.descriptors_max = extra.pick(&[None, Some(DESCRIPTORS_MIN), Some(14)]).map(|each| each * config.shards);
    config.idle_close_after = extra.pick(&[None, Some(2), Some(20), Some(30_000)]).map(Duration::from_millis);
    if extra.chance(3, 4) {
        (config.sync, config.preallocate) = (SyncMode::Auto, Preallocate::Allocated); // With the journal.
    }
    if extra.chance(1, 6) {
        config.segment_bytes = 256 << 10; // Larger than the first allocation.
        (config.batch_bytes_max, config.commit_bytes_max) = (LARGE_BATCH_BYTES as u32, 64 << 10);
    }
    let mut machine = Machine::new(seed, config.clone());
    machine.config = variation.apply(config);
    machine.journal = (extra.pick(&[64 << 10, 128 << 10, 256 << 10, 0]), extra.pick(&[16 << 10, 48 << 10, 1 << 20]));
    machine.routes = (extra.pick(&[None, Some(1)]), extra.pick(&[None, None, Some(2), Some(7)]));
    machine.world.set_direct(!random.chance(1, 4));
    if extra.chance(1, 2) {
        machine.world.commit_in_order();
    }
    if extra.chance(1, 4) {
        machine.world.report_nvme();
    }
    if let Some(lie) = &variation.lie {
        machine.world.sabotage(lie.clone());
    }
    machine.open()?;
    machine.run(&[Step::OpenLog(0), Step::Respond])?;
    Ok((machine, random))
}

/// Ends a history, and checks that all requests complete, a clean close loses nothing, and sealed segments are valid.
///
/// # Errors
/// The first violation.
pub fn finish(machine: &mut Machine) -> Checked {
    machine.run(&[Step::Idle, Step::Reopen, Step::Idle])?;
    let disk = Disk::inspect(&machine.world, &machine.config)?;
    checker::indexes_equal_scans(&disk)?;
    checker::released_files_are_removed(&disk)?;
    machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None })
}

/// The generator that schedules merges. It is separate, so that merges do not change the history of existing seeds.
#[must_use]
pub fn merges_of(seed: u64) -> Random {
    Random::new(seed ^ 0xc0_4bac7)
}

/// Occasionally returns a merge to run before the next step.
#[must_use]
pub fn merge(random: &mut Random, logs: usize) -> Option<Step> {
    random.chance(1, 12).then(|| Step::Merge {
        log: random.below(logs),
        place: random.below(4),
        count: 1 + random.below(4),
    })
}

/// The next step of a random history.
#[must_use]
pub fn choose(random: &mut Random, logs: usize) -> Step {
    let log = random.below(logs);
    let again_after = random.chance(1, 3).then(|| random.below(80));
    match random.below(100) {
        0..34 => {
            let batches = 1 + random.below(4);
            let records = 1 + random.below(4);
            let bytes = random.pick(&[60, 300, 300, 1_000, 3_000, 5_500]);
            let level = random.pick(&[Level::Durable, Level::Durable, Level::Durable, Level::Written, Level::Accepted]);
            Step::AppendAt { log, batches, records, bytes: bytes + random.below(bytes / 8), level }
        }
        34..36 => {
            let off = random.pick(&[0, 0, 0, -1, 1, 40]);
            Step::Follow { log, records: 1 + random.below(4), bytes: random.pick(&[60, 300, 3_000]), off }
        }
        36..44 => log_operation(random, log),
        44..68 => Step::Turn(1 + random.below(12)),
        68..70 => Step::UntilDurable { log, now: random.chance(1, 2) },
        70 => Step::ReadPastDurable { log },
        71..76 => {
            Step::Read { log, per_mille: random.below(1001) as u64, bytes: random.pick(&[1, 100, 8_000, 64 << 10]) }
        }
        76..84 => Step::Respond,
        84..88 => Step::Idle,
        88..90 => match random.pick(&[-3_600_000, -60_000, -500, 500, 60_000, 3_600_000]) {
            // A forward jump of an hour would make the clock untrusted, which stops rolling by age.
            ahead_ms @ 3_600_000 => Step::LetPass(ahead_ms as u64),
            delta_ms => Step::Jump(delta_ms),
        },
        90..92 => Step::Reopen,
        92..95 => Step::Kill { again_after },
        95..98 => Step::PowerFailure { loss: loss(random), again_after },
        _ => Step::OpenLog(random.below(3)),
    }
}

/// A random operation other than an append or a read. Those that remove a lot of data are rarer.
#[must_use]
pub fn log_operation(random: &mut Random, log: usize) -> Step {
    let at = match random.below(6) {
        0 => At::Back(random.below(8) as u64),
        1 => At::Start,
        2 => At::Past(1 + random.below(3) as u64),
        _ => At::PerMille(random.below(1001) as u64),
    };
    let late = At::PerMille(700 + random.below(301) as u64);
    let op = match random.below(24) {
        0..3 => LogOp::Truncate(late),
        3 => LogOp::Truncate(at),
        4..7 => LogOp::Trim(At::PerMille(random.below(400) as u64)),
        7 => LogOp::Trim(at),
        8..11 => LogOp::Seal,
        11 => LogOp::SealAt(late),
        12 => LogOp::Fence((random.chance(1, 2)).then_some(At::Past(random.below(9) as u64))),
        13..16 => LogOp::Unfence,
        16..18 => LogOp::Stats,
        18..20 => LogOp::Verify,
        20..22 => return Step::DeleteSegment { log, place: random.pick(&[0, 0, 1, 7]) },
        22 => return Step::RebuildIndex { log, place: random.below(4) },
        _ => LogOp::Delete,
    };
    Step::Operation { log, op }
}

/// A random kind of data loss for a power failure.
#[must_use]
pub fn loss(random: &mut Random) -> Loss {
    match random.below(10) {
        0 => Loss::DropAll,
        1 => Loss::KeepAll,
        2 => Loss::Prefix,
        3 => Loss::First(random.below(40)),
        4 => Loss::Only(random.below(40)),
        5 => Loss::AllBut(random.below(40)),
        6 => Loss::Subset(random.bits()),
        _ => Loss::Random,
    }
}
