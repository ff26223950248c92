//! The latencies, counts and clocks of one measurement window, which covers one side of a comparison in one round.

use crate::process::cpu_time;
use crate::series::{Series, Slice};
use crate::{Pauses, Stats};
use hdrhistogram::Histogram;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const LATENCY_NS_MAX: u64 = 60_000_000_000;
/// A pause is known only once it is over, so each latency waits this long before it is checked for overlap.
const PAUSE_KNOWN_AFTER: Duration = Duration::from_millis(250);

/// An empty histogram of nanoseconds, up to 60 s, with three significant digits.
pub fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3).expect("valid bounds")
}

fn nanoseconds(latency: Duration) -> u64 {
    u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX)
}

/// The measurements of one window. Creating one allocates, so do it before the clock starts.
#[derive(Clone, Debug)]
pub struct Window {
    latency: Histogram<u64>,
    series: Option<Series>,
    resumed: Instant,
    elapsed: Duration,
    cpu: Duration,
    pauses: Option<Pauses>,
    /// The end times and latencies of operations not yet checked against `pauses`.
    unchecked: VecDeque<(Instant, Duration)>,
    /// The latencies of operations that overlapped a pause and are excluded.
    paused: Option<Histogram<u64>>,
    /// Operations that overlapped a pause, whether or not they are excluded.
    paused_count: u64,
    /// Operations that were due but never started, and so have no latency.
    pub rejected: u64,
    /// Records transferred.
    pub records: u64,
    /// Payload bytes transferred.
    pub bytes: u64,
    /// Durable commits.
    pub commits: u64,
    /// Calls of `io_uring_enter` for those commits.
    pub enters: u64,
}

impl Default for Window {
    fn default() -> Window {
        Window::new()
    }
}

impl Window {
    /// An empty window that also records a time series for charts.
    pub fn new() -> Window {
        Window { series: Some(Series::new(LATENCY_NS_MAX)), ..Window::without_series() }
    }

    /// An empty window whose memory does not grow with time.
    pub fn without_series() -> Window {
        Window {
            latency: latencies(),
            series: None,
            resumed: Instant::now(),
            elapsed: Duration::ZERO,
            cpu: Duration::ZERO,
            pauses: None,
            unchecked: VecDeque::new(),
            paused: None,
            paused_count: 0,
            rejected: 0,
            records: 0,
            bytes: 0,
            commits: 0,
            enters: 0,
        }
    }

    /// Excludes the latency of operations that overlap one of `pauses` during [`Window::timed`]. If most do, the rest
    /// are not representative, and none is excluded. The time series and [`Window::all_latencies`] always include
    /// every operation.
    pub fn leave_out(&mut self, pauses: &Pauses) {
        self.pauses = Some(pauses.clone());
    }

    /// An empty window on the same timeline, for another thread. Merge it back with [`Window::absorb`].
    pub fn helper(&self) -> Window {
        let empty = if self.series.is_some() { Window::new() } else { Window::without_series() };
        Window { elapsed: self.elapsed, ..empty }
    }

    /// Runs `work` and adds its wall time and CPU time.
    pub fn timed<E>(&mut self, work: impl FnOnce(&mut Window) -> Result<(), E>) -> Result<(), E> {
        let (started, cpu) = (Instant::now(), cpu_time());
        self.resumed = started;
        let result = work(self);
        let ended = Instant::now();
        self.check_against_pauses(usize::MAX);
        if let Some(paused) = self.paused.take_if(|paused| paused.len() > self.latency.len()) {
            self.latency.add(paused).expect("all windows have the same bounds");
        }
        self.elapsed += ended - started;
        self.cpu += cpu_time().saturating_sub(cpu);
        result
    }

    /// Records the latency and volume of an operation that has just ended. Returns the current time.
    pub fn completed(&mut self, started: Instant, records: u64, bytes: u64) -> Instant {
        let now = Instant::now();
        self.took_until(now, now - started);
        self.records += records;
        self.bytes += bytes;
        now
    }

    /// Records the latency of an operation that has just ended.
    pub fn took(&mut self, latency: Duration) {
        self.took_until(Instant::now(), latency);
    }

    /// Records the latency of an operation that ended at `end`.
    pub fn took_until(&mut self, end: Instant, latency: Duration) {
        if let Some(series) = &mut self.series {
            series.record(self.elapsed + end.saturating_duration_since(self.resumed), nanoseconds(latency));
        }
        if self.pauses.is_none() {
            return self.latency.saturating_record(nanoseconds(latency));
        }
        self.unchecked.push_back((end, latency));
        // Check a few at a time, so that the caller stays on schedule.
        if self.unchecked.get(16).is_some_and(|(earlier_end, _)| end > *earlier_end + PAUSE_KNOWN_AFTER) {
            self.check_against_pauses(16);
        }
    }

    fn check_against_pauses(&mut self, count: usize) {
        let starts = self.unchecked.iter().take(count).map(|(end, latency)| *end - *latency);
        let Some(pauses) = starts.min().zip(self.pauses.as_ref()).map(|(first, pauses)| pauses.since(first)) else {
            return;
        };
        for _ in 0..count {
            let Some((end, latency)) = self.unchecked.pop_front() else { break };
            if pauses.iter().any(|pause| pause.start < end && end - latency < pause.end) {
                self.paused.get_or_insert_with(latencies).saturating_record(nanoseconds(latency));
                self.paused_count += 1;
            } else {
                self.latency.saturating_record(nanoseconds(latency));
            }
        }
    }

    fn left_out(&self) -> u64 {
        self.paused.as_ref().map_or(0, Histogram::len)
    }

    /// The share of operations that were excluded, in percent.
    pub fn left_out_percent(&self) -> f64 {
        self.percent_of_completed(self.left_out())
    }

    /// The share of operations that overlapped a pause, in percent, or `None` if pauses were not watched.
    pub fn paused_percent(&self) -> Option<f64> {
        self.pauses.as_ref().map(|_| self.percent_of_completed(self.paused_count))
    }

    fn percent_of_completed(&self, count: u64) -> f64 {
        100.0 * count as f64 / (self.left_out() + self.latency.len()).max(1) as f64
    }

    /// Merges the counts of a concurrent thread, but not its clocks.
    pub fn absorb(&mut self, other: &Window) {
        self.latency.add(&other.latency).expect("all windows have the same bounds");
        if let (Some(series), Some(other)) = (&mut self.series, &other.series) {
            series.absorb(other);
        }
        self.rejected += other.rejected;
        self.records += other.records;
        self.bytes += other.bytes;
    }

    /// Discards the CPU time, for a window during which the process did other work too.
    pub fn without_cpu(self) -> Window {
        Window { cpu: Duration::ZERO, ..self }
    }

    /// The latencies that are not excluded, in nanoseconds.
    pub fn latency(&self) -> &Histogram<u64> {
        &self.latency
    }

    /// The latencies of all completed operations, in nanoseconds.
    pub fn all_latencies(&self) -> Histogram<u64> {
        let mut all = self.latency.clone();
        self.paused.iter().for_each(|paused| all.add(paused).expect("all windows have the same bounds"));
        all
    }

    /// The p99 of all operations, in microseconds. A rejected one counts as much as the slowest that completed.
    pub fn p99_all_us(&self) -> f64 {
        let mut all = self.all_latencies();
        all.saturating_record_n(all.max(), self.rejected);
        all.value_at_quantile(0.99) as f64 / 1e3
    }

    /// A quantile of [`Window::latency`], in microseconds.
    pub fn quantile_us(&self, quantile: f64) -> f64 {
        self.latency.value_at_quantile(quantile) as f64 / 1e3
    }

    /// The time series, in records rather than operations so that both sides compare.
    pub fn slices(&self) -> Vec<Slice> {
        let records_per_operation = self.records as f64 / (self.latency.len() + self.left_out()).max(1) as f64;
        let in_records = |slice: Slice| Slice { per_second: slice.per_second * records_per_operation, ..slice };
        self.series.iter().flat_map(|series| series.slices(self.elapsed)).map(in_records).collect()
    }

    /// Wall time, never zero.
    pub fn seconds(&self) -> f64 {
        self.elapsed.as_secs_f64().max(1e-9)
    }

    /// CPU time of the whole process.
    pub fn cpu_seconds(&self) -> f64 {
        self.cpu.as_secs_f64()
    }

    /// The summary, counting each operation as one record.
    pub fn stats(&self) -> Stats {
        let operations = self.latency.len() as f64;
        Stats {
            records_per_second: operations / self.seconds(),
            p50_us: self.quantile_us(0.5),
            p99_us: self.quantile_us(0.99),
            max_us: self.quantile_us(1.0),
            cpu_us_per_record: self.cpu_seconds() * 1e6 / operations.max(1.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_series_counts_records() {
        let mut window = Window::new();
        window.took(Duration::from_micros(7));
        window.took(Duration::from_micros(7));
        (window.records, window.elapsed) = (20, Duration::from_millis(50));
        let slices = window.slices();
        assert_eq!((slices.len(), slices[0].per_second.round()), (1, 400.0));
    }

    #[test]
    fn only_operations_that_overlap_a_pause_are_left_out_even_if_it_is_found_later() {
        let (pauses, mut window, start) = (Pauses::default(), Window::new(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        window.leave_out(&pauses);
        let timed: Result<(), ()> = window.timed(|window| {
            for ms in 0..1_000 {
                window.took_until(at(ms + 5), Duration::from_millis(5));
                if ms == 200 {
                    pauses.add(at(100)..at(120));
                }
            }
            Ok(())
        });
        assert_eq!((timed, window.left_out(), window.latency().len()), (Ok(()), 24, 976));
    }

    #[test]
    fn a_window_that_is_mostly_paused_keeps_all_its_latencies() {
        let (pauses, mut window, start) = (Pauses::default(), Window::new(), Instant::now());
        pauses.add(start..start + Duration::from_secs(9));
        window.leave_out(&pauses);
        let timed: Result<(), ()> = window.timed(|window| {
            window.took_until(start + Duration::from_secs(2), Duration::from_secs(1));
            Ok(())
        });
        assert_eq!((timed, window.left_out(), window.latency().len()), (Ok(()), 0, 1));
        assert_eq!(window.paused_percent(), Some(100.0));
    }

    #[test]
    fn the_whole_p99_and_the_series_include_what_is_left_out() {
        let pauses = Pauses::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        pauses.add(at(10)..at(20));
        let mut window = Window::new();
        assert_eq!(window.paused_percent(), None);
        window.leave_out(&pauses);
        let timed: Result<(), ()> = window.timed(|window| {
            (0..64).for_each(|_| window.took_until(at(1), Duration::from_millis(1)));
            (0..36).for_each(|_| window.took_until(at(15), Duration::from_millis(50)));
            Ok(())
        });
        assert_eq!((timed, window.paused_percent()), (Ok(()), Some(36.0)));
        assert_eq!([window.quantile_us(0.99), window.p99_all_us()].map(|us| (us / 1e3).round()), [1.0, 50.0]);
        assert!(window.slices().iter().any(|slice| slice.p99_us >= Some(50_000.0)));
    }

    #[test]
    fn rejected_operations_count_as_the_slowest_in_the_whole_p99() {
        let mut window = Window::new();
        (0..995).for_each(|_| window.took(Duration::from_millis(1)));
        (0..5).for_each(|_| window.took(Duration::from_millis(50)));
        assert_eq!((window.p99_all_us() / 1e3).round(), 1.0);
        window.rejected = 8;
        assert_eq!((window.p99_all_us() / 1e3).round(), 50.0);
    }

    #[test]
    fn windows_of_threads_add_up() {
        let (mut all, mut one) = (Window::new(), Window::new());
        one.took(Duration::from_micros(100));
        all.took(Duration::from_micros(300));
        all.absorb(&one);
        assert_eq!(all.latency().len(), 2);
        assert!((all.stats().p50_us - 100.0).abs() < 1.0 && (all.stats().max_us - 300.0).abs() < 1.0);
    }
}
