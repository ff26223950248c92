//! Combines the values that several drives publish for one series.

use super::table::{self as s, Series};
use metrics::Label;
use std::cell::RefCell;
use std::collections::BTreeMap;

type Totals = BTreeMap<(&'static str, Vec<Label>), (Series, f64)>;

thread_local! {
    /// Scoped to the thread, as a local recorder is.
    static TOTALS: RefCell<Option<Totals>> = const { RefCell::new(None) };
}

/// The series for which the worst drive counts. All others add up.
const HIGHEST: [Series; 9] = [
    s::COMMIT_P50,
    s::COMMIT_P99,
    s::BUFFERED,
    s::STAGE,
    s::PENDING_AGE,
    s::USUAL_LATENCY,
    s::CLOCK_HELD,
    s::UPLOAD_BACKLOG_AGE,
    s::REMOTE_FAILING,
];
const LOWEST: [Series; 4] = [s::SURPLUS, s::PASS_DONE, s::WELL, s::SCRUB_NEXT];

/// Sends one value for each series that `publish` sets.
pub(super) fn combine(publish: impl FnOnce()) {
    TOTALS.set(Some(Totals::new()));
    publish();
    TOTALS.take().into_iter().flatten().for_each(|((_, labels), (series, value))| series.send(value, labels));
}

pub(super) fn set(series: &Series, value: f64, labels: Vec<Label>) {
    TOTALS.with_borrow_mut(|totals| {
        let Some(totals) = totals else { return series.send(value, labels) };
        let add = |(_, total): &mut (Series, f64)| match series {
            _ if HIGHEST.contains(series) => *total = total.max(value),
            _ if LOWEST.contains(series) => *total = total.min(value),
            _ => *total += value,
        };
        totals.entry((series.name, labels)).and_modify(add).or_insert((*series, value));
    });
}
