//! Derives the rate of background work, and the limit on appends, from the growth of that work's backlog. No clock and
//! no I/O.
//!
//! The size of a backlog says little: a deleted topic is large and harmless. What counts is the part that built up
//! while appends outran the work.

const MIB: u64 = 1 << 20;
/// Segments arrive whole, so this much growth changes nothing.
const GROWTH_TOLERATED: u64 = 64 * MIB;
/// Appends slow down from this lag of expiry and removal, and are slowest at twice as much.
const RECLAIM_LAG: u64 = 256 * MIB;
/// Fast appends raise that threshold to half a second's worth, but at most to this fraction (1/n) of the free space.
const RECLAIM_FREE_FRACTION: u64 = 32;
/// Scales the curve of the append limit: halfway along it, the limit is half of this.
const LIMIT_SCALE: f64 = (1_024 * MIB) as f64;
const LIMIT_MIN: u64 = 8 * MIB;
/// An uplink can be far slower than any disk.
const UPLOAD_LIMIT_MIN: u64 = MIB / 4;
/// Work that makes no progress for this long is stuck, and slower appends would not help it.
const STUCK_NS: u64 = 10_000_000_000;
/// Uploads progress by whole parts, of which several share the slowest uplink. An error ends their backlog sooner.
const UPLOAD_STUCK_NS: u64 = 200_000_000_000;

/// Work that appends create, and that frees disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Segments that are due and that retention has yet to expire.
    Expiry,
    /// Released files.
    Removal,
    Compaction,
    /// Segments that have a local limit and are not uploaded.
    Upload,
}

/// The outstanding bytes of one kind of work.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    bytes: u64,
    /// By how much appends have outrun the work since it was last empty.
    lead: u64,
    /// The part of `bytes` that arrived faster than it was done, as far as `lead` explains it.
    growth: u64,
    /// By how much appends have outrun the work even after that growth sped it up. It rises only with appends, so the
    /// limit on them never drops suddenly.
    lag: u64,
    /// When it last stopped being empty.
    started_ns: u64,
    progress_ns: Option<u64>,
}

impl Backlog {
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn add(&mut self, bytes: u64, now_ns: u64) {
        if self.bytes == 0 {
            self.started_ns = now_ns;
        }
        self.bytes = self.bytes.saturating_add(bytes);
        self.growth = self.growth.saturating_add(bytes).min(self.lead);
    }

    pub(super) fn note_appends(&mut self, bytes: u64) {
        if self.bytes > 0 {
            self.lead += bytes;
            self.lag = self.growth.min(self.lag + bytes);
        }
    }

    pub fn complete(&mut self, bytes: u64, now_ns: u64) {
        // An eighth counts towards older work, which would otherwise never shrink.
        let recent = bytes - bytes / 8;
        self.lead = self.lead.saturating_sub(recent);
        self.growth = self.growth.saturating_sub(recent);
        self.lag = self.lag.saturating_sub(bytes);
        self.cancel(bytes);
        if bytes > 0 {
            self.note_progress(now_ns);
        }
    }

    /// Drops work that has failed or is no longer needed.
    pub fn cancel(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.growth = self.growth.min(self.bytes);
        self.lag = self.lag.min(self.growth);
        if self.bytes == 0 {
            self.lead = 0;
        }
    }

    /// Takes a new measurement of the outstanding bytes.
    pub fn set(&mut self, bytes: u64, now_ns: u64) {
        match bytes.checked_sub(self.bytes) {
            Some(more) => self.add(more, now_ns),
            None => self.cancel(self.bytes - bytes),
        }
    }

    pub fn note_progress(&mut self, now_ns: u64) {
        self.progress_ns = Some(now_ns);
    }

    #[must_use]
    pub fn has_progressed_within(&self, within_ns: u64, now_ns: u64) -> bool {
        self.progress_ns.is_some_and(|at_ns| now_ns < at_ns + within_ns)
    }

    /// Whether there is work, and it is being done.
    #[must_use]
    pub fn is_active(&self, now_ns: u64) -> bool {
        self.is_active_within(STUCK_NS, now_ns)
    }

    fn is_active_within(&self, stuck_ns: u64, now_ns: u64) -> bool {
        self.bytes > 0 && (now_ns < self.started_ns + stuck_ns || self.has_progressed_within(stuck_ns, now_ns))
    }

    /// For how long it has not been empty.
    #[must_use]
    pub fn busy_ns(&self, now_ns: u64) -> u64 {
        if self.bytes == 0 { 0 } else { now_ns.saturating_sub(self.started_ns) }
    }

    /// The bytes by which the work has to catch up.
    #[must_use]
    pub fn deficit(&self) -> u64 {
        self.growth.saturating_sub(GROWTH_TOLERATED)
    }
}

/// The backlogs of a store.
#[derive(Debug, Default)]
pub(crate) struct Backlogs([Backlog; 4]);

impl Backlogs {
    pub(crate) fn of(&mut self, work: Work) -> &mut Backlog {
        &mut self.0[work as usize]
    }

    pub(crate) fn note_appends(&mut self, bytes: u64) {
        self.0.iter_mut().for_each(|backlog| backlog.note_appends(bytes));
    }

    /// The limit on appends in bytes per second, if there is one.
    #[must_use]
    pub(crate) fn append_limit(&self, free_bytes: u64, append_rate: u64, now_ns: u64) -> Option<u64> {
        let [expiry, removal, compaction, upload] = std::array::from_fn(|work| {
            let stuck_ns = if work == Work::Upload as usize { UPLOAD_STUCK_NS } else { STUCK_NS };
            if self.0[work].is_active_within(stuck_ns, now_ns) { self.0[work].lag } else { 0 }
        });
        // These complete in long passes, so a lag matters only in proportion to the disk.
        let slow = compaction + upload;
        let slow_min = if upload > compaction { UPLOAD_LIMIT_MIN } else { LIMIT_MIN };
        let reclaim_lag = RECLAIM_LAG.max((append_rate / 2).min(free_bytes / RECLAIM_FREE_FRACTION));
        let limits = [
            limit(expiry + removal, reclaim_lag, LIMIT_MIN),
            limit(slow, free_bytes.saturating_add(slow) / 8, slow_min),
        ];
        limits.into_iter().flatten().min()
    }
}

/// Falls continuously from no limit at `bound` to `least` at twice that.
fn limit(lag: u64, bound: u64, least: u64) -> Option<u64> {
    let excess = lag.checked_sub(bound).filter(|excess| *excess > 0)?;
    let used = (excess as f64 / bound as f64).min(1.0);
    Some(((LIMIT_SCALE * (1.0 - used).powi(2) / used) as u64).max(least))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::lane::Lane;

    const GIB: u64 = 1 << 30;
    const MS: u64 = 1_000_000;

    /// A minute of appends beside work that gets only its guaranteed rate. Rates are per second.
    struct Model {
        work: Work,
        offered: u64,
        capacity: u64,
        /// The segment size. Each appended segment adds this many bytes of work.
        segment: u64,
        /// Bytes of work that arrive all at once, after the first second.
        one_off: u64,
    }

    #[derive(Debug, Default)]
    struct Outcome {
        appended: u64,
        done: u64,
        peak: u64,
        left: u64,
        lowest_limit: Option<u64>,
    }

    const NVME: Model =
        Model { work: Work::Removal, offered: 2 * GIB, capacity: 20 * GIB, segment: 64 * MIB, one_off: 0 };

    fn run(model: &Model) -> Outcome {
        let mut backlogs = Backlogs::default();
        let mut lane = Lane::new(0..=0, Some(32 * MIB), None);
        let mut outcome = Outcome::default();
        for now_ns in (0..60_000).map(|ms| ms * MS) {
            let limit = backlogs.append_limit(80 * GIB - outcome.left, 0, now_ns);
            let appended = model.offered.min(limit.unwrap_or(u64::MAX)) / 1_000;
            let sealed = (outcome.appended + appended) / model.segment - outcome.appended / model.segment;
            backlogs.note_appends(appended);
            let backlog = backlogs.of(model.work);
            backlog.add(sealed * model.segment + if now_ns == 1_000 * MS { model.one_off } else { 0 }, now_ns);
            lane.set_demand(backlog.deficit(), 0);
            let done = (lane.guaranteed_rate().min(model.capacity) / 1_000).min(backlog.bytes());
            backlog.complete(done, now_ns);
            outcome.appended += appended;
            outcome.done += done;
            outcome.left = backlog.bytes();
            outcome.peak = outcome.peak.max(outcome.left);
            outcome.lowest_limit = outcome.lowest_limit.into_iter().chain(limit).min();
        }
        outcome
    }

    #[test]
    fn a_pause_of_removal_throttles_fast_appends_only_where_space_is_short() {
        let mut backlogs = Backlogs::default();
        for _ in 0..16 {
            backlogs.note_appends(64 * MIB);
            backlogs.of(Work::Removal).add(64 * MIB, 0);
        }
        let is_limited = |free, rate| backlogs.append_limit(free, rate, 0).is_some();
        assert!(!is_limited(1_000 * GIB, 3 * GIB));
        assert!(is_limited(1_000 * GIB, 300 * MIB) && is_limited(8 * GIB, 3 * GIB));
    }

    #[test]
    fn removal_follows_appends_at_nvme_rates_without_delaying_them() {
        for offered in [100 * MIB, 2 * GIB, 6 * GIB] {
            for segment in [MIB / 2, 64 * MIB] {
                let outcome = run(&Model { offered, segment, ..NVME });
                assert!(outcome.lowest_limit.is_none() && outcome.peak < 400 * MIB, "{offered}: {outcome:?}");
            }
        }
    }

    #[test]
    fn appends_settle_at_the_rate_of_work_that_cannot_keep_up() {
        for (work, bound) in [(Work::Removal, GIB), (Work::Expiry, GIB), (Work::Upload, 20 * GIB)] {
            let outcome = run(&Model { work, capacity: 200 * MIB, segment: MIB, ..NVME });
            assert!(outcome.peak < bound && outcome.done > 59 * 200 * MIB, "{work:?}: {outcome:?}");
            assert!(outcome.lowest_limit > Some(180 * MIB), "{work:?}: {outcome:?}");
        }
    }

    #[test]
    fn a_slow_uplink_never_fills_the_disk() {
        // Five parts share it, and so complete together.
        const PARTS: u64 = 40 * MIB;
        for uplink in [300_000, 1_000_000, 12_000_000] {
            let mut backlogs = Backlogs::default();
            let mut sent = 0;
            for now_ns in (0..100_000).map(|tick| tick * 10 * MS) {
                let free = GIB - backlogs.of(Work::Upload).bytes();
                assert!(free > GIB / 2, "{uplink} bytes/s, after {now_ns} ns");
                let appended = backlogs.append_limit(free, 0, now_ns).unwrap_or(u64::MAX).min(200 * MIB) / 100;
                backlogs.note_appends(appended);
                backlogs.of(Work::Upload).add(appended, now_ns);
                sent += uplink / 100;
                backlogs.of(Work::Upload).complete(sent - sent % PARTS, now_ns);
                sent %= PARTS;
            }
        }
    }

    #[test]
    fn a_one_off_backlog_stays_at_the_minimum_rate_and_delays_nothing() {
        let outcome = run(&Model { segment: u64::MAX, one_off: 50 * GIB, ..NVME });
        assert!(outcome.lowest_limit.is_none() && outcome.done <= 60 * 32 * MIB, "{outcome:?}");
    }

    #[test]
    fn a_one_off_backlog_drains_beside_steady_work() {
        let outcome = run(&Model { one_off: 10 * GIB, ..NVME });
        assert!(outcome.lowest_limit.is_none() && outcome.left < 400 * MIB, "{outcome:?}");
    }

    #[test]
    fn work_that_fails_at_once_is_no_progress() {
        let mut backlog = Backlog::default();
        backlog.set(MIB, 0);
        backlog.complete(0, 0);
        backlog.cancel(MIB);
        assert!(!backlog.is_active(0) && !backlog.has_progressed_within(MS, 0));
    }

    #[test]
    fn stuck_work_stops_limiting_appends() {
        let outcome = run(&Model { offered: GIB, capacity: 0, ..NVME });
        assert!(outcome.appended > 49 * GIB, "{outcome:?}");
    }
}
