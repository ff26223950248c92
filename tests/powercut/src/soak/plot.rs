//! Plots memory, descriptor and disk use over a run, as an SVG for light and dark backgrounds.

use super::results::RunResult;
use super::sample::Sample;
use super::slope::{Measure, bins};
use maud::Markup;
use strandline_measure::chart::{Drawing, HEIGHT, Line, Mark, Scale, WIDTH};

/// A line is interrupted after this many seconds without a sample.
const GAP_S: f64 = 15.0;

const MIB: f64 = 1024.0;

/// A line's CSS class, name, metric and divisor.
type Curve = (&'static str, &'static str, Measure, f64);

const CHARTS: [(&str, &[Curve]); 3] = [
    (
        "memory of the store's process, MiB",
        &[("store", "resident", Measure::Resident, MIB), ("baseline", "anonymous", Measure::Anonymous, MIB)],
    ),
    (
        "descriptors and threads of the store's process",
        &[("store", "descriptors", Measure::Descriptors, 1.0), ("baseline", "threads", Measure::Threads, 1.0)],
    ),
    ("the store's directory, MiB", &[("store", "disk", Measure::Bytes, MIB)]),
];

/// Draws a run.
pub(crate) fn draw(result: &RunResult) -> String {
    let parts: Vec<String> =
        result.courses.iter().map(|part| format!("{:.0} min on {}", part.took_s / 60.0, part.on)).collect();
    let title = format!("Soak, seed {}, commit {}: {}", result.seed, result.commit, parts.join(", then "));
    strandline_measure::chart::image(
        &title,
        WIDTH,
        &CHARTS.map(|(caption, curves)| (caption, HEIGHT, chart(result, caption, curves))),
    )
}

fn chart(result: &RunResult, caption: &str, curves: &[Curve]) -> Markup {
    let total = result.courses.iter().map(|part| part.took_s).sum::<f64>().max(1.0);
    let courses: Vec<Vec<Vec<(f64, f64)>>> = curves.iter().map(|curve| points(result, *curve)).collect();
    let up = Scale::from_zero(courses.iter().flatten().flatten().map(|(_, figure)| *figure));
    let lines = curves.iter().zip(&courses).map(|((class, name, ..), parts)| Line {
        class,
        name,
        points: broken_at_gaps(parts).map(|point| point.map(|(at, figure)| (at / total, up.place(figure)))).collect(),
        marked: false,
    });
    let lines = lines.collect();
    let minutes = Scale::linear(0.0, total / 60.0);
    let across = minutes.marks().into_iter().map(|mark| Mark { text: mark.text + " min", ..mark }).collect();
    let turns = ends(result).map(|end| end / total).collect();
    Drawing { class: "soak", caption, across, up, turns, lines }.inside()
}

/// Each part with its start time.
fn begun(result: &RunResult) -> impl Iterator<Item = (f64, &super::results::PartResult)> {
    result.courses.iter().scan(0.0, |begun, part| {
        let this = *begun;
        *begun += part.took_s;
        Some((this, part))
    })
}

/// When processes ended.
fn ends(result: &RunResult) -> impl Iterator<Item = f64> {
    begun(result).flat_map(|(begun, part)| part.ends.iter().map(move |end| begun + end))
}

/// The binned samples of each part, as the growth test sees them.
fn points(result: &RunResult, (_, _, measure, unit): Curve) -> Vec<Vec<(f64, f64)>> {
    let parts = begun(result).map(|(begun, part)| {
        let point = |sample: &Sample| (begun + sample.at_s, measure.of(sample) / unit);
        bins(&part.samples.iter().map(point).collect::<Vec<_>>())
    });
    parts.collect()
}

fn broken_at_gaps(parts: &[Vec<(f64, f64)>]) -> impl Iterator<Item = Option<(f64, f64)>> {
    let of_part = |part: &Vec<(f64, f64)>| {
        let mut points = Vec::new();
        for (index, point) in part.iter().enumerate() {
            let before = index.checked_sub(1).and_then(|before| part.get(before));
            if before.is_some_and(|before| point.0 - before.0 > GAP_S) {
                points.push(None);
            }
            points.push(Some(*point));
        }
        points.push(None);
        points
    };
    parts.iter().flat_map(of_part)
}

#[cfg(test)]
mod tests {
    use super::super::results::PartResult;
    use super::*;

    #[test]
    fn a_run_of_two_parts_becomes_an_image_with_its_lines_and_the_ends_of_its_processes() {
        let sample = |at: u64| Sample {
            at_s: at as f64,
            age_s: at as f64,
            resident: 20 << 20,
            anonymous: 9 << 20,
            descriptors: 40,
            threads: 20,
            bytes: 9 << 20,
            ..Sample::default()
        };
        let samples: Vec<Sample> = (0..60).chain(90..120).map(sample).collect();
        let part = |on: &str| PartResult {
            on: on.to_owned(),
            took_s: 120.0,
            samples: samples.clone(),
            ends: vec![60.0, 120.0],
            ..PartResult::default()
        };
        let result =
            RunResult { courses: vec![part("ext4"), part("fuse")], commit: "<&".to_owned(), ..RunResult::default() };
        let image = draw(&result);
        assert!(image.starts_with("<svg xmlns") && image.contains("prefers-color-scheme: dark"));
        assert!(image.contains("2 min on ext4, then 2 min on fuse") && image.contains("&lt;&amp;"));
        let paths: Vec<&str> = image.split("<path").skip(1).collect();
        assert_eq!(paths.len(), 5);
        // Two parts, each with a gap.
        assert!(
            paths.iter().all(|path| path.split("</path>").next().is_some_and(|path| path.matches('M').count() == 4))
        );
        assert_eq!(image.matches("class=\"turn\"").count(), 3 * 4);
        assert!(!image.contains("NaN") && !image.contains("<script"));
    }
}
