//! Distinguishes a metric's growth from noise.
//!
//! Samples are taken each second, and evaluated over a whole part, each process, and each period in which the store was
//! open. The warm-up of each process or period is excluded ([`Measure::warm_up_s`]), and so is the first third of a
//! part (at most 90 s), in which the store fills. The rest is grouped into 5 s bins, each represented by its median
//! time and value.
//!
//! The slope is the Theil-Sen estimate: the median slope of all N pairs of bins. Sen's 99% confidence interval consists
//! of the slopes at ranks (N ± 2.576 s) / 2, where s² = n (n - 1) (2 n + 5) / 18 for n bins. To allow for
//! autocorrelation, s² is multiplied by (1 + r) / (1 - r), where r is the lag-1 autocorrelation of the residuals,
//! clamped to between 0 and 0.9.
//!
//! A metric grows if the interval's lower bound is positive and the growth over the window exceeds a tolerance
//! ([`Measure::tolerance`]), which allows for a single step. If the lower bound is exactly 0, the growth must exceed
//! twice the tolerance. Windows with fewer than 24 bins are not evaluated.

use super::sample::Sample;
use serde::Serialize;

/// The width of a bin, in seconds.
const BIN_S: f64 = 5.0;

/// Shorter windows are skipped: segment counts swing by a fifth within a minute, and one upswing would look like a
/// leak.
const BINS_MIN: usize = 24;

/// The normal quantile for a two-sided 99% interval.
const QUANTILE: f64 = 2.576;

/// The highest autocorrelation that is corrected for.
const CORRELATION_MAX: f64 = 0.9;

/// A sampled metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Measure {
    /// Anonymous resident memory.
    Anonymous,
    /// Resident memory.
    Resident,
    /// Open descriptors.
    Descriptors,
    /// Threads.
    Threads,
    /// Bytes in the store's directory.
    Bytes,
    /// Files and directories in it.
    Files,
}

pub(crate) const MEASURES: [Measure; 6] =
    [Measure::Anonymous, Measure::Resident, Measure::Descriptors, Measure::Threads, Measure::Bytes, Measure::Files];

impl Measure {
    /// The label in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Measure::Anonymous => "anonymous memory, KiB",
            Measure::Resident => "resident memory, KiB",
            Measure::Descriptors => "descriptors",
            Measure::Threads => "threads",
            Measure::Bytes => "disk, KiB",
            Measure::Files => "files and directories",
        }
    }

    /// The metric's value in `sample`.
    pub(crate) fn of(self, sample: &Sample) -> f64 {
        match self {
            Measure::Anonymous => sample.anonymous as f64 / 1024.0,
            Measure::Resident => sample.resident as f64 / 1024.0,
            Measure::Descriptors => sample.descriptors as f64,
            Measure::Threads => sample.threads as f64,
            Measure::Bytes => sample.bytes as f64 / 1024.0,
            Measure::Files => sample.files as f64,
        }
    }

    /// Seconds that it may rise after a process starts or the store opens.
    fn warm_up_s(self) -> f64 {
        match self {
            // Reused buffers grow to the largest batch they have held, and the heap to its peak.
            Measure::Anonymous | Measure::Resident => 180.0,
            Measure::Descriptors | Measure::Threads | Measure::Bytes | Measure::Files => 20.0,
        }
    }

    /// The tolerated growth over a window in which the metric's median is `level`.
    pub(crate) fn tolerance(self, level: f64) -> f64 {
        let (least, share) = match self {
            Measure::Anonymous | Measure::Resident => (2_048.0, 0.05),
            Measure::Threads => (3.0, 0.03),
            // A segment takes two directory entries, and a descriptor while open. Segment counts vary with the load.
            Measure::Descriptors => (3.0, 0.15),
            Measure::Bytes => (512.0, 0.15),
            Measure::Files => (4.0, 0.15),
        };
        f64::max(least, share * level)
    }
}

/// A metric's linear trend.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Slope {
    /// The metric's median.
    pub level: f64,
    /// The growth per second.
    pub per_s: f64,
    /// The lower bound of the confidence interval.
    pub low: f64,
    /// The upper bound of the confidence interval.
    pub high: f64,
    /// Seconds from the first bin to the last.
    pub span_s: f64,
    pub bins: usize,
}

impl Slope {
    /// Fits a line to `(seconds, value)` points in time order. Returns `None` if there are too few.
    pub(crate) fn through(points: &[(f64, f64)]) -> Option<Slope> {
        let bins = bins(points);
        let (Some(first), Some(last)) = (bins.first(), bins.last()) else { return None };
        if bins.len() < BINS_MIN {
            return None;
        }
        let pairs = bins.iter().enumerate().flat_map(|(at, one)| bins[at + 1..].iter().map(move |other| (one, other)));
        let mut slopes: Vec<f64> = pairs.map(|(one, other)| (other.1 - one.1) / (other.0 - one.0)).collect();
        slopes.sort_by(f64::total_cmp);
        let per_s = median(&slopes);
        let count = bins.len() as f64;
        let spread =
            (count * (count - 1.0) * (2.0 * count + 5.0) / 18.0).sqrt() * variance_inflation(&bins, per_s).sqrt();
        let rank = |side: f64| {
            let rank = (slopes.len() as f64 + side * QUANTILE * spread) / 2.0;
            slopes[(rank.round().max(0.0) as usize).min(slopes.len() - 1)]
        };
        let level = median(&bins.iter().map(|(_, figure)| *figure).collect::<Vec<_>>());
        let (low, high, span_s) = (rank(-1.0), rank(1.0), last.0 - first.0);
        Some(Slope { level, per_s, low, high, span_s, bins: bins.len() })
    }

    /// The total growth over the window.
    pub(crate) fn growth(&self) -> f64 {
        self.per_s * self.span_s
    }

    /// Whether the growth is significant and exceeds the tolerance.
    pub(crate) fn grows(&self, measure: Measure) -> bool {
        let tolerances = self.growth() / measure.tolerance(self.level);
        // Resident memory rises in steps, whose flat stretches put the lower end at exactly 0.
        (self.low > 0.0 && tolerances > 1.0) || (self.low == 0.0 && tolerances > 2.0)
    }
}

fn median(figures: &[f64]) -> f64 {
    strandline_measure::median(figures.iter().copied()).unwrap_or(0.0)
}

/// Groups points, which must be in time order, into bins. Returns each bin's median time and value.
pub(crate) fn bins(points: &[(f64, f64)]) -> Vec<(f64, f64)> {
    let bin = |point: &(f64, f64)| (point.0 / BIN_S).floor();
    points
        .chunk_by(|one, other| bin(one) == bin(other))
        .map(|points| {
            let (times, figures): (Vec<f64>, Vec<f64>) = points.iter().copied().unzip();
            (median(&times), median(&figures))
        })
        .collect()
}

/// The factor by which autocorrelation inflates the variance.
fn variance_inflation(bins: &[(f64, f64)], per_s: f64) -> f64 {
    let mut residuals: Vec<f64> = bins.iter().map(|(time, figure)| figure - per_s * time).collect();
    let middle = median(&residuals);
    residuals.iter_mut().for_each(|residual| *residual -= middle);
    let all: f64 = residuals.iter().map(|residual| residual * residual).sum();
    let neighbours: f64 = residuals.windows(2).map(|pair| pair[0] * pair[1]).sum();
    let correlation = if all > 0.0 { (neighbours / all).clamp(0.0, CORRELATION_MAX) } else { 0.0 };
    (1.0 + correlation) / (1.0 - correlation)
}

/// A window of time over which growth is evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Window {
    /// A whole part.
    Whole,
    /// A process, by its number.
    Process(u64),
    /// The period from one open of the store, by its number, to the next.
    Opening(u64),
}

/// The trend of one metric in one window.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Evaluation {
    pub measure: Measure,
    pub window: Window,
    pub slope: Slope,
    pub grows: bool,
}

/// Evaluates every metric in every window of a part.
pub(crate) fn judge(samples: &[Sample]) -> Vec<Evaluation> {
    let judged = MEASURES.into_iter().flat_map(|measure| {
        sample_windows(samples, measure.warm_up_s()).into_iter().filter_map(move |(window, samples)| {
            let points: Vec<(f64, f64)> = samples.iter().map(|sample| (sample.at_s, measure.of(sample))).collect();
            let slope = Slope::through(&points)?;
            Some(Evaluation { measure, window, slope, grows: slope.grows(measure) })
        })
    });
    judged.collect()
}

/// The samples of each window, without the warm-up.
fn sample_windows(samples: &[Sample], warm_up_s: f64) -> Vec<(Window, Vec<Sample>)> {
    let of = |is_of: &dyn Fn(&Sample) -> bool| samples.iter().copied().filter(is_of).collect::<Vec<_>>();
    let from = (samples.last().map_or(0.0, |sample| sample.at_s) / 3.0).min(90.0);
    let whole = of(&|sample| sample.age_s >= warm_up_s && sample.at_s >= from);
    let open = of(&|sample| sample.open_s >= warm_up_s && sample.at_s >= from);
    let processes = whole.chunk_by(|one, other| one.store_incarnation == other.store_incarnation);
    let openings = open.chunk_by(|one, other| one.opening == other.opening);
    let named = |window: fn(&Sample) -> Window| move |samples: &[Sample]| (window(&samples[0]), samples.to_vec());
    let processes = processes.map(named(|sample| Window::Process(sample.store_incarnation)));
    let openings = openings.map(named(|sample| Window::Opening(sample.opening)));
    [(Window::Whole, whole.clone())].into_iter().chain(processes).chain(openings).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_testkit::Random;

    /// One point per second. `figure` computes its value from the time and a random number between 0 and 1.
    fn points(seconds: u64, seed: u64, figure: impl Fn(f64, f64) -> f64) -> Vec<(f64, f64)> {
        let mut random = Random::salted(seed, 1);
        let chance = |random: &mut Random| random.below_u64(1 << 20) as f64 / f64::from(1 << 20);
        (0..seconds).map(|at| (at as f64, figure(at as f64, chance(&mut random)))).collect()
    }

    fn grows(measure: Measure, points: &[(f64, f64)]) -> bool {
        Slope::through(points).expect("enough").grows(measure)
    }

    #[test]
    fn a_leak_of_a_known_size_grows_and_its_slope_is_found() {
        for seed in 0..50 {
            // A leak of 8 KiB/s under 4 MiB of noise, and one descriptor per 30 s under a noise of 10.
            let memory = points(600, seed, |at, chance| 20_000.0 + 8.0 * at + 4_096.0 * chance);
            let slope = Slope::through(&memory).expect("enough");
            assert!(slope.low < 8.0 && 8.0 < slope.high && (slope.per_s - 8.0).abs() < 1.0, "{slope:?}");
            assert!(slope.grows(Measure::Anonymous));
            let descriptors = points(600, seed, |at, chance| (60.0 + at / 30.0 + 10.0 * chance).floor());
            assert!(grows(Measure::Descriptors, &descriptors));
            // A sawtooth from deletion and reuse, plus one leaked 64 KiB file per 10 s.
            let disk = points(600, seed, |at, chance| 9_000.0 + 6.4 * at + 500.0 * (at % 37.0) / 37.0 + 300.0 * chance);
            assert!(grows(Measure::Bytes, &disk));
        }
    }

    #[test]
    fn a_leak_that_shows_in_steps_grows_but_a_single_step_does_not() {
        for period in [15.0, 30.0, 45.0, 60.0] {
            let stairs = points(180, 1, |at, _| 35_000.0 + 64.0 * period * (at / period).floor());
            assert!(grows(Measure::Anonymous, &stairs), "{period}: {:?}", Slope::through(&stairs));
        }
        for when in 0..180 {
            let step = points(180, 1, |at, _| if at < f64::from(when) { 25_000.0 } else { 28_000.0 });
            assert!(!grows(Measure::Anonymous, &step), "{when}: {:?}", Slope::through(&step));
        }
    }

    #[test]
    fn noise_does_not_grow() {
        for seed in 0..200 {
            let noise = points(400, seed, |_, chance| 20_000.0 + 8_000.0 * chance);
            assert!(!grows(Measure::Anonymous, &noise), "seed {seed}: {:?}", Slope::through(&noise));
            let saw = points(400, seed, |at, chance| 9_000.0 + 2_000.0 * ((at + 60.0 * chance) % 61.0) / 61.0);
            assert!(!grows(Measure::Bytes, &saw), "seed {seed}: {:?}", Slope::through(&saw));
        }
    }

    #[test]
    fn noise_that_wanders_is_rarely_taken_for_growth() {
        let wrong = (0..200).filter(|seed| {
            let mut at = 0.0;
            let wander: Vec<(f64, f64)> = points(400, *seed, |_, chance| chance - 0.5)
                .into_iter()
                .map(|(time, step)| {
                    at = 0.95 * at + step * 2_000.0;
                    (time, 20_000.0 + at)
                })
                .collect();
            grows(Measure::Anonymous, &wander)
        });
        assert!(wrong.count() <= 8, "of 200");
    }

    #[test]
    fn flat_shrinking_and_tolerated_trends_are_not_growth() {
        assert!(!grows(Measure::Threads, &points(300, 1, |_, _| 17.0)));
        assert!(!grows(Measure::Anonymous, &points(300, 1, |at, _| 50_000.0 - 9.0 * at)));
        assert!(!grows(Measure::Anonymous, &points(300, 1, |at, _| 20_000.0 + at)), "300 KiB in all");
        assert!(grows(Measure::Anonymous, &points(3_600, 1, |at, _| 20_000.0 + at)), "3,600 KiB in all");
        assert_eq!(Slope::through(&points(115, 1, |_, _| 1.0)), None, "too few bins");
        assert_eq!(Slope::through(&[]), None);
    }

    #[test]
    fn each_window_is_evaluated_without_its_warm_up() {
        let sample = |at: u64| {
            let (store_incarnation, age_s, open_s) = (at / 400, (at % 400) as f64, (at % 200) as f64);
            // Memory grows by 6 MiB during each warm-up, and disk use from process to process. Descriptors grow only in
            // the second process, and threads only in the third open period.
            let anonymous = (10 << 20) + (age_s.min(180.0) as u64) * (6 << 20) / 180;
            let (bytes, descriptors) =
                ((20 << 20) + (store_incarnation << 20), if store_incarnation == 1 { 50 + at % 400 } else { 100 });
            let threads = if at / 200 == 2 { at % 200 } else { 100 };
            let (at_s, opening) = (at as f64, at / 200);
            Sample {
                at_s,
                store_incarnation,
                age_s,
                opening,
                open_s,
                anonymous,
                bytes,
                descriptors,
                threads,
                ..Sample::default()
            }
        };
        let judged = judge(&(0..2_000).map(sample).collect::<Vec<_>>());
        let grown = judged.iter().filter(|judged| judged.grows).map(|judged| (judged.measure, judged.window));
        assert_eq!(
            grown.collect::<Vec<_>>(),
            [
                (Measure::Descriptors, Window::Process(1)),
                (Measure::Descriptors, Window::Opening(2)),
                (Measure::Descriptors, Window::Opening(3)),
                (Measure::Threads, Window::Opening(2)),
                (Measure::Bytes, Window::Whole),
            ]
        );
        let whole = judged.iter().find(|judged| (judged.measure, judged.window) == (Measure::Bytes, Window::Whole));
        assert!((1_890.0..=1_910.0).contains(&whole.expect("the whole part").slope.span_s), "{whole:?}");
    }

    #[test]
    fn a_slow_memory_leak_is_found_after_the_warm_up() {
        let sample = |at: u64| {
            let (at_s, anonymous) = (at as f64, (20 << 20) + at.min(180) * (30 << 10) + at * (10 << 10));
            Sample { at_s, age_s: at_s, open_s: at_s, anonymous, ..Sample::default() }
        };
        let judged = judge(&(0..450).map(sample).collect::<Vec<_>>());
        let grown = judged.iter().find(|judged| judged.grows).expect("10 KiB/s for 270 s exceed 2 MiB");
        assert_eq!((grown.measure, grown.slope.per_s), (Measure::Anonymous, 10.0));
    }
}
