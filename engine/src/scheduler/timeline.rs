//! When each piece of background I/O starts, and how large it is. No clock and no I/O.

use super::Class;
use std::ops::{Range, RangeInclusive};

const PIECE_ALIGNMENT: u64 = 64 << 10;
/// After this many pieces comes a longer gap, in which commits show their undisturbed latency.
const PIECES_PER_SAMPLE: u64 = 32;
const WINDOW_NS: u64 = 50_000_000;
/// A stalled commit must not stop background work for as long again.
const GAP_NS_MAX: u64 = 20_000_000;
/// A class that is behind runs fast enough to make up its deficit this many times a second.
const CATCH_UPS_PER_SECOND: u64 = 64;
/// Its pieces grow to an eighth of the deficit, up to this.
const CATCH_UP_PIECE_MAX: u64 = 64 << 20;
/// Waiting for its turns alone would leave a reader this many times the append rate.
const READ_RATE_FACTOR: u64 = 8;
/// A piece of a read is at least what is appended in this fraction (1/n) of a second.
const READ_PIECES_PER_SECOND: u64 = 128;

/// Average commit latencies.
#[derive(Clone, Copy)]
pub struct Commits {
    pub recent_ns: u64,
    pub undisturbed_ns: u64,
    pub disturbed_ns: u64,
}

/// A moving average that one stall hardly moves.
pub fn average(average: u64, sample: u64) -> u64 {
    if average == 0 { sample } else { (7 * average + sample.min(3 * average)).div_ceil(8) }
}

pub fn duration_ns(bytes: u64, rate: u64) -> u64 {
    (u128::from(bytes) * 1_000_000_000 / u128::from(rate.max(1))) as u64
}

pub fn bytes_per_second(bytes: u64, elapsed_ns: u64) -> u64 {
    duration_ns(bytes, elapsed_ns) // The same quotient.
}

/// The limits and state of one class. Rates are in bytes per second.
#[derive(Debug, Default)]
pub struct Lane {
    /// The rate that it gets whatever commits suffer; `None` if it is not paced.
    pub rate_min: Option<u64>,
    rate_max: Option<u64>,
    /// Whether `rate_max` applies only without a deficit.
    has_soft_cap: bool,
    /// See [`Backlog::deficit`](super::backlog::Backlog::deficit).
    pub deficit: u64,
    /// The append rate, if each of its callers has to outrun that.
    pub chased_rate: u64,
    has_long_gaps: bool,
    piece_limits: (u64, u64),
    piece_bytes: u64,
    piece_ns: u64,
    /// Pieces since the last paced one. Each doubles the size, so a short lull causes no long piece.
    idle_pieces: u32,
    /// The next piece starts no later than this under `rate_min`, and no earlier than that under `rate_max`.
    due_ns: u64,
    capped_until_ns: u64,
    rate: u64,
    delayed_windows: u64,
    delayed_window: u64,
}

impl Lane {
    pub fn new(piece: RangeInclusive<u64>, rate_min: Option<u64>, rate_max: Option<u64>) -> Lane {
        Lane { rate_min, rate_max, piece_bytes: *piece.start(), piece_limits: piece.into_inner(), ..Lane::default() }
    }

    pub fn with_soft_cap(self, has_soft_cap: bool) -> Lane {
        Lane { has_soft_cap, ..self }
    }

    /// For work whose caller then needs a core: two commits pass between its pieces.
    pub fn with_long_gaps(self) -> Lane {
        Lane { has_long_gaps: true, ..self }
    }

    pub fn guaranteed_rate(&self) -> u64 {
        self.rate_min.unwrap_or(u64::MAX).saturating_add(self.deficit.saturating_mul(CATCH_UPS_PER_SECOND))
    }

    pub fn piece_bytes(&self, is_busy: bool) -> u64 {
        let aligned = |bytes| bytes - bytes % PIECE_ALIGNMENT;
        let paced = aligned(self.piece_bytes.max(self.chased_rate / READ_PIECES_PER_SECOND));
        let usual = match self.rate_min {
            Some(_) if is_busy => paced,
            Some(_) => paced << self.idle_pieces,
            None => u64::MAX,
        };
        usual.min(self.piece_limits.1).max(aligned(self.deficit / 8).min(CATCH_UP_PIECE_MAX))
    }

    /// How long a piece may wait for its turn, however many others do. A pause without time for a commit is no use.
    fn wait_max_ns(&self, bytes: u64, commits: Commits) -> u64 {
        if self.chased_rate == 0 {
            return u64::MAX;
        }
        let wait_ns = duration_ns(bytes, self.chased_rate * READ_RATE_FACTOR);
        if wait_ns < commits.recent_ns { 0 } else { wait_ns }
    }

    /// Returns when the cap lets this piece start.
    pub fn charge_cap(&mut self, bytes: u64, now_ns: u64) -> u64 {
        let Some(rate) = self.rate_max.filter(|_| !self.has_soft_cap || self.deficit == 0) else { return now_ns };
        let start_ns = self.capped_until_ns.max(now_ns);
        self.capped_until_ns = start_ns + duration_ns(bytes, rate);
        start_ns
    }

    pub fn progress(&self) -> (u64, u64) {
        (self.rate, self.delayed_windows)
    }
}

/// Slots are handed out in request order, so busy classes take turns.
#[derive(Debug, Default)]
pub struct Timeline {
    budget_ns: u64,
    lanes: [Lane; 5],
    free_ns: u64,
    pieces: u64,
}

impl Timeline {
    /// `lanes` are in the order of [`Class`].
    pub fn new(budget_ns: u64, lanes: [Lane; 5]) -> Timeline {
        Timeline { budget_ns, lanes, ..Timeline::default() }
    }

    pub fn lane(&mut self, class: Class) -> &mut Lane {
        &mut self.lanes[class as usize]
    }

    /// Long enough for the commit that met one piece to end before the next.
    fn gap_ns(&self, class: Class, commits: Commits) -> u64 {
        let is_sample = self.pieces.is_multiple_of(PIECES_PER_SAMPLE);
        let count = 1 + u64::from(self.lanes[class as usize].has_long_gaps);
        if is_sample { 3 * commits.recent_ns } else { count * commits.undisturbed_ns }.min(GAP_NS_MAX)
    }

    /// Reserves the time for a piece and the gap after it.
    pub fn reserve(&mut self, class: Class, bytes: u64, now_ns: u64, commits: Commits) -> Range<u64> {
        self.pieces += 1;
        let (gap_ns, lane) = (self.gap_ns(class, commits), &mut self.lanes[class as usize]);
        let at_minimum_ns = duration_ns(bytes, lane.guaranteed_rate());
        // A class that has just become active owes one piece, or it would always skip the queue.
        let is_new = lane.due_ns + at_minimum_ns < now_ns && lane.deficit == 0;
        let due_ns = if is_new { now_ns + at_minimum_ns } else { lane.due_ns };
        let start_ns = self.free_ns.min(due_ns).clamp(now_ns, now_ns.saturating_add(lane.wait_max_ns(bytes, commits)));
        lane.due_ns = start_ns + at_minimum_ns;
        if start_ns > now_ns && std::mem::replace(&mut lane.delayed_window, now_ns / WINDOW_NS) != now_ns / WINDOW_NS {
            lane.delayed_windows += 1;
        }
        let end_ns = start_ns + lane.piece_ns + gap_ns;
        self.free_ns = self.free_ns.max(end_ns);
        start_ns..end_ns
    }

    /// Records a piece that ran during `time`. `slot_end_ns` is 0 if it was not paced.
    pub fn finish(&mut self, class: Class, bytes: u64, time: Range<u64>, slot_end_ns: u64, commits: Commits) {
        let (gap_ns, lane) = (self.gap_ns(class, commits), &mut self.lanes[class as usize]);
        let took_ns = time.end.saturating_sub(time.start);
        let at_minimum_ns = if slot_end_ns > 0 { duration_ns(bytes, lane.guaranteed_rate()) } else { 0 };
        lane.rate = bytes_per_second(bytes, (took_ns + gap_ns).min(at_minimum_ns).max(took_ns));
        lane.idle_pieces = if slot_end_ns == 0 { (lane.idle_pieces + 1).min(8) } else { 0 };
        if slot_end_ns == 0 {
            return;
        }
        lane.piece_ns = average(lane.piece_ns, took_ns);
        // A piece may add as much to a commit as that takes anyway. It also waits for half a commit itself.
        let delay_ns = commits.undisturbed_ns.max(self.budget_ns / 4);
        let is_long = took_ns > delay_ns + commits.undisturbed_ns / 2;
        // Much of that can be wakeups, which delay no commit. On average a commit waits for half a piece.
        let is_felt = commits.disturbed_ns > commits.undisturbed_ns + delay_ns / 2;
        if bytes >= lane.piece_bytes / 2 && lane.deficit == 0 {
            let sixteenths = if is_long && is_felt && took_ns <= at_minimum_ns { 15 } else { 17 };
            lane.piece_bytes = (lane.piece_bytes / 16 * sixteenths).clamp(lane.piece_limits.0, lane.piece_limits.1);
        }
        let later_ns = if self.free_ns == slot_end_ns { 0 } else { self.free_ns };
        self.free_ns = later_ns.max(time.end + gap_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const MS: u64 = 1_000_000;

    fn timeline(rate_min: u64) -> Timeline {
        Timeline::new(MS, std::array::from_fn(|_| Lane::new(MIB / 8..=4 * MIB, Some(rate_min), None)))
    }

    /// Runs each worker's pieces for a second on a disk that moves 1 MiB per ms.
    fn run(timeline: &mut Timeline, workers: &[Class], commit_ns: u64) -> Vec<(Class, u64, Range<u64>)> {
        let commits = Commits { recent_ns: commit_ns, undisturbed_ns: commit_ns, disturbed_ns: u64::MAX };
        let request = |timeline: &mut Timeline, class, now_ns| {
            let bytes = timeline.lane(class).piece_bytes(true);
            (class, bytes, timeline.reserve(class, bytes, now_ns, commits))
        };
        let mut waiting: Vec<_> = workers.iter().map(|class| request(timeline, *class, 1_000 * MS)).collect();
        let mut done = Vec::new();
        while let Some(next) = waiting.iter_mut().min_by_key(|(.., slot)| slot.start)
            && next.2.start < 2_000 * MS
        {
            let (class, bytes, slot) = next.clone();
            let time = slot.start..slot.start + bytes * MS / MIB;
            timeline.finish(class, bytes, time.clone(), slot.end, commits);
            *next = request(timeline, class, time.end);
            done.push((class, bytes, time));
        }
        done
    }

    #[test]
    fn classes_take_turns_and_leave_time_for_a_commit() {
        let done = run(&mut timeline(MIB), &[Class::Removal, Class::Scrub, Class::ColdRead], MS / 2);
        for pair in done[done.len() / 2..].windows(2) {
            assert_ne!(pair[0].0, pair[1].0);
            assert!(pair[1].2.start >= pair[0].2.end + MS * 4 / 10, "{pair:?}");
        }
    }

    #[test]
    fn long_gaps_leave_time_for_two_commits() {
        let mut timeline = timeline(MIB);
        timeline.lane(Class::ColdRead).has_long_gaps = true;
        let done = run(&mut timeline, &[Class::ColdRead], MS);
        assert!(done.len() > 100 && done.windows(2).all(|pair| pair[1].2.start >= pair[0].2.end + 2 * MS));
    }

    #[test]
    fn the_piece_size_follows_the_commit_latency_and_the_budget() {
        for (commit_ns, expected) in [(MS / 50, MIB / 4), (MS, 3 * MIB / 2), (10 * MS, 4 * MIB)] {
            let (_, bytes, _) = run(&mut timeline(MIB), &[Class::Removal], commit_ns).pop().expect("pieces");
            assert!(bytes.abs_diff(expected) <= expected / 4, "{bytes} bytes beside commits of {commit_ns} ns");
        }
    }

    #[test]
    fn slow_pieces_shrink_only_if_they_delay_commits() {
        for (disturbed_ns, expected) in [(MS * 5 / 4, 4 * MIB), (2 * MS, MIB / 8)] {
            let (mut timeline, commits) = (timeline(MIB), Commits { recent_ns: MS, undisturbed_ns: MS, disturbed_ns });
            for start_ns in (1..100).map(|piece| piece * 10 * MS) {
                let bytes = timeline.lane(Class::Removal).piece_bytes(true);
                timeline.finish(Class::Removal, bytes, start_ns..start_ns + 2 * MS, start_ns + 3 * MS, commits);
            }
            assert_eq!(timeline.lane(Class::Removal).piece_bytes(true), expected);
        }
    }

    #[test]
    fn a_class_gets_its_minimum_beside_many_readers() {
        let workers = [[Class::ColdRead; 100].as_slice(), &[Class::Removal]].concat();
        let done = run(&mut timeline(64 * MIB), &workers, MS);
        let removed: u64 = done.iter().filter(|(class, ..)| *class == Class::Removal).map(|(_, bytes, _)| bytes).sum();
        assert!(removed >= 62 * MIB, "{removed}");
    }

    #[test]
    fn each_of_many_readers_outruns_the_appends() {
        for append_rate in [4 * MIB, 100 * MIB, 500 * MIB] {
            let mut timeline = timeline(MIB);
            timeline.lane(Class::ColdRead).chased_rate = append_rate;
            let read: u64 = run(&mut timeline, &[Class::ColdRead; 100], MS).iter().map(|(_, bytes, _)| bytes).sum();
            assert!(read / 100 > append_rate * 3 / 2, "{} of {append_rate}", read / 100);
        }
    }

    #[test]
    fn only_a_soft_cap_yields_to_a_deficit() {
        for (is_soft, expected_ms) in [(true, [0, 0]), (false, [0, 1_000])] {
            let mut lane = Lane { deficit: 1, ..Lane::new(0..=0, None, Some(MIB)).with_soft_cap(is_soft) };
            assert_eq!([0, 0].map(|now_ns| lane.charge_cap(MIB, now_ns) / MS), expected_ms);
        }
    }

    #[test]
    fn a_cap_saves_nothing_up_while_idle() {
        let mut lane = Lane::new(0..=0, None, Some(MIB));
        let starts = [0, 0, 9_000 * MS, 9_000 * MS].map(|now_ns| lane.charge_cap(MIB, now_ns) / MS);
        assert_eq!(starts, [0, 1_000, 9_000, 10_000]);
    }
}
