//! The disk space and memory that each job needs: its measured peaks, plus about a fifth.

use super::{Plan, ROUND_BYTES_MIN, Scale, Scenario, append_latency};
use crate::resources::Needs;

/// The needs of the job whose first case is `case`.
pub(crate) fn of(scenario: Scenario, case: &str, plan: Plan) -> Needs {
    let is_smoke = plan.scale == Scale::Smoke;
    let mut needs = if is_smoke { Needs::mib(220, 170) } else { at_full_size(scenario, case, plan) };
    if scenario == Scenario::Partitions {
        // The baseline writes as much as the store.
        let round_mib = plan.payload_bytes_min.max(ROUND_BYTES_MIN) >> 20;
        needs.disk_mib += 2 * round_mib * u64::from(plan.rounds);
    }
    if (scenario, case, is_smoke) == (Scenario::ManyLogs, "1000 logs", false) {
        needs.open_files = 2_048; // The baseline keeps all its files open.
    }
    needs.io_uring = case == append_latency::COMPARE_BACKENDS;
    needs
}

fn at_full_size(scenario: Scenario, case: &str, plan: Plan) -> Needs {
    use Scenario::*;
    let by_scale = |normal, full| if plan.scale == Scale::Full { full } else { normal };
    let (disk_mib, memory_mib) = match scenario {
        BrokerDay => (2_600, 230),
        Bandwidth => (2_600, 300),
        LoadCurve => (2_600, 390),
        Removal => (1_500, 150),
        AppendLatency if case == append_latency::COMPARE_BACKENDS => (1_500, 200),
        AppendLatency | AppendThroughput | ManyLogs | ReadTail => (850, 200),
        Partitions if case.starts_with("10000 logs") => (3_600, 300),
        Partitions => (700, 200),
        CreateLogs | Idle => (220, 100),
        SteadyState => (700, 200),
        ReadCold if plan.core => (1_000, 150),
        ReadCold => (by_scale(1_950, 7_400), 150),
        Mixed => (by_scale(1_100, 2_100), by_scale(200, 430)),
        Recovery => (by_scale(1_800, 3_000), 110),
        Replay => (1_400, 390),
        ExpireMany => (1_300, 110),
        Orphans => (1_900, 110),
        Quick => (3_200, 400),
    };
    Needs::mib(disk_mib, memory_mib)
}
