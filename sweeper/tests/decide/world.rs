//! The model for random histories, with the true state of the logs, a simulated disk and clocks that can be wrong.

use super::common::{NOW, STORE, kept, log_id, policy_name};
use std::collections::{BTreeMap, BTreeSet};
use strandline::id::{Generation, SegmentId, Seq, Uid};
use strandline::policy::{Bound, Policy};
use strandline::{LogId, Offset};
use strandline_sweeper::decide::*;
use strandline_testkit::Random;

/// A segment with its true seal time, regardless of clock errors.
pub(crate) struct WorldSegment {
    pub segment: Segment,
    pub sealed_true_ms: u64,
    /// Whether the clock was right when it was sealed.
    pub is_stamp_right: bool,
}

pub(crate) struct WorldLog {
    pub id: LogId,
    pub segments: Vec<WorldSegment>,
    pub next: u32,
    pub policy: Option<&'static str>,
}

/// The state of the model.
pub(crate) struct World {
    pub random: Random,
    pub logs: Vec<WorldLog>,
    pub disk: BTreeMap<DirectoryName, Entry>,
    pub policies: Policies,
    pub global: Global,
    /// The age limit for topics whose policy is undefined.
    pub backstop: Option<u64>,
    /// The true time, in Unix ms.
    pub true_ms: u64,
    pub booted_ms: u64,
    /// The wall clock's error: now, and when the guard last accepted the time at a start or a confirmation.
    pub wrong_ms: i64,
    pub anchor_wrong_ms: i64,
    pub guard: ClockGuard,
}

/// Topics that look like each other's segments.
const TOPICS: [&[u8]; 5] = [b"a", b"a-r0-s0", b"x-r1-s2", b"\xff/", b"g2gC"];
const POLICIES: [&str; 3] = ["short", "long", "gone"];

impl World {
    pub(crate) fn new(seed: u64) -> World {
        let at = ClockReading { wall_ms: NOW, boot_ms: 0 };
        World {
            random: Random::new(seed),
            logs: Vec::new(),
            disk: BTreeMap::new(),
            policies: Policies::new(),
            global: Global::default(),
            backstop: None,
            true_ms: NOW,
            booted_ms: NOW,
            wrong_ms: 0,
            anchor_wrong_ms: 0,
            guard: ClockGuard::open(at, None),
        }
    }

    pub(crate) fn reading(&self) -> ClockReading {
        let wall_ms = self.true_ms.saturating_add_signed(self.wrong_ms);
        ClockReading { wall_ms, boot_ms: self.true_ms - self.booted_ms }
    }

    /// Every segment that truly exists.
    pub(crate) fn live(&self) -> impl Iterator<Item = SegmentId> + '_ {
        self.logs
            .iter()
            .flat_map(|log| log.segments.iter().map(|one| SegmentId { log: log.id.clone(), seq: one.segment.seq }))
    }

    /// The logs as a retention pass sees them.
    pub(crate) fn kept(&self) -> Vec<KeptLog> {
        let kept = |log: &WorldLog| {
            let segments = log.segments.iter().map(|one| one.segment.clone()).collect();
            let effective = effective(log.policy, &self.policies, &self.global, self.backstop);
            KeptLog { id: log.id.clone(), ..kept(segments, effective) }
        };
        self.logs.iter().map(kept).collect()
    }

    fn some_log(&mut self) -> Option<usize> {
        if self.logs.is_empty() { None } else { Some(self.random.below(self.logs.len())) }
    }

    fn put_directory(&mut self, id: &SegmentId, evidence: Evidence) {
        let (name, ctime_ms) = (DirectoryName::new(id.to_string()), self.reading().wall_ms);
        self.disk.insert(name.clone(), Entry { name, kind: Kind::Directory, evidence, ctime_ms });
    }

    fn live_evidence(&mut self, id: &SegmentId) -> Evidence {
        let uid = Uid(u128::from(self.random.below_u64(u64::MAX)));
        Evidence::Live {
            header: FileHeader { store: STORE, uid, segment: id.clone(), generation: Generation::default() },
            opened_at_ms: self.reading().wall_ms,
        }
    }

    /// Appends to a random log, creating the log or its active segment if necessary.
    pub(crate) fn append(&mut self) {
        let id = log_id(self.random.pick(&TOPICS), self.random.below_u64(2) as u32);
        let at = match self.logs.iter().position(|log| log.id == id) {
            Some(at) => at,
            None => {
                self.logs.push(WorldLog { id, segments: Vec::new(), next: 0, policy: None });
                self.logs.len() - 1
            }
        };
        let bytes = self.random.below_u64(50);
        let active = self.logs[at].segments.last_mut().filter(|one| one.segment.state == State::Active);
        match active {
            Some(active) => {
                active.segment.byte_size += bytes;
                active.segment.end = active.segment.end.plus(1);
            }
            None => self.open_segment(at, bytes),
        }
    }

    fn open_segment(&mut self, at: usize, byte_size: u64) {
        let log = &mut self.logs[at];
        let base = log.segments.last().map_or(Offset(0), |one| one.segment.end);
        let seq = Seq::new(log.next).expect("few segments");
        log.next += 1;
        let id = SegmentId { log: log.id.clone(), seq };
        let evidence = self.live_evidence(&id);
        self.put_directory(&id, evidence);
        let opened_at_ms = Some(self.reading().wall_ms);
        let segment =
            Segment { seq, state: State::Active, base, end: base.plus(1), byte_size, opened_at_ms, sealed_at_ms: None };
        self.logs[at].segments.push(WorldSegment { segment, sealed_true_ms: 0, is_stamp_right: false });
    }

    /// Seals the active segment of log `which`, or of a random log.
    pub(crate) fn seal(&mut self, which: Option<usize>) {
        let Some(at) = which.or_else(|| self.some_log()) else { return };
        let (wall_ms, is_stamp_right) = (self.reading().wall_ms, self.wrong_ms.unsigned_abs() <= CLOCK_TOLERANCE_MS);
        let unknown = self.random.one_in(20);
        if let Some(active) = self.logs[at].segments.last_mut().filter(|one| one.segment.state == State::Active) {
            active.segment.state = State::Sealed;
            active.segment.sealed_at_ms = if unknown { None } else { Some(wall_ms) };
            (active.sealed_true_ms, active.is_stamp_right) = (self.true_ms, is_stamp_right);
        }
    }

    /// Advances the true time by a random amount.
    pub(crate) fn wait(&mut self) {
        let step = self.random.pick(&[60_000, 600_000, 3_600_000, 3_600_000, 40 * 3_600_000]);
        self.true_ms += self.random.below_u64(step) + 1;
    }

    /// Sets the wall clock's error to a random value, often 0.
    pub(crate) fn jump(&mut self) {
        let minute = 60_000;
        self.wrong_ms =
            self.random.pick(&[0, 0, 0, 0, 4 * minute, -4 * minute, 90 * minute, -90 * minute, 5_000_000 * minute]);
    }

    /// Restarts the process, sometimes after downtime and a reboot.
    pub(crate) fn restart(&mut self) {
        let sure_ms = self.guard.sure_ms();
        if self.random.one_in(2) {
            self.wait();
            self.booted_ms = self.true_ms;
        }
        self.guard = ClockGuard::open(self.reading(), sure_ms);
        self.anchor_wrong_ms = self.wrong_ms;
    }

    /// Confirms the current wall time, as an operator would.
    pub(crate) fn confirm(&mut self) {
        self.guard.confirm(self.reading());
        self.anchor_wrong_ms = self.wrong_ms;
    }

    pub(crate) fn change_policy(&mut self) {
        let any_bound = |random: &mut Random| match random.below_u64(4) {
            0 => Bound::Inherit,
            1 => Bound::Off,
            _ => Bound::Is(random.pick(&[0, 30, 100, 600_000, 3_600_000])),
        };
        let name = self.random.pick(&POLICIES[..2]);
        let (max_age_ms, max_bytes) = (any_bound(&mut self.random), any_bound(&mut self.random));
        match self.random.below_u64(5) {
            0 => drop(self.policies.remove(name)),
            1 => drop(self.policies.insert(policy_name(name), Policy { max_age_ms, max_bytes, ..Policy::default() })),
            2 => self.global.max_age_ms = self.random.pick(&[None, Some(0), Some(3_600_000)]),
            3 => self.backstop = self.random.pick(&[None, Some(3_600_000)]),
            _ => {
                let policy = self.random.pick(&[None, Some(POLICIES[0]), Some(POLICIES[1]), Some(POLICIES[2])]);
                if let Some(at) = self.some_log() {
                    self.logs[at].policy = policy;
                }
            }
        }
    }

    /// Simulates late repairs of many expired segments, which can leave enough orphans to trip the circuit breaker.
    pub(crate) fn add_many_orphans(&mut self) {
        let Some(at) = self.some_log() else { return };
        for _ in 0..self.random.below_u64(15) {
            let log = &mut self.logs[at];
            let id = SegmentId { log: log.id.clone(), seq: Seq::new(log.next).expect("few segments") };
            log.next += 1;
            let evidence = self.live_evidence(&id);
            self.put_directory(&id, evidence);
        }
    }

    /// Creates an unlisted directory entry, as a late repair, a crash or an operator might.
    pub(crate) fn add_stray(&mut self) {
        let Some(at) = self.some_log() else { return };
        let (log, next) = (self.logs[at].id.clone(), self.logs[at].next);
        let live: BTreeSet<u32> = self.logs[at].segments.iter().map(|one| one.segment.seq.get()).collect();
        let seq = self.random.below_u64(u64::from(next) + 40) as u32;
        let id = SegmentId { log, seq: Seq::new(seq).expect("few segments") };
        let is_dead = seq < next && !live.contains(&seq);
        let ctime_ms = self.reading().wall_ms;
        let mut put = |name: &[u8], kind, evidence| {
            let name = DirectoryName::new(name);
            let entry = Entry { name: name.clone(), kind, evidence, ctime_ms };
            self.disk.entry(name).or_insert(entry);
        };
        match self.random.below_u64(6) {
            0 => put(b"lost+found", Kind::Directory, Evidence::NoHeader),
            1 => put(b"a-r0-s01", Kind::Directory, Evidence::Empty),
            2 if is_dead => put(id.to_string().as_bytes(), Kind::Symlink, Evidence::Empty),
            3 if is_dead => put(id.to_string().as_bytes(), Kind::Directory, Evidence::NoHeader),
            4 if is_dead => put(id.to_string().as_bytes(), Kind::Directory, Evidence::AllZero),
            _ if is_dead => {
                let evidence = self.live_evidence(&id);
                self.put_directory(&id, evidence);
            }
            _ => {}
        }
    }
}
