//! When each piece of background I/O starts: once its need makes it due, or earlier in a slot of the surplus.
//! No clock and no I/O.

use super::budget::Budget;
use super::lane::Lane;
use super::need::{Need, bytes_per_second, duration_ns};
use super::{CLASSES, Class, gap};
use std::ops::Range;

/// Limits the pause after a piece, so that one stalled piece does not stop its class for long.
const SPACING_NS_MAX: u64 = 100_000_000;
/// Many readers can be due at once, and must not fill the device's queue.
const DUE_RUNNING: u32 = 2;
/// The limit for pieces that would lose some of their guaranteed rate by waiting.
const DUE_RUNNING_MAX: u32 = 16;
const RETRY_NS_MIN: u64 = 100_000;

/// A piece that waits to start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    class: Class,
    bytes: u64,
    due_ns: u64,
    /// How long after it is due it can start without falling behind.
    slack_ns: u64,
    /// When its caller starts to lose some of its own guaranteed rate.
    deadline_ns: u64,
    slot_ns: u64,
    /// How many pieces of its class had started when it last took a slot.
    seen_starts: Option<u64>,
    /// Whether it is due, and waits only for other pieces to end.
    is_queued: bool,
}

impl Ticket {
    /// When to call [`Timeline::may_start`].
    pub(crate) fn wake_ns(&self) -> u64 {
        self.due_ns.min(self.slot_ns)
    }
}

#[derive(Debug)]
pub(crate) struct Timeline {
    pub budget: Budget,
    lanes: [Lane; CLASSES],
    quiet_at_ns: u64,
}

impl Default for Timeline {
    /// Paces nothing.
    fn default() -> Timeline {
        Timeline::new(0, Default::default())
    }
}

impl Timeline {
    /// `lanes` are in the order of [`Class`].
    pub(crate) fn new(budget_ns: u64, lanes: [Lane; CLASSES]) -> Timeline {
        Timeline { budget: Budget::new(budget_ns), lanes, quiet_at_ns: 0 }
    }

    pub(crate) fn lane(&mut self, class: Class) -> &mut Lane {
        &mut self.lanes[class as usize]
    }

    /// The time from the start of a piece to the next slot.
    fn spacing_ns(&self, piece_ns: u64) -> u64 {
        ((piece_ns as f64 / self.budget.surplus()) as u64).min(SPACING_NS_MAX)
    }

    /// Queues a piece. `own` is the need of its caller, which applies beside that of the class.
    pub(crate) fn request(&mut self, class: Class, bytes: u64, own: &mut Need, now_ns: u64) -> Ticket {
        self.budget.note_activity(class, now_ns);
        let due_ns = self.budget.after_pause(own.due_ns(now_ns).max(now_ns));
        let mut ticket = Ticket {
            class,
            bytes,
            due_ns,
            slack_ns: 0,
            deadline_ns: 0,
            slot_ns: now_ns,
            seen_starts: None,
            is_queued: false,
        };
        self.reserve(&mut ticket, now_ns, now_ns);
        own.charge(bytes, ticket.wake_ns(), now_ns);
        ticket.deadline_ns = own.deadline_ns();
        ticket
    }

    /// Takes the first free slot from `from_ns` on, unless a need makes the piece due before it.
    fn reserve(&mut self, ticket: &mut Ticket, from_ns: u64, now_ns: u64) {
        let spacing_ns = self.spacing_ns(self.lanes[ticket.class as usize].piece_ns);
        let lane = &mut self.lanes[ticket.class as usize];
        ticket.slot_ns = self.budget.after_pause(from_ns.max(lane.free_ns).max(lane.next_start_ns));
        let shared_due_ns = self.budget.after_pause(lane.need.due_ns(now_ns).max(lane.next_due_ns).max(now_ns));
        // A piece that has a slot does not also fall due by its class's need, or a stall would release all at once.
        // That need is left for callers that have none of their own.
        if shared_due_ns < ticket.wake_ns() {
            ticket.due_ns = shared_due_ns;
            lane.need.charge(ticket.bytes, shared_due_ns, now_ns);
            ticket.slack_ns = duration_ns(ticket.bytes, lane.need.rate()) / 2;
            lane.next_due_ns = shared_due_ns + ticket.slack_ns;
        } else if ticket.slot_ns < ticket.due_ns {
            lane.free_ns = ticket.slot_ns + spacing_ns;
            // Behind a piece that does not end, slots are of no use, and must not put off the need.
            if ticket.seen_starts.replace(lane.starts) != Some(lane.starts) {
                lane.need.charge(ticket.bytes, ticket.slot_ns, now_ns);
            }
        }
        if ticket.wake_ns() > from_ns {
            lane.note_delay(from_ns);
        }
        if ticket.slot_ns > from_ns {
            self.budget.note_wait();
        }
    }

    /// The time within which a piece can wait for a gap between commits without slowing its class. Empty if it cannot.
    pub(crate) fn start_time(&self, ticket: &Ticket, now_ns: u64) -> Range<u64> {
        let from_ns = ticket.wake_ns().max(now_ns);
        let rests_anyway = self.budget.surplus() < 1.0 || self.lanes[ticket.class as usize].is_near_cap(now_ns);
        let wait_ns = if rests_anyway && !ticket.is_queued { gap::CONGESTION_NS_MAX } else { 0 };
        from_ns..(from_ns + wait_ns).min(ticket.due_ns.saturating_add(ticket.slack_ns))
    }

    /// Whether the piece may start now. If not, the ticket says when to ask again.
    pub(crate) fn may_start(&mut self, ticket: &mut Ticket, now_ns: u64) -> bool {
        let (surplus, lane) = (self.budget.surplus(), &mut self.lanes[ticket.class as usize]);
        if now_ns >= ticket.due_ns {
            let can_wait = now_ns + 4 * lane.piece_ns < ticket.deadline_ns;
            let running_max =
                if can_wait { (surplus as u32).clamp(DUE_RUNNING, DUE_RUNNING_MAX) } else { DUE_RUNNING_MAX };
            if lane.running < running_max && (ticket.is_queued || now_ns >= lane.last_retry_ns) {
                return true;
            }
            // Those that have to wait take turns at trying again.
            let interval_ns = (lane.piece_ns / u64::from(2 * DUE_RUNNING_MAX)).clamp(10_000, 250_000);
            lane.last_retry_ns = lane.last_retry_ns.max(now_ns) + interval_ns;
            *ticket = Ticket { due_ns: lane.last_retry_ns, slot_ns: u64::MAX, is_queued: true, ..*ticket };
        }
        if now_ns < ticket.slot_ns {
            return false;
        }
        // After a stall, or a drop of the surplus, the slots that were reserved are too close together.
        let is_full = f64::from(lane.running) >= surplus;
        if !is_full && now_ns >= lane.next_start_ns {
            return true;
        }
        let from_ns = now_ns + if is_full { lane.piece_ns.max(RETRY_NS_MIN) } else { 0 };
        self.budget.note_wait();
        self.reserve(ticket, from_ns, now_ns);
        false
    }

    pub(crate) fn start(&mut self, class: Class, now_ns: u64) {
        let next_start_ns = now_ns + self.spacing_ns(self.lanes[class as usize].piece_ns) / 2;
        let lane = self.lane(class);
        lane.running += 1;
        lane.starts += 1;
        lane.next_start_ns = lane.next_start_ns.max(next_start_ns);
    }

    /// Records a piece that ran during `time`.
    pub(crate) fn finish(&mut self, class: Class, bytes: u64, time: Range<u64>, is_paced: bool) {
        let took_ns = time.end.saturating_sub(time.start);
        let spacing_ns = if is_paced { self.spacing_ns(took_ns) } else { 0 };
        let target_ns = self.budget.piece_ns();
        self.budget.note_work(class, took_ns);
        self.quiet_at_ns = time.end + self.budget.aftereffect_ns();
        let lane = self.lane(class);
        lane.running -= 1;
        lane.finished_ns = time.end;
        lane.rate = bytes_per_second(bytes, spacing_ns.min(duration_ns(bytes, lane.guaranteed_rate())).max(took_ns));
        lane.idle_pieces = if is_paced { 0 } else { (lane.idle_pieces + 1).min(8) };
        if is_paced {
            lane.adapt(bytes, took_ns, target_ns);
            lane.free_ns = lane.free_ns.max(time.start + spacing_ns);
            self.budget.note_activity(class, time.end);
        }
    }

    /// Records I/O that bypassed the scheduler. More of it is probably in flight, and takes as long.
    pub(crate) fn note_unpaced(&mut self, class: Class, time: Range<u64>) {
        let took_ns = time.end.saturating_sub(time.start);
        self.budget.note_work(class, took_ns);
        self.quiet_at_ns = self.quiet_at_ns.max(time.end + took_ns.min(SPACING_NS_MAX) + self.budget.aftereffect_ns());
    }

    /// Appends that arrive from then on feel no background work, until the next piece starts.
    pub(crate) fn quiet_from_ns(&self) -> u64 {
        if self.lanes.iter().any(|lane| lane.running > 0) { u64::MAX } else { self.quiet_at_ns }
    }
}

#[cfg(test)]
mod tests;
