//! Closed-loop producers shared by several scenarios.

use crate::subject::{Appending, LogHandle};
use anyhow::Result;
use std::sync::Mutex;
use strandline_measure::{Until, Window};

/// Keeps `depth` appends in flight, round-robin over `logs`. `durable` receives the end offset of each.
pub(crate) fn keep_in_flight(
    logs: &[LogHandle],
    value: &[u8],
    depth: usize,
    until: Until<'_>,
    window: &mut Window,
    mut durable: impl FnMut(u64),
) -> Result<()> {
    let mut logs = logs.iter().cycle();
    let submit = || logs.next().expect("at least one log").start(value);
    until.appending(value.len()).pipelined(depth, window, submit, |append: Appending| append.wait().map(&mut durable))
}

/// Runs threads with one append in flight each. `durable` receives the end offsets that the first thread sees.
pub(crate) fn append_on_threads(
    log: &LogHandle,
    value: &[u8],
    threads: usize,
    until: Until<'_>,
    window: &mut Window,
    durable: impl FnMut(u64) + Send,
) -> Result<()> {
    let durable = &Mutex::new(durable);
    until.appending(value.len()).threads(threads, window, |thread| {
        let mut durable = (thread == 0).then(|| durable.lock().expect("only one thread locks it"));
        move || log.append(value).map(|end| durable.iter_mut().for_each(|durable| durable(end)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subject::{Subject, config};
    use std::time::Duration;
    use strandline_measure::Interrupt;

    #[test]
    fn producers_stop_at_the_time_or_byte_limit_with_all_appends_durable() {
        let directory = tempfile::tempdir().expect("a directory");
        let subject = Subject::open(config(&directory.path().join("store"))).expect("a store");
        let interrupt = Interrupt::default();
        let mut window = Window::new();
        let mut ends = Vec::new();
        let until = Until::new(Duration::from_secs(60), 10 << 10, &interrupt);
        let done = subject.timed(&mut window, |window| {
            keep_in_flight(subject.logs(), &[7; 1 << 10], 4, until, window, |end| ends.push(end))
        });
        done.expect("appended");
        assert_eq!((window.records, window.bytes, ends), (10, 10 << 10, (1..=10).collect()));
        let until = Until::new(Duration::from_millis(10), u64::MAX, &interrupt);
        append_on_threads(subject.log(), &[7; 1 << 10], 3, until, &mut window, |_| {}).expect("appended");
        assert!(window.records >= 13);
        assert_eq!(subject.log().read(window.records - 1, 1).expect("the last record").next, window.records);
        subject.close().expect("closed");
    }
}
