//! The limits and state of one class of work. No clock and no I/O.

use super::need::{Need, duration_ns};
use std::ops::RangeInclusive;

const PIECE_ALIGNMENT: u64 = 64 << 10;
/// A class that is behind runs fast enough to make up its deficit this many times a second.
const CATCH_UPS_PER_SECOND: u64 = 64;
/// Its pieces grow to an eighth of the deficit, up to this.
const CATCH_UP_PIECE_MAX: u64 = 64 << 20;
/// How much unused rate a class may save up: enough to make up for a pause.
const SAVINGS_NS: u64 = 40_000_000;
/// How much lost time a job under the default cap may make up.
const SOFT_CAP_ARREARS_NS: u64 = 1_000_000_000;
const DELAY_WINDOW_NS: u64 = 50_000_000;

/// Rates are in bytes per second.
#[derive(Debug, Default)]
pub(crate) struct Lane {
    /// The rate that it gets even if that delays appends; `None` if it is not paced.
    pub rate_min: Option<u64>,
    rate_max: Option<u64>,
    /// Whether `rate_max` applies only beside appends, and without a deficit.
    has_soft_cap: bool,
    /// See [`Backlog::deficit`](super::backlog::Backlog::deficit).
    deficit: u64,
    pub(super) need: Need,
    /// The earliest time at which the next piece falls due. Saved-up rate is spent at twice the needed rate, not at
    /// once.
    pub(super) next_due_ns: u64,
    piece_limits: (u64, u64),
    piece_bytes: u64,
    /// The average duration of a piece.
    pub(super) piece_ns: u64,
    /// Pieces since the last paced one. Each doubles the size, so a short lull causes no long piece.
    pub(super) idle_pieces: u32,
    pub(super) running: u32,
    pub(super) starts: u64,
    /// The next free start time that the surplus allows.
    pub(super) free_ns: u64,
    /// No piece starts on the surplus before this time, which keeps a distance from the previous start.
    pub(super) next_start_ns: u64,
    /// The latest retry time among the pieces that are due but wait for running ones to end.
    pub(super) last_retry_ns: u64,
    capped_until_ns: u64,
    /// When its last piece ended.
    pub(super) finished_ns: u64,
    pub(super) rate: u64,
    pub(super) delayed_windows: u64,
    delayed_window: u64,
}

impl Lane {
    pub(crate) fn new(piece: RangeInclusive<u64>, rate_min: Option<u64>, rate_max: Option<u64>) -> Lane {
        Lane { rate_min, rate_max, piece_bytes: *piece.start(), piece_limits: piece.into_inner(), ..Lane::default() }
    }

    pub(crate) fn with_soft_cap(self, has_soft_cap: bool) -> Lane {
        Lane { has_soft_cap, ..self }
    }

    /// Sets the need from the deficit, and from the rate at which new work is known to arrive.
    pub(crate) fn set_demand(&mut self, deficit: u64, rate: u64) {
        self.deficit = deficit;
        self.need.set_rate(self.guaranteed_rate().max(rate), SAVINGS_NS);
    }

    pub(crate) fn guaranteed_rate(&self) -> u64 {
        self.rate_min.unwrap_or(u64::MAX).saturating_add(self.deficit.saturating_mul(CATCH_UPS_PER_SECOND))
    }

    /// Work that is `owed_bytes` behind its need takes larger pieces, or it might never catch up with one piece at a
    /// time.
    pub(crate) fn piece_bytes(&self, is_busy: bool, owed_bytes: u64) -> u64 {
        let aligned = |bytes| bytes - bytes % PIECE_ALIGNMENT;
        let paced = aligned(self.piece_bytes.max(owed_bytes / 4));
        let usual = match self.rate_min {
            Some(_) if is_busy => paced,
            Some(_) => paced << self.idle_pieces,
            None => u64::MAX,
        };
        usual.min(self.piece_limits.1).max(aligned(self.deficit / 8).min(CATCH_UP_PIECE_MAX))
    }

    /// The piece for a reader with this need. Beside others, one whose log grows slowly spends its savings in small ones.
    pub(super) fn read_bytes(&self, is_busy: bool, need: Need, now_ns: u64) -> u64 {
        let mut owed_bytes = need.owed_bytes(now_ns);
        if self.running > 1 || now_ns < self.last_retry_ns {
            owed_bytes = owed_bytes.min(need.rate() / 4);
        }
        self.piece_bytes(is_busy, owed_bytes)
    }

    /// Moves the size of pieces towards one that takes `target_ns`.
    pub(super) fn adapt(&mut self, bytes: u64, took_ns: u64, target_ns: u64) {
        // A moving average that one stall hardly moves.
        let average_ns = self.piece_ns;
        self.piece_ns =
            if average_ns == 0 { took_ns } else { (7 * average_ns + took_ns.min(3 * average_ns)).div_ceil(8) };
        if (self.piece_bytes / 2..2 * self.piece_bytes).contains(&bytes) {
            let sixteenths = if took_ns > target_ns { 14 } else { 17 };
            self.piece_bytes = (self.piece_bytes / 16 * sixteenths).clamp(self.piece_limits.0, self.piece_limits.1);
        }
    }

    /// The highest rate that it may have now.
    fn cap(&self) -> Option<u64> {
        self.rate_max.filter(|_| !self.has_soft_cap || self.deficit == 0)
    }

    fn arrears_ns_max(&self) -> u64 {
        if self.has_soft_cap { SOFT_CAP_ARREARS_NS } else { super::gap::CONGESTION_NS_MAX }
    }

    /// Whether it is near enough to its cap to make up for a further wait.
    pub(super) fn is_near_cap(&self, now_ns: u64) -> bool {
        self.cap().is_some() && now_ns < self.capped_until_ns + self.arrears_ns_max() / 2
    }

    /// Whether a drive without appends leaves it uncapped.
    pub(super) fn has_soft_cap(&self) -> bool {
        self.has_soft_cap
    }

    /// Returns when the cap lets this piece start, which may be in the past.
    pub(crate) fn charge_cap(&mut self, bytes: u64, now_ns: u64) -> u64 {
        let Some(rate) = self.cap() else { return now_ns };
        // A running job makes up for the time that it left to appends. An idle one saves nothing.
        let is_running = now_ns <= self.finished_ns + SAVINGS_NS;
        let arrears_ns = if is_running { self.arrears_ns_max() } else { 0 };
        let start_ns = self.capped_until_ns.max(now_ns.saturating_sub(arrears_ns));
        self.capped_until_ns = start_ns + duration_ns(bytes, rate);
        start_ns
    }

    pub(super) fn note_delay(&mut self, now_ns: u64) {
        let window = now_ns / DELAY_WINDOW_NS;
        self.delayed_windows += u64::from(std::mem::replace(&mut self.delayed_window, window) != window);
    }
}
