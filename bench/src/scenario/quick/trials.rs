//! Chooses the rates to try against the p99 target, and says which one was seen to hold it.

use crate::search::Point;

/// The trials so far, in ascending order of rate.
#[derive(Default)]
pub(crate) struct Trials(Vec<Point>);

impl Trials {
    pub(crate) fn add(&mut self, point: Point) {
        self.0.insert(self.0.partition_point(|known| known.rate < point.rate), point);
    }

    pub(crate) fn points(&self) -> &[Point] {
        &self.0
    }

    /// The highest rate that held the target, of those below the first failure.
    pub(crate) fn holding_rate(&self) -> Option<f64> {
        self.0.iter().take_while(|point| point.holds()).last().map(|point| point.rate)
    }

    pub(crate) fn failing_rate(&self) -> Option<f64> {
        self.0.iter().find(|point| !point.holds()).map(|point| point.rate)
    }

    /// Halves the range that is still open.
    pub(crate) fn next_rate(&self, saturated: f64) -> f64 {
        self.holding_rate().unwrap_or(0.0).midpoint(self.failing_rate().unwrap_or(saturated))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::Failure;

    #[test]
    fn a_rate_counts_only_if_it_and_every_lower_one_held() {
        for (results, holding, next) in [
            (&[(30.0, true), (70.0, true)][..], Some(70.0), 85.0),
            (&[(30.0, true), (70.0, false), (50.0, true)], Some(50.0), 60.0),
            (&[(30.0, false), (70.0, true)], None, 15.0),
            (&[(30.0, false), (70.0, true), (15.0, true)], Some(15.0), 22.5),
        ] {
            let mut trials = Trials::default();
            for &(rate, holds) in results {
                trials.add(Point { rate, failure: (!holds).then_some(Failure::Slow), ..Point::default() });
            }
            assert_eq!((trials.holding_rate(), trials.next_rate(100.0)), (holding, next), "{results:?}");
        }
    }
}
