//! Draws a configuration and its steps from a seed.

use std::time::Duration;
use strandline_testkit::Random;

pub(crate) const STEPS: usize = 200;
pub(crate) const FEATURES: [&str; 8] =
    ["1 drive", "3 drives", "tiering", "encryption", "tables", "queues", "atomic", "replicas"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Restart,
    Kill,
    PowerCut,
    FullDrive,
    Flood,
    AbsentDrive,
    FailingDrive,
    HungDrive,
    BucketOutage,
    Corruption,
    Restore,
    LostMessages,
    Election,
    IdleWeek,
}

pub(crate) const FAULTS: [Fault; 14] = {
    use Fault::*;
    [
        Restart,
        Kill,
        PowerCut,
        FullDrive,
        Flood,
        AbsentDrive,
        FailingDrive,
        HungDrive,
        BucketOutage,
        Corruption,
        Restore,
        LostMessages,
        Election,
        IdleWeek,
    ]
};

#[derive(Debug)]
pub(crate) struct Configuration {
    pub nodes: usize,
    pub drives: usize,
    pub shards: usize,
    pub is_tiered: bool,
    pub is_encrypted: bool,
    pub has_table: bool,
    pub has_queue: bool,
    /// Of each topic but the results and the table.
    pub partitions: u32,
    /// Whether an election may move only some partitions.
    pub splits_leaders: bool,
    pub fetch_bytes: usize,
    pub lanes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Append,
    AppendAtomically,
    Process,
    Consume,
    WriteRow,
    Read,
    Trim,
    Seal,
    RegisterGroup,
    RemoveGroup,
    ChangePolicy,
    RecreateTopic,
    BackUp,
    Evict,
    Readmit,
    Wait,
    Heal,
    Settle,
    Inject(Fault),
}

/// Its own seed draws its details, so that they stay when other steps are left out.
#[derive(Clone, Copy)]
pub(crate) struct Step {
    pub action: Action,
    pub seed: u64,
    pub pause: Duration,
}

pub(crate) fn draw(seed: u64) -> (Configuration, Vec<Step>) {
    let random = &mut Random::salted(seed, 1);
    let nodes = random.pick(&[1, 3]);
    let drives = random.pick(&[1, 1, 3]);
    let configuration = Configuration {
        nodes,
        drives,
        shards: random.pick(&[1, 1, 1, 2]),
        is_tiered: random.one_in(3),
        is_encrypted: random.one_in(3),
        has_table: !random.one_in(4),
        has_queue: !random.one_in(6),
        partitions: random.pick(&[1, 2]),
        splits_leaders: random.one_in(4),
        fetch_bytes: random.pick(&[1, 4 << 10, 1 << 20]),
        lanes: random.pick(&[1, 2]),
    };
    let actions = weighted_actions(random, &configuration);
    let step = |_| {
        let pause_us = random.pick(&[1, 1_000, 5_000, 5_000, 20_000, 20_000, 100_000]);
        Step {
            action: random.pick(&actions),
            seed: random.bits(),
            pause: Duration::from_micros(random.below_u64(pause_us)),
        }
    };
    (configuration, (0..STEPS).map(step).collect())
}

/// Leaves out half of the faults and some of the rest. A history with everything would rarely leave a group idle.
fn weighted_actions(random: &mut Random, configuration: &Configuration) -> Vec<Action> {
    use Action::*;
    let replicated = usize::from(configuration.nodes > 1);
    let mut weights = vec![
        (AppendAtomically, 20),
        (Process, 30),
        (Consume, 20),
        (WriteRow, 25),
        (Trim, 3),
        (Seal, 6),
        (RegisterGroup, 4),
        (RemoveGroup, 1),
        (ChangePolicy, 6),
        (BackUp, 1),
        (Evict, 5 * replicated),
        (Inject(Fault::Election), 10 * replicated),
    ];
    weights.retain(|_| !random.one_in(5));
    for fault in FAULTS {
        let weight = match fault {
            Fault::LostMessages => 6 * replicated,
            Fault::Election => 0,
            Fault::Flood => 1,
            Fault::BucketOutage => 3 * usize::from(configuration.is_tiered),
            _ => 2,
        };
        weights.push((Inject(fault), weight * random.below(2)));
    }
    weights.push((RecreateTopic, random.pick(&[0, 0, 2])));
    weights.extend([(Append, 40), (Read, 20), (Wait, 3), (Heal, 10), (Settle, 2), (Readmit, 5 * replicated)]);
    weights.into_iter().flat_map(|(action, weight)| vec![action; weight]).collect()
}
