//! Time series charts of a case, over all rounds of the store and the baseline. They make stalls visible.

use crate::trace::{Chart, Gauge, Trace};
use maud::Markup;
use strandline_measure::chart::{Drawing, Line, Mark, Scale};
use strandline_measure::series::{SLICE, Slice};

/// Draws the p99 of each slice. `None` where there are no latencies.
pub(crate) fn p99(chart: &Chart) -> Option<Markup> {
    let figures = |trace: &Trace| all(trace).filter_map(|slice| slice.p99_us).collect::<Vec<_>>();
    let (store, baseline) = (figures(&chart.store), figures(&chart.baseline));
    if store.is_empty() {
        return None;
    }
    let up = Scale::logarithmic(store.into_iter().chain(baseline));
    let caption = format!("p99 latency in microseconds over time, {} ms intervals", SLICE.as_millis());
    Some(time_series(chart, "p99", &caption, up, |slice| slice.p99_us))
}

/// Draws the records per second of each slice. `None` where there were none.
pub(crate) fn throughput(chart: &Chart) -> Option<Markup> {
    all(&chart.store).find(|slice| slice.per_second > 0.0)?;
    let up = Scale::from_zero(all(&chart.store).chain(all(&chart.baseline)).map(|slice| slice.per_second));
    let caption = format!("records per second over time, {} ms intervals", SLICE.as_millis());
    Some(time_series(chart, "throughput", &caption, up, |slice| Some(slice.per_second)))
}

/// Draws a sampled gauge.
pub(crate) fn gauge(Gauge { caption, samples }: &Gauge) -> Markup {
    let seconds = samples.last().map_or(0.0, |(at, _)| *at).max(SLICE.as_secs_f64());
    let up = Scale::from_zero(samples.iter().map(|(_, value)| *value).chain([1.0]));
    let points = samples.iter().map(|(at, value)| Some((at / seconds, up.place(*value)))).collect();
    let lines = vec![Line { class: "store", name: "strandline", points, marked: false }];
    Drawing { class: "gauge", caption, across: time_axis(seconds), up, turns: Vec::new(), lines }.draw()
}

fn time_axis(seconds: f64) -> Vec<Mark> {
    let mut marks = Scale::linear(0.0, seconds).marks();
    marks.iter_mut().for_each(|mark| mark.text += " s");
    marks
}

fn all(trace: &Trace) -> impl Iterator<Item = &Slice> {
    trace.rounds.iter().flatten()
}

/// Draws the rounds in sequence. Within a round the store and the baseline are overlaid, although they ran in turn.
fn time_series(
    chart: &Chart,
    class: &'static str,
    caption: &str,
    up: Scale,
    figure: impl Fn(&Slice) -> Option<f64>,
) -> Markup {
    let widths = widths(chart);
    let total = widths.iter().sum::<usize>().max(1) as f64;
    let line = |class, name, trace: &Trace| Line {
        class,
        name,
        points: points(trace, &widths, |at, slice| figure(slice).map(|figure| (at / total, up.place(figure)))),
        marked: false,
    };
    let mut lines = vec![line("store", "strandline", &chart.store)];
    if all(&chart.baseline).next().is_some() {
        lines.push(line("baseline", "baseline", &chart.baseline));
    }
    let ends = widths.iter().scan(0, |end, width| {
        *end += width;
        Some(*end as f64 / total)
    });
    let turns = ends.take(widths.len().saturating_sub(1)).collect();
    let across = time_axis(total * SLICE.as_secs_f64());
    Drawing { class, caption, across, up, turns, lines }.draw()
}

/// The width of each round in slices, which is that of its longer side.
fn widths(chart: &Chart) -> Vec<usize> {
    let length = |trace: &Trace, round: usize| trace.rounds.get(round).map_or(0, Vec::len);
    let rounds = chart.store.rounds.len().max(chart.baseline.rounds.len());
    (0..rounds).map(|round| length(&chart.store, round).max(length(&chart.baseline, round))).collect()
}

/// A point in the middle of each slice, and a gap between rounds.
fn points(
    trace: &Trace,
    widths: &[usize],
    place: impl Fn(f64, &Slice) -> Option<(f64, f64)>,
) -> Vec<Option<(f64, f64)>> {
    let (mut points, mut start) = (Vec::new(), 0);
    for (round, width) in trace.rounds.iter().zip(widths) {
        points.extend(round.iter().enumerate().map(|(at, slice)| place((start + at) as f64 + 0.5, slice)));
        points.push(None);
        start += width;
    }
    points
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::example;

    #[test]
    fn a_stall_is_a_gap_in_latency_and_zero_in_throughput() {
        let mut chart = example().charts[0].clone();
        let slice = |per_second: f64| Slice { per_second, p99_us: (per_second > 0.0).then_some(200.0) };
        chart.store.rounds = vec![vec![slice(9.0), slice(0.0), slice(9.0)], vec![slice(9.0)]];
        chart.baseline.rounds = vec![vec![slice(9.0)], vec![slice(9.0), slice(9.0)]];
        assert_eq!(widths(&chart), [3, 2]);
        let latency = points(&chart.store, &[3, 2], |at, slice| slice.p99_us.map(|us| (at, us)));
        assert_eq!(latency, [Some((0.5, 200.0)), None, Some((2.5, 200.0)), None, Some((3.5, 200.0)), None]);
        let rate = points(&chart.store, &[3, 2], |at, slice| Some((at, slice.per_second)));
        assert_eq!(rate[1], Some((1.5, 0.0)));
        assert!(p99(&chart).is_some() && throughput(&chart).is_some());
    }

    #[test]
    fn a_case_without_latencies_has_no_time_series() {
        let mut chart = example().charts[0].clone();
        chart.store.rounds = vec![vec![Slice { per_second: 0.0, p99_us: None }]];
        assert!(p99(&chart).is_none() && throughput(&chart).is_none());
    }
}
