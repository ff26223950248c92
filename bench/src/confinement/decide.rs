//! Decides from two trials whether a run is confined to one core. It does no I/O.

use serde::Serialize;

/// From this share of steal time on, pauses reach the p99.
const STEAL_PERCENT_MIN: f64 = 1.0;
/// Pauses have stopped if less than this share of steal time is left. A virtual core's short waits for the host count
/// as steal too, so it need not fall to zero.
const LEFT_PERCENT_MAX: f64 = 2.0;
/// Steal time must also fall by this factor, which the noise of a short trial does not reach.
const REDUCTION_MIN: f64 = 3.0;
/// One core must complete this share of the rate that all cores did.
const RATE_SHARE_MIN: f64 = 0.9;

/// The figures of a short load. They cover all its appends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Trial {
    /// The steal column of `/proc/stat`, as a share of the time of the cores in use.
    pub steal_percent: f64,
    pub other_cpu_percent: f64,
    pub records_per_second: f64,
    pub p99_all_ms: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Decision {
    Confined,
    /// `--no-confine` or `--smoke`.
    Off,
    OneCore,
    /// The user has chosen the cores.
    AffinitySet,
    NoSteal,
    StealRemains,
    /// One core did not keep up with the trial's load.
    TooSlow,
    /// A trial could not run.
    Failed,
}

/// The decision, if it needs no trial. `permitted` are the cores of the cpuset, and `allowed` those of the affinity.
pub(crate) fn without_trial(allowed: &[usize], permitted: &[usize], has_ever_stolen: bool) -> Option<Decision> {
    if allowed != permitted {
        Some(Decision::AffinitySet)
    } else if allowed.len() < 2 {
        Some(Decision::OneCore)
    } else if !has_ever_stolen {
        Some(Decision::NoSteal)
    } else {
        None
    }
}

/// Whether one core is worth a trial.
pub(crate) fn shows_steal(all_cores: &Trial) -> bool {
    all_cores.steal_percent >= STEAL_PERCENT_MIN
}

/// Compares two trials of the same load. The latency and the load of other processes do not count.
pub(crate) fn after_trials(all_cores: &Trial, one_core: &Trial) -> Decision {
    let left = one_core.steal_percent;
    if !shows_steal(all_cores) {
        Decision::NoSteal
    } else if left >= LEFT_PERCENT_MAX || left * REDUCTION_MIN > all_cores.steal_percent {
        Decision::StealRemains
    } else if one_core.records_per_second < RATE_SHARE_MIN * all_cores.records_per_second {
        Decision::TooSlow
    } else {
        Decision::Confined
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trial(steal_percent: f64, records_per_second: f64) -> Trial {
        Trial { steal_percent, records_per_second, ..Trial::default() }
    }

    #[test]
    fn one_core_is_kept_only_if_the_pauses_stop_and_it_keeps_up() {
        for (before, after, rate, expected) in [
            (12.0, 0.0, 100.0, Decision::Confined),
            (12.0, 1.5, 90.0, Decision::Confined),
            (1.0, 0.0, 100.0, Decision::Confined),
            (0.9, 0.0, 100.0, Decision::NoSteal),
            (40.0, 2.0, 100.0, Decision::StealRemains),
            (1.25, 0.5, 100.0, Decision::StealRemains),
            (12.0, 0.0, 89.0, Decision::TooSlow),
        ] {
            assert_eq!(after_trials(&trial(before, 100.0), &trial(after, rate)), expected, "{before} {after} {rate}");
        }
    }

    #[test]
    fn the_load_of_other_processes_is_not_steal() {
        let crowded = Trial { other_cpu_percent: 95.0, p99_all_ms: 80.0, ..trial(0.0, 100.0) };
        assert!(!shows_steal(&crowded));
        assert_eq!(after_trials(&crowded, &trial(0.0, 100.0)), Decision::NoSteal);
    }

    #[test]
    fn an_affinity_is_respected_and_a_cpuset_is_no_affinity() {
        assert_eq!(without_trial(&[0, 1], &[0, 1, 2, 3], true), Some(Decision::AffinitySet));
        assert_eq!(without_trial(&[1], &[0, 1], true), Some(Decision::AffinitySet));
        assert_eq!(without_trial(&[3], &[3], true), Some(Decision::OneCore));
        assert_eq!(without_trial(&[2, 3], &[2, 3], false), Some(Decision::NoSteal));
        assert_eq!(without_trial(&[2, 3], &[2, 3], true), None);
    }
}
