//! Per-token rate limits, so that one runaway client cannot starve the others.

use std::time::{Duration, Instant};

/// A per-token rate limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Budget {
    /// Sustained requests per second.
    pub per_second: f64,
    /// Maximum burst size.
    pub burst: f64,
}

impl Default for Budget {
    /// 20 requests per second, in bursts of up to 100. An open dashboard sends one every 5 seconds.
    fn default() -> Budget {
        Budget { per_second: 20.0, burst: 100.0 }
    }
}

/// A token bucket.
#[derive(Debug)]
pub(super) struct TokenBucket {
    budget: Budget,
    left: f64,
    filled_at: Option<Instant>,
}

impl TokenBucket {
    pub(super) fn full(budget: Budget) -> TokenBucket {
        TokenBucket { budget, left: budget.burst, filled_at: None }
    }

    /// Admits one request, or returns the time until the next one is allowed.
    pub(super) fn take(&mut self, now: Instant) -> Result<(), Duration> {
        let Budget { per_second, burst } = self.budget;
        let since = self.filled_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        self.left = (self.left + since.as_secs_f64() * per_second).min(burst);
        self.filled_at = Some(self.filled_at.map_or(now, |at| at.max(now)));
        if self.left >= 1.0 {
            self.left -= 1.0;
            return Ok(());
        }
        Err(Duration::try_from_secs_f64((1.0 - self.left) / per_second).unwrap_or(Duration::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_drains_and_refills_up_to_its_burst() {
        let mut bucket = TokenBucket::full(Budget { per_second: 2.0, burst: 3.0 });
        let start = Instant::now();
        let taken =
            |bucket: &mut TokenBucket, at: Duration| (0..10).filter(|_| bucket.take(start + at).is_ok()).count();
        assert_eq!(taken(&mut bucket, Duration::ZERO), 3);
        assert_eq!(bucket.take(start), Err(Duration::from_millis(500)));
        assert_eq!(taken(&mut bucket, Duration::from_secs(1)), 2);
        assert_eq!(taken(&mut bucket, Duration::from_secs(3_600)), 3);
        assert_eq!(taken(&mut bucket, Duration::from_secs(10)), 0, "a clock that goes back gives nothing");
    }
}
