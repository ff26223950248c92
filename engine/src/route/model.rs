//! A shard in front of a drive with one queue, for testing the routing in virtual time.

use super::{Candidate, CommitTimer, Flush, Plan, Routing, Traffic, WINDOW_NS};
use crate::config::WriteRoute;
use std::collections::VecDeque;
use strandline_disk::BLOCK;

pub(crate) const KIB: usize = 1 << 10;
pub(crate) const MIB: f64 = (1 << 20) as f64;
const BUFFER_BYTES: usize = 64 << 20;
const FRAME_BYTES: usize = 128 * KIB;
const READ_BYTES: usize = 128 * KIB;
const TICK_NS: u64 = 100_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Drive {
    /// Its limits per second.
    pub bytes: f64,
    pub requests: f64,
    pub latency_ns: u64,
    /// For how long a flush stops the drive; 0 without a write cache.
    pub flush_ns: u64,
    /// Whether it is much faster until it has used up the bytes or the requests of a window.
    pub is_token_bucket: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    /// The size of a log's write, and of its backlog when that is due.
    pub batch: usize,
    pub backlog: usize,
    /// The payload bytes that arrive per second, unless `outstanding` are in flight.
    pub rate: f64,
    pub outstanding: usize,
    /// The bytes per second that readers fetch from the drive.
    pub reads: f64,
}

#[derive(Debug)]
pub(crate) struct Outcome {
    pub rate: f64,
    pub p99_ms: f64,
    pub direct_share: f64,
}

enum Write {
    /// With the times at which their appends arrived.
    Frame(Vec<u64>),
    Direct(u64),
    /// With the debt that it clears.
    Back(usize),
}

struct Request {
    write: Write,
    bytes: usize,
    started_ns: u64,
    done_ns: u64,
}

#[derive(Default)]
struct Device {
    queue: VecDeque<Request>,
    free_ns: u64,
    window: u64,
    /// The time that this window's bytes and requests are worth.
    used_ns: [f64; 2],
}

impl Device {
    fn submit(&mut self, drive: Drive, write: Write, bytes: usize, now_ns: u64) {
        let costs_ns = [1e9 * bytes as f64 / drive.bytes, 1e9 / drive.requests];
        self.free_ns = self.free_ns.max(now_ns);
        if drive.is_token_bucket {
            if self.used_ns.iter().any(|ns| *ns >= WINDOW_NS as f64) {
                self.free_ns = self.free_ns.max((self.window + 1) * WINDOW_NS);
            }
            if self.free_ns / WINDOW_NS > self.window {
                self.window = self.free_ns / WINDOW_NS;
                self.used_ns = [0.0; 2];
            }
            self.used_ns = [self.used_ns[0] + costs_ns[0], self.used_ns[1] + costs_ns[1]];
            self.free_ns += costs_ns[0] as u64 / 4;
        } else {
            self.free_ns += costs_ns[0].max(costs_ns[1]) as u64;
        }
        // The kernel merges the flushes of two commits at best, and those of a group of syncs.
        self.free_ns += drive.flush_ns / if matches!(write, Write::Back(_)) { 16 } else { 2 };
        let done_ns = self.free_ns + drive.latency_ns + drive.flush_ns / 2;
        self.queue.push_back(Request { write, bytes, started_ns: now_ns, done_ns });
    }
}

#[derive(Default)]
pub(crate) struct Model {
    pub plan: Plan,
    setting: WriteRoute,
    routing: Routing,
    timer: CommitTimer,
    traffic: Traffic,
    device: Device,
    random: u64,
    now_ns: u64,
    outstanding: usize,
    unstaged: VecDeque<u64>,
    frame: Vec<u64>,
    frames_in_flight: usize,
    credit: f64,
    debt: usize,
    writing_back: usize,
    /// Since the last outcome.
    latencies_ns: Vec<u64>,
    total: Traffic,
    since_ns: u64,
}

impl Model {
    pub(crate) fn new(seed: u64, setting: WriteRoute) -> Model {
        let mut model = Model { random: seed, setting, ..Model::default() };
        model.routing.join();
        model.report();
        model
    }

    fn uniform(&mut self) -> f64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 40) as f64 / (1 << 24) as f64
    }

    /// Runs with random arrivals. The drive's speed varies by a twentieth from window to window.
    pub(crate) fn run(&mut self, seconds: f64, usual: Drive, load: Workload) -> &mut Model {
        let mut drive = usual;
        let mut arrival_ns = self.now_ns;
        for _ in 0..(seconds * 1e9) as u64 / TICK_NS {
            self.now_ns += TICK_NS;
            if self.now_ns.is_multiple_of(WINDOW_NS) {
                let speed = 0.95 + 0.1 * self.uniform();
                drive = Drive { bytes: usual.bytes * speed, requests: usual.requests * speed, ..usual };
                self.report();
            }
            self.complete(load);
            self.read(drive, load);
            while arrival_ns <= self.now_ns && self.outstanding * load.batch < load.outstanding {
                self.unstaged.push_back(self.now_ns);
                self.outstanding += 1;
                if load.rate.is_finite() {
                    arrival_ns += (-(1.0 - self.uniform()).ln() * 1e9 * load.batch as f64 / load.rate) as u64;
                }
            }
            self.stage(drive, load);
            self.write_back(drive, load);
        }
        self
    }

    /// What happened since the last call.
    pub(crate) fn outcome(&mut self) -> Outcome {
        let mut latencies_ns = std::mem::take(&mut self.latencies_ns);
        let total = std::mem::take(&mut self.total);
        let elapsed_ns = self.now_ns - std::mem::replace(&mut self.since_ns, self.now_ns);
        let rank = latencies_ns.len() * 99 / 100;
        Outcome {
            rate: 1e9 * total.appended_bytes as f64 / elapsed_ns as f64,
            p99_ms: *latencies_ns.select_nth_unstable(rank).1 as f64 / 1e6,
            direct_share: total.direct_bytes as f64 / total.appended_bytes as f64,
        }
    }

    fn report(&mut self) {
        let traffic = Traffic { is_behind: self.usage() > 0.8, ..std::mem::take(&mut self.traffic) };
        self.total.add(&traffic);
        self.plan = self.routing.report(0, &traffic, self.setting, self.now_ns);
    }

    fn usage(&self) -> f64 {
        self.debt as f64 / BUFFER_BYTES as f64
    }

    fn complete(&mut self, load: Workload) {
        while let Some(request) = self.device.queue.pop_front_if(|request| request.done_ns <= self.now_ns) {
            self.traffic.requests += 1;
            self.traffic.written_bytes += request.bytes as u64;
            let arrivals = match &request.write {
                Write::Back(bytes) => {
                    self.debt -= bytes;
                    self.traffic.backlog_growth -= *bytes as i64;
                    self.writing_back -= bytes;
                    continue;
                }
                Write::Frame(arrivals) => {
                    self.frames_in_flight -= 1;
                    arrivals
                }
                Write::Direct(arrival) => std::slice::from_ref(arrival),
            };
            self.timer.note(&mut self.traffic.time, request.started_ns, self.now_ns, true);
            self.outstanding -= arrivals.len();
            self.traffic.appends += arrivals.len() as u64;
            self.traffic.appended_bytes += (arrivals.len() * load.batch) as u64;
            self.latencies_ns.extend(arrivals.iter().map(|arrival| self.now_ns - arrival));
        }
    }

    /// The routing assumes another ratio of read to write speed than this drive has.
    fn read(&mut self, drive: Drive, load: Workload) {
        if load.reads > 0.0 && self.uniform() < load.reads * TICK_NS as f64 / 1e9 / READ_BYTES as f64 {
            let busy_ns = 0.7e9 * READ_BYTES as f64 / drive.bytes;
            self.device.free_ns = self.device.free_ns.max(self.now_ns) + busy_ns as u64;
            self.traffic.read_bytes += READ_BYTES as u64;
        }
    }

    fn stage(&mut self, drive: Drive, load: Workload) {
        let flush = if drive.flush_ns > 0 { Flush::own(self.timer.quickest_ns()) } else { Flush::None };
        let write = Candidate { flush, ..candidate(load.batch) };
        while let Some(&arrival) = self.unstaged.front() {
            let is_diverted = self.credit > 0.0 && load.batch >= self.plan.break_even(write);
            if is_diverted || self.plan.prefers_direct(write) {
                self.device.submit(drive, Write::Direct(arrival), load.batch + BLOCK, self.now_ns);
                self.traffic.direct_bytes += load.batch as u64;
            } else if self.debt < BUFFER_BYTES {
                self.frame.push(arrival);
                self.debt += load.batch;
                self.traffic.backlog_growth += load.batch as i64;
                self.traffic.journalled_bytes += load.batch as u64;
            } else {
                break;
            }
            if is_diverted {
                self.credit -= 1.0;
                self.traffic.diverted_bytes += load.batch as u64;
            }
            self.credit = (self.credit + self.plan.direct_share).min(4.0);
            self.unstaged.pop_front();
        }
        let bytes = self.frame.len() * load.batch;
        if bytes > 0 && self.frames_in_flight < if bytes >= FRAME_BYTES { 4 } else { 1 } {
            self.frames_in_flight += 1;
            self.device.submit(drive, Write::Frame(std::mem::take(&mut self.frame)), bytes + BLOCK, self.now_ns);
        }
    }

    fn write_back(&mut self, drive: Drive, load: Workload) {
        let window = self.plan.background_bytes(0, self.usage());
        let due_from = if load.backlog > FRAME_BYTES { 0.3 } else { 0.6 };
        while self.usage() > due_from && self.writing_back < window {
            if load.backlog < self.plan.spill_below {
                self.writing_back += FRAME_BYTES;
                self.traffic.spilled_bytes += FRAME_BYTES as u64;
                self.device.submit(drive, Write::Back(0), FRAME_BYTES, self.now_ns);
                self.device.submit(drive, Write::Back(FRAME_BYTES), FRAME_BYTES, self.now_ns);
            } else {
                let bytes = load.backlog.min(window);
                self.writing_back += bytes;
                self.device.submit(drive, Write::Back(bytes), bytes + BLOCK, self.now_ns);
            }
        }
    }
}

/// A write to an open, recycled file.
pub(crate) fn candidate(bytes: usize) -> Candidate {
    Candidate {
        bytes,
        backlog: 0,
        is_closed: false,
        is_unwritten: false,
        flush: Flush::None,
        outstanding: 0,
        block_bytes: BLOCK,
    }
}
