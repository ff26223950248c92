//! Creates topics on one drive and on three, and prints the medians and their ratio.
//!
//! `cargo bench -p strandline-embed --bench topics`. The drives are directories in `TMPDIR`.

use futures_util::future::try_join_all;
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline_embed::{Policy, Result, Strandline};

const RUNS: usize = 3;
const TOPICS: usize = 1_000;

/// Returns the duration of the measured part.
type Workload = fn(&Strandline) -> Result<Duration>;

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

fn timed(work: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let started = Instant::now();
    work().map(|()| started.elapsed())
}

fn open_together(node: &Strandline, names: &[String]) -> Result<()> {
    block_on(try_join_all(names.iter().map(|name| node.log_async(name, 0)))).map(drop)
}

fn create_in_turn(node: &Strandline, count: usize) -> Result<Duration> {
    let policy = Policy::default().with_max_bytes(1 << 30);
    timed(|| names("t", count).iter().try_for_each(|name| node.create_topic(name, 1, &policy).map(drop)))
}

fn measure(drives: usize, workload: Workload) -> Result<Duration> {
    let place = tempfile::tempdir()?;
    let path = |drive: usize| place.path().join(drive.to_string());
    let builder = Strandline::builder(path(0)).configure(|config| config.logs_max = 20_000);
    let node = (1..drives).fold(builder, |builder, drive| builder.drive(path(drive))).open()?;
    let elapsed = workload(&node)?;
    node.close().map(|()| elapsed)
}

fn main() -> Result<()> {
    let workloads: [(&str, Workload); 4] = [
        ("1,000 with log_async, together", |node| timed(|| open_together(node, &names("t", TOPICS)))),
        ("1,000 with log, in turn", |node| {
            timed(|| names("t", TOPICS).iter().try_for_each(|name| node.log(name, 0).map(drop)))
        }),
        ("1,000 with create_topic, in turn", |node| create_in_turn(node, TOPICS)),
        ("100 with create_topic, beside 10,000", |node| {
            names("old", 10 * TOPICS).chunks(TOPICS).try_for_each(|some| open_together(node, some))?;
            create_in_turn(node, 100)
        }),
    ];
    for (name, workload) in workloads {
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..RUNS {
            times[0].push(measure(1, workload)?);
            times[1].push(measure(3, workload)?);
        }
        let [one, three] = times.map(|mut all| *all.select_nth_unstable(RUNS / 2).1);
        println!("{name}: {one:.1?} on one drive, {three:.1?} on three, ratio {:.1}", three.div_duration_f64(one));
    }
    Ok(())
}
