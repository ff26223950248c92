//! The timing of the smooth drive.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};

/// The speed of a drive, written as `MIB_PER_S,REQUESTS_PER_S,LATENCY_US[,FLUSH_US]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Speed {
    mib_per_second: u32,
    requests_per_second: u32,
    latency_us: u32,
    /// 0 for a drive without a write cache.
    flush_us: u32,
}

impl Speed {
    /// The speed with its units.
    pub fn describe(self) -> String {
        let flush = if self.has_write_cache() { format!(", flushes of {} µs", self.flush_us) } else { String::new() };
        format!("{} MiB/s, {} requests/s, {} µs{flush}", self.mib_per_second, self.requests_per_second, self.latency_us)
    }

    pub fn has_write_cache(self) -> bool {
        self.flush_us > 0
    }
}

impl fmt::Display for Speed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.mib_per_second, self.requests_per_second, self.latency_us)?;
        if self.has_write_cache() {
            write!(f, ",{}", self.flush_us)?;
        }
        Ok(())
    }
}

impl FromStr for Speed {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Speed, Self::Err> {
        let numbers: Result<Vec<u32>, _> = text.split(',').map(str::parse).collect();
        let mut numbers = numbers.unwrap_or_default();
        if numbers.len() == 3 {
            numbers.push(0);
        }
        match numbers[..] {
            [
                mib_per_second @ (1..),
                requests_per_second @ (1..),
                latency_us @ 0..=1_000_000,
                flush_us @ 0..=1_000_000,
            ] => Ok(Speed { mib_per_second, requests_per_second, latency_us, flush_us }),
            _ => Err("expected MiB/s and requests/s above 0, then a latency and an optional flush time of up to \
                      1000000 µs, such as 250,3000,700"),
        }
    }
}

/// Requests pass it in order. A write occupies it for its bytes or for one request, whichever takes longer, and a read
/// for half as long. Each completes a fixed latency after it leaves.
pub struct Queue {
    speed: Speed,
    busy_until: Instant,
}

impl Queue {
    pub fn new(speed: Speed, now: Instant) -> Queue {
        Queue { speed, busy_until: now }
    }

    /// Returns when the write completes.
    pub fn write(&mut self, bytes: usize, now: Instant) -> Instant {
        self.occupy(self.write_time(bytes), now)
    }

    /// Returns when the read completes.
    pub fn read(&mut self, bytes: usize, now: Instant) -> Instant {
        self.occupy(self.write_time(bytes) / 2, now)
    }

    /// Returns when the flush completes.
    pub fn flush(&mut self, now: Instant) -> Instant {
        self.occupy(Duration::from_micros(self.speed.flush_us.into()), now)
    }

    fn write_time(&self, bytes: usize) -> Duration {
        let transfer = Duration::from_secs(bytes as u64) / self.speed.mib_per_second / (1 << 20);
        transfer.max(Duration::from_secs(1) / self.speed.requests_per_second)
    }

    fn occupy(&mut self, time: Duration, now: Instant) -> Instant {
        self.busy_until = self.busy_until.max(now) + time;
        self.busy_until + Duration::from_micros(self.speed.latency_us.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_queue_their_latencies_overlap_and_idle_time_earns_no_credit() {
        let start = Instant::now();
        let at = |us| start + Duration::from_micros(us);
        let mut queue = Queue::new("200,20000,200".parse().expect("a speed"), start);
        assert_eq!(queue.write(4_096, start), at(250));
        assert_eq!(queue.write(1 << 20, start), at(5_250));
        assert_eq!(queue.read(1 << 20, at(1_000)), at(7_750));
        assert_eq!(queue.write(1 << 20, at(100_000)), at(105_200));
    }

    #[test]
    fn a_flush_holds_up_later_requests() {
        let start = Instant::now();
        let speed: Speed = "200,20000,200,1000".parse().expect("a speed");
        assert_eq!(speed.to_string().parse(), Ok(speed));
        let mut queue = Queue::new(speed, start);
        assert_eq!(queue.flush(start) - start, Duration::from_micros(1_200));
        assert_eq!(queue.write(4_096, start) - start, Duration::from_micros(1_250));
    }

    #[test]
    fn a_speed_round_trips_and_invalid_ones_are_rejected() {
        assert_eq!("250,3000,0".parse::<Speed>().expect("a speed").to_string(), "250,3000,0");
        for text in ["", "1,2", "1,2,3,4,5", "1,2,3,1000001", "0,2,3", "1,0,3", "1,2,-3", "1,2,1000001", "a,b,c"] {
            assert!(text.parse::<Speed>().is_err(), "{text}");
        }
    }
}
