//! Compares append latency with the budget, and derives the surplus: how much I/O background work may do beyond the
//! rate that it needs. No clock and no I/O.

use super::observer::{Latency, Limits, Tally};
use super::{CLASSES, Class};
use std::collections::VecDeque;

const WINDOW_NS: u64 = 20_000_000;
/// The budget is judged as kept or exceeded second by second.
const PERIOD_NS: u64 = 1_000_000_000;
/// The usual latency is the median of this many windows' means.
const USUAL_WINDOWS: usize = 7;
/// Up to this, the budget counts in proportion to the usual latency. On a fast drive, allowing the absolute time would
/// multiply the p99.
const PROPORTIONAL_BUDGET_NS: u64 = 1_000_000;
/// Smaller delays than this are lost in the noise of thread scheduling.
const USUAL_NS_MIN: u64 = 220_000;
/// The typical latency and the duration of pieces are averages, and have less noise.
const TYPICAL_NS_MIN: u64 = 180_000;
/// The share of appends that background work may make late, and the share from which it exceeds the budget.
const LATE_SHARE: f64 = 0.005;
const LATE_SHARE_MAX: f64 = 0.02;
const NOISE_MARGIN_MAX: f64 = 0.03;
/// Where few appends are usually late, a larger share of one window is a stall.
const STALL_SHARE: f64 = 0.04;
/// A window with fewer appends moves the surplus less.
const FULL_WINDOW_APPENDS: f64 = 8.0;
/// Only an append ends a window, so sparse appends stretch it. It counts as at most this many.
const ELAPSED_WINDOWS_MAX: u64 = 10;
/// The logarithm of the surplus rises by this in a window without added delay, which is sevenfold in a second.
const RISE: f64 = 0.04;
/// It falls by at most this.
const FALL: f64 = 0.5;
const SURPLUS_MIN: f64 = 1.0 / 128.0;
/// Removal and metadata work start with this, since the file system does much of it after a short job is over.
const SURPLUS_FIRST: f64 = 1.0 / 64.0;
/// At first, the surplus rises quickly towards this.
const SURPLUS_EXPECTED: f64 = 0.5;
/// After this long without work or without appends, the measurements are out of date.
const STALE_NS: u64 = 1_000_000_000;
/// A class that has work is active at least this often.
const ACTIVE_NS: u64 = 200_000_000;
/// Enough pieces in flight for an NVMe drive, and few enough to leave most of its queue to commits.
const SURPLUS_MAX: f64 = 8.0;
/// All paced work pauses this often, so that appends show their usual latency.
const PAUSE_INTERVAL_NS: u64 = 400_000_000;
const PAUSE_NS_MAX: u64 = 24_000_000;

/// Appends, and the time for which each class had pieces running meanwhile.
#[derive(Debug, Default)]
struct Window {
    start_ns: u64,
    latency: Latency,
    work_ns: [u64; CLASSES],
    has_waited: bool,
}

#[derive(Debug, Default)]
struct Period {
    start_ns: u64,
    appends: u64,
    /// Late appends, divided among the classes by their time in each window.
    late: [f64; CLASSES],
}

#[derive(Debug)]
pub(crate) struct Budget {
    budget_ns: u64,
    /// The mean latency in each recent window, of the appends that met no background work.
    quiet_means_ns: VecDeque<u64>,
    usual_ns: u64,
    usual_late_share: f64,
    /// The mean latency of all appends in the last window.
    recent_ns: u64,
    /// The surplus that the typical latency allows, and the surplus that the tail latency allows.
    surplus_limits: [f64; 2],
    /// The mean over the last few seconds of work.
    mean_surplus: f64,
    /// When each class last requested or finished a paced piece.
    active_ns: [u64; CLASSES],
    window: Window,
    period: Period,
    exceeded_seconds: [u64; CLASSES],
    exceeded_by: Option<Class>,
}

impl Budget {
    pub(crate) fn new(budget_ns: u64) -> Budget {
        Budget {
            budget_ns,
            quiet_means_ns: VecDeque::new(),
            usual_ns: 0,
            usual_late_share: 0.0,
            recent_ns: 0,
            surplus_limits: [SURPLUS_FIRST; 2],
            mean_surplus: SURPLUS_EXPECTED,
            active_ns: [0; CLASSES],
            window: Window::default(),
            period: Period::default(),
            exceeded_seconds: [0; CLASSES],
            exceeded_by: None,
        }
    }

    /// How many pieces each class may have running on average, whether it needs them or not.
    pub(crate) fn surplus(&self) -> f64 {
        self.surplus_limits[0].min(self.surplus_limits[1])
    }

    pub(crate) fn usual_ns(&self) -> u64 {
        self.usual_ns
    }

    /// The delay that the first part of the budget allows. By default, it is the usual latency.
    fn proportional_ns(&self, usual_ns_min: u64) -> u64 {
        self.usual_ns.max(usual_ns_min).saturating_mul(self.budget_ns.min(PROPORTIONAL_BUDGET_NS))
            / PROPORTIONAL_BUDGET_NS
    }

    /// The part of the budget above `PROPORTIONAL_BUDGET_NS`.
    fn extra_ns(&self) -> u64 {
        self.budget_ns.saturating_sub(PROPORTIONAL_BUDGET_NS)
    }

    /// By how much an append may be slower than usual before it is late. A quarter of the extra is left for waking the
    /// caller, which a shard cannot measure.
    fn allowance_ns(&self) -> u64 {
        self.proportional_ns(USUAL_NS_MIN) + self.extra_ns() * 3 / 4
    }

    /// By how much the typical append may be slower than usual.
    fn typical_allowance_ns(&self) -> u64 {
        (self.proportional_ns(TYPICAL_NS_MIN) / 3 + self.extra_ns() / 16).max(1)
    }

    /// The share of late appends for which background work is not blamed. It includes a margin, since the sample is
    /// small.
    fn blameless_share(&self) -> f64 {
        self.usual_late_share + (self.usual_late_share / 2.0).min(NOISE_MARGIN_MAX)
    }

    /// How long a piece should take. An append can meet several.
    pub(crate) fn piece_ns(&self) -> u64 {
        (self.proportional_ns(TYPICAL_NS_MIN) * 3 / 4).max(self.usual_ns) + self.extra_ns() / 4
    }

    /// How long a piece may still delay appends after it has ended.
    pub(crate) fn aftereffect_ns(&self) -> u64 {
        (4 * self.usual_ns).clamp(2_000_000, 8_000_000)
    }

    /// The first time from `at_ns` on that is in no pause.
    pub(crate) fn after_pause(&self, at_ns: u64) -> u64 {
        // On a drive that has just become slower, the last piece could outlast a pause that suits the usual latency.
        let pause_ns = (3 * self.aftereffect_ns()).max((2 * self.recent_ns).min(PAUSE_NS_MAX));
        at_ns.max(at_ns - at_ns % PAUSE_INTERVAL_NS + pause_ns)
    }

    /// For how long each class has been the main cause of an exceeded budget.
    pub(crate) fn exceeded_seconds(&self) -> [u64; CLASSES] {
        self.exceeded_seconds
    }

    /// The class that exceeded the budget in the last period.
    pub(crate) fn exceeded_by(&self, now_ns: u64) -> Option<Class> {
        self.exceeded_by.filter(|_| now_ns < self.period.start_ns + 2 * PERIOD_NS)
    }

    /// A new job does not inherit the surplus that earlier work has earned, unless that work is still using it.
    /// Scrubbing does not count, since it runs for hours at a rate too low to show that the surplus is safe.
    pub(crate) fn note_activity(&mut self, class: Class, now_ns: u64) {
        let is_new = now_ns > self.active_ns[class as usize] + STALE_NS;
        let is_in_use = |other| other != Class::Scrub && now_ns <= self.active_ns[other as usize] + ACTIVE_NS;
        if is_new && !Class::ALL.into_iter().any(is_in_use) {
            let first = match class {
                Class::Removal | Class::Orphans | Class::Metadata => SURPLUS_FIRST,
                _ => (self.mean_surplus.min(SURPLUS_EXPECTED) / 2.0).max(SURPLUS_MIN),
            };
            self.surplus_limits = [first; 2];
        }
        self.active_ns[class as usize] = now_ns;
    }

    pub(crate) fn note_work(&mut self, class: Class, took_ns: u64) {
        self.window.work_ns[class as usize] += took_ns;
    }

    /// Records that a piece had to wait, and so could have used more surplus.
    pub(crate) fn note_wait(&mut self) {
        self.window.has_waited = true;
    }

    pub(crate) fn observe(&mut self, latency: Latency, now_ns: u64) -> Limits {
        let seen = &mut self.window.latency;
        *seen = Latency { disturbed: seen.disturbed + latency.disturbed, quiet: seen.quiet + latency.quiet };
        if now_ns >= self.window.start_ns + WINDOW_NS {
            let window = std::mem::replace(&mut self.window, Window { start_ns: now_ns, ..Window::default() });
            let all = window.latency.disturbed + window.latency.quiet;
            let has_work = window.latency.disturbed.appends > 0 || window.work_ns != [0; CLASSES];
            let follows_break = now_ns > window.start_ns + STALE_NS;
            if follows_break {
                self.quiet_means_ns.clear();
            }
            let elapsed_windows = ((now_ns - window.start_ns) / WINDOW_NS).min(ELAPSED_WINDOWS_MAX);
            if has_work && all.appends > 0 && self.usual_ns > 0 {
                self.adjust_surplus(all, window.has_waited, elapsed_windows);
            }
            self.attribute(all, window.work_ns, now_ns);
            // Sparse appends may never meet a pause, so the first estimate takes any that met only paced work.
            let takes_any =
                elapsed_windows > 1 && window.has_waited && !follows_break && self.quiet_means_ns.len() < USUAL_WINDOWS;
            self.learn(if takes_any { all } else { window.latency.quiet });
            self.recent_ns = all.total_ns.checked_div(all.appends).unwrap_or(0);
        }
        if self.usual_ns == 0 {
            return Limits::default();
        }
        Limits {
            late_ns: self.usual_ns + self.allowance_ns(),
            cap_ns: self.usual_ns + 4 * self.typical_allowance_ns(),
            prompt_ns: self.usual_ns * 3 / 2,
        }
    }

    /// Integrates the unused part of each allowance, so that on average it is just used.
    fn adjust_surplus(&mut self, all: Tally, may_rise: bool, elapsed_windows: u64) {
        let appends = all.appends as f64;
        let used = [
            // Late appends count towards the tail alone.
            (all.capped_ns.checked_div(all.appends - all.late).unwrap_or(u64::MAX) as f64 - self.usual_ns as f64)
                / self.typical_allowance_ns() as f64,
            all.late as f64 / appends / (self.blameless_share() + LATE_SHARE),
        ];
        let weight = (appends / FULL_WINDOW_APPENDS).min(1.0);
        let before = self.surplus();
        let expected = self.mean_surplus * 0.75;
        for (limit, used) in self.surplus_limits.iter_mut().zip(used) {
            let step = (RISE * (1.0 - used) * weight).clamp(-FALL, if may_rise { 2.0 * RISE } else { 0.0 });
            // A pause of the host also makes appends late. The surplus lost to it recovers faster.
            let step =
                if step > 0.0 && *limit < expected { (4.0 * elapsed_windows as f64 * step).min(FALL) } else { step };
            *limit = (*limit * step.exp()).clamp(SURPLUS_MIN, SURPLUS_MAX);
        }
        // The limit that does not bind stays near enough to take over quickly.
        let limit_max = 2.0 * self.surplus();
        self.surplus_limits = self.surplus_limits.map(|limit| limit.min(limit_max));
        // Among sparse appends, each late one matters, so there is no fast recovery.
        if elapsed_windows > 1 && all.late > 0 {
            self.mean_surplus *= (self.surplus() / before).min(1.0);
        }
        self.mean_surplus += (self.surplus() - self.mean_surplus) * weight / 128.0;
    }

    fn attribute(&mut self, all: Tally, work_ns: [u64; CLASSES], now_ns: u64) {
        let total_ns = work_ns.iter().sum::<u64>().max(1) as f64;
        self.period.appends += all.appends;
        for (late, work_ns) in self.period.late.iter_mut().zip(work_ns) {
            *late += all.late as f64 * work_ns as f64 / total_ns;
        }
        if now_ns < self.period.start_ns + PERIOD_NS {
            return;
        }
        let Period { start_ns, appends, late } = std::mem::take(&mut self.period);
        self.period.start_ns = now_ns;
        // A single late append says little, however few there were.
        let tolerated = (appends as f64 * (self.blameless_share() + LATE_SHARE_MAX)).max(1.5);
        let worst = Class::ALL.into_iter().max_by(|one, other| late[*one as usize].total_cmp(&late[*other as usize]));
        // If appends stopped in the middle of the period, its result is out of date.
        let is_current = now_ns < start_ns + 2 * PERIOD_NS;
        self.exceeded_by = worst.filter(|_| is_current && late.iter().sum::<f64>() > tolerated);
        if let Some(class) = self.exceeded_by {
            self.exceeded_seconds[class as usize] += 1;
        }
    }

    fn learn(&mut self, quiet: Tally) {
        let Some(mean_ns) = quiet.total_ns.checked_div(quiet.appends) else { return };
        if self.quiet_means_ns.len() == USUAL_WINDOWS {
            self.quiet_means_ns.pop_front();
        }
        self.quiet_means_ns.push_back(mean_ns);
        let mut means_ns = [u64::MAX; USUAL_WINDOWS];
        means_ns.iter_mut().zip(&self.quiet_means_ns).for_each(|(slot, mean_ns)| *slot = *mean_ns);
        means_ns.sort_unstable();
        self.usual_ns = means_ns[self.quiet_means_ns.len() / 2].max(1);
        // One stall, or a rise of the usual latency itself, must not excuse late appends for the seconds that follow.
        let late_share_max = (STALL_SHARE + 4.0 * self.usual_late_share).min(0.5);
        let late_share = (quiet.late as f64 / quiet.appends as f64).min(late_share_max);
        self.usual_late_share += (late_share - self.usual_late_share) / 32.0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes 100 quiet appends in each of these windows.
    fn observe(budget: &mut Budget, windows: std::ops::Range<u64>, latency_ns: u64, has_work: bool) {
        let quiet = Tally { appends: 100, total_ns: 100 * latency_ns, capped_ns: 100 * latency_ns, late: 0 };
        for window in windows {
            if has_work {
                budget.note_activity(Class::Removal, window * WINDOW_NS);
                budget.note_work(Class::Removal, 1);
                budget.note_wait();
            }
            budget.observe(Latency { quiet, ..Latency::default() }, window * WINDOW_NS);
        }
    }

    #[test]
    fn a_new_job_does_not_inherit_the_surplus_of_an_old_one() {
        let surplus = |class, window| {
            let mut budget = Budget::new(1_000_000);
            observe(&mut budget, 1..200, 100_000, true);
            observe(&mut budget, 200..window, 100_000, false);
            budget.note_activity(class, window * WINDOW_NS);
            budget.surplus()
        };
        assert!(surplus(Class::Removal, 220) > 1.0 && surplus(Class::Removal, 260) < 0.02);
        assert!(surplus(Class::Orphans, 202) > 1.0 && surplus(Class::Orphans, 220) < 0.02);
    }

    #[test]
    fn transfers_start_from_what_was_learnt_and_removal_slowly_even_beside_a_scrub() {
        let surplus = |class, mean_surplus| {
            let mut budget = Budget { mean_surplus, ..Budget::new(1_000_000) };
            budget.note_activity(Class::Scrub, 2 * STALE_NS);
            budget.surplus_limits = [SURPLUS_MAX; 2];
            budget.note_activity(class, 2 * STALE_NS);
            budget.surplus()
        };
        assert_eq!([4.0, 0.04].map(|mean| surplus(Class::ColdRead, mean)), [0.25, 0.02]);
        assert_eq!(surplus(Class::Removal, 4.0), 1.0 / 64.0);
    }

    /// Simulates `count` appends, five a second, all beside background work. They are late while the surplus exceeds
    /// `harmless`. Returns the final surplus and the number of late appends.
    fn trickle(count: u64, harmless: f64) -> (f64, u64) {
        let mut budget = Budget::new(1_000_000);
        let mut late_count = 0;
        for number in 1..=count {
            let late = u64::from(budget.surplus() > harmless);
            let disturbed = Tally { appends: 1, late, total_ns: 100_000, capped_ns: 100_000 * (1 - late) };
            budget.note_wait();
            budget.observe(Latency { disturbed, ..Latency::default() }, number * 200_000_000);
            late_count += late;
        }
        (budget.surplus(), late_count)
    }

    #[test]
    fn a_trickle_of_appends_slows_work_only_if_they_suffer() {
        assert!(trickle(20, 8.0).0 > 0.3);
        assert!((1..20).contains(&trickle(1_000, 0.05).1));
    }

    #[test]
    fn one_stall_excuses_no_late_appends_but_a_lasting_tail_does() {
        let mut budget = Budget::new(1_000_000);
        let tally = |late| Tally { appends: 100, total_ns: 10_000_000, capped_ns: 0, late };
        budget.learn(tally(90));
        assert!(budget.blameless_share() < LATE_SHARE / 2.0);
        (0..64).for_each(|_| budget.learn(tally(10)));
        assert!(budget.blameless_share() > 0.1);
    }

    #[test]
    fn the_usual_latency_is_measured_anew_after_a_break() {
        let mut budget = Budget::new(1_000_000);
        observe(&mut budget, 1..10, 5_000_000, false);
        observe(&mut budget, 100..101, 100_000, false);
        assert_eq!(budget.usual_ns(), 100_000);
    }
}
