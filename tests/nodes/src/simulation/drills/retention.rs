//! Age and size limits from every source, with pins, wrong clocks and a metadata service that fails.

use super::registry::{FORGET_OUTAGES, LOOKUP_OUTAGES};
use super::rig::{DAY, MINUTE, Rig};
use super::watched::{Draft, MARKER_BYTES, Name, Segment, View, Watched};
use crate::kernel::{now, set_clock_ahead};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use std::sync::Arc;
use std::time::Duration;
use strandline::{Offset, PolicyChange, Topic};
use strandline_embed::{Bound, Policy, RetentionRules};
use strandline_sweeper::decide::Pin;
use strandline_testkit::Random;

/// An upper bound of a record's headers.
const HEADER_BYTES: u64 = 200;
/// The size of a rewritten segment without records.
const REWRITTEN_BYTES: u64 = 128;

/// The limits in force for one log.
#[derive(Clone, Debug, Default)]
struct Rules {
    age: Option<Duration>,
    bytes: Option<u64>,
    roll_age: Option<Duration>,
    is_kafka: bool,
    /// The active segment's timestamps are then unknown until it is as old as the limit.
    has_restarted: bool,
    /// The first offset and the byte limit of each.
    pins: Vec<(u64, u64)>,
}

/// Times are known only within bounds, so the model says what must be deleted, and what may be.
#[derive(Clone, Copy)]
enum Side {
    Must(Duration),
    May(Duration),
    /// What must be deleted while the clock is in doubt.
    MustBySize,
}

impl Side {
    fn exceeds(self, since: std::ops::Range<Duration>, limit: Option<Duration>) -> bool {
        match (self, limit) {
            (Side::Must(at), Some(limit)) => at > since.end + limit + Duration::from_secs(1),
            (Side::May(at), Some(limit)) => at > since.start + limit,
            _ => false,
        }
    }
}

impl Rules {
    fn is_old(&self, log: &Watched, segment: &Segment, side: Side) -> bool {
        if self.is_kafka {
            let records = &log.records[segment.offsets.start as usize..segment.offsets.end as usize];
            let newest = records.iter().map(|record| record.at - record.draft.backdated).max().unwrap_or_default();
            return side.exceeds(newest..newest, self.age);
        }
        log.sealed(segment).is_some_and(|sealed| side.exceeds(sealed, self.age))
    }

    /// Whether the active segment is sealed.
    fn rolls(&self, log: &Watched, view: &View, side: Side) -> bool {
        let Some(active) = view.segments.last().filter(|segment| !segment.is_sealed) else { return false };
        let opened = log.records[active.offsets.start as usize].at;
        // A quiet log rolls at its age limit too, unless it never rolls by age.
        let roll_age = self.roll_age.map(|roll_age| self.age.unwrap_or(roll_age).min(roll_age).max(MINUTE));
        let is_old = match side {
            Side::May(_) => self.is_old(log, active, side),
            _ if self.has_restarted && !side.exceeds(opened..opened, self.age) => false,
            _ => view.segments.iter().all(|segment| self.is_old(log, segment, side)),
        };
        side.exceeds(opened..opened, roll_age) || (self.is_kafka && (is_old || self.bytes == Some(0)))
    }

    /// Where a log starts that had this view.
    fn start(&self, log: &Watched, view: &View, side: Side) -> u64 {
        let rolls = self.rolls(log, view, side);
        let sealed = Vec::from_iter(view.segments.iter().filter(|segment| segment.is_sealed || rolls));
        let total: u64 = view.segments.iter().map(|segment| segment.bytes).sum();
        let mut newer: u64 = sealed.iter().map(|segment| segment.bytes).sum();
        let unsealed = total - newer;
        // A segment can be shortened before the roll adds to the newer ones.
        let rolled = view.segments.last().filter(|_| rolls && !matches!(side, Side::May(_)));
        let rolled = rolled.map_or(0, |segment| segment.bytes);
        let mut due = Vec::new();
        let mut cut = None;
        for segment in sealed {
            newer -= segment.bytes;
            let is_large = self.bytes.is_some_and(|limit| {
                if self.is_kafka { newer + unsealed >= limit } else { newer + segment.bytes > limit }
            });
            if !self.is_old(log, segment, side) {
                cut = if is_large { self.shortened_to(log, segment, newer.saturating_sub(rolled), side) } else { None };
                if !is_large || cut.is_some() {
                    break;
                }
            }
            due.push(segment);
        }
        let mut start = cut.or(due.last().map(|segment| segment.offsets.end)).unwrap_or(0);
        for (from, limit) in &self.pins {
            let mut held = 0;
            for segment in due.iter().rev() {
                held += segment.bytes;
                if segment.offsets.end <= *from || held > *limit {
                    break;
                }
                start = start.min(segment.offsets.start);
            }
        }
        start.max(view.start)
    }

    /// If a segment's expiry would leave less than half of the size limit, only its first records are deleted.
    fn shortened_to(&self, log: &Watched, segment: &Segment, newer: u64, side: Side) -> Option<u64> {
        let limit = self.bytes?;
        let is_pinned = self.pins.iter().any(|(from, _)| *from < segment.offsets.end);
        if self.is_kafka || newer >= limit / 2 || is_pinned {
            return None;
        }
        let Side::May(_) = side else { return Some(segment.offsets.start + 1) };
        let bytes_at = |offset: u64| log.records[offset as usize].draft.bytes as u64 + HEADER_BYTES;
        let mut cut = segment.offsets.end;
        if segment.offsets.clone().all(|offset| bytes_at(offset) < limit / 4) {
            let mut kept = newer + REWRITTEN_BYTES;
            while kept < limit / 2 && cut > segment.offsets.start {
                cut -= 1;
                kept += bytes_at(cut);
            }
        }
        Some(cut)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Binding {
    Own,
    Global,
    Undefined,
}

/// The sources of a topic's limits, most specific first.
#[derive(Debug)]
struct Sources {
    binding: Binding,
    own: Policy,
    global: Policy,
    settings: Policy,
    backstop: Option<Duration>,
}

impl Sources {
    fn rules(&self, binding: Binding) -> Rules {
        let layers = match binding {
            Binding::Own => vec![&self.own, &self.global, &self.settings],
            Binding::Global => vec![&self.global, &self.settings],
            Binding::Undefined => return Rules { age: self.backstop, ..Rules::default() },
        };
        let value = |field: fn(&Policy) -> Bound| match layers
            .iter()
            .map(|policy| field(policy))
            .find(|bound| *bound != Bound::Inherit)
        {
            Some(Bound::Is(value)) => Some(value),
            _ => None,
        };
        Rules {
            age: value(|policy| policy.max_age_ms).map(Duration::from_millis),
            bytes: value(|policy| policy.max_bytes),
            roll_age: value(|policy| policy.segment_max_age_ms).map(Duration::from_millis),
            is_kafka: layers.iter().find_map(|policy| policy.rules()) == Some(RetentionRules::Kafka),
            ..Rules::default()
        }
    }
}

struct Subject {
    log: Watched,
    sources: Sources,
    pins: Vec<(u64, u64)>,
}

/// What holds retention back for a while.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Obstacle {
    None,
    DryRun,
    Hold,
    Registry,
    ClockAhead(Duration),
}

impl Subject {
    fn check(&mut self, rig: &Rig, since: Duration, obstacle: Obstacle) {
        let before = self.log.view.clone();
        self.log.observe(rig);
        let log = &self.log;
        let has_restarted = rig.restarts > 0;
        let rules = Rules { pins: self.pins.clone(), has_restarted, ..self.sources.rules(self.sources.binding) };
        let must = if matches!(obstacle, Obstacle::ClockAhead(_)) { Side::MustBySize } else { Side::Must(since) };
        let may = Side::May(now());
        let mut least = rules.start(log, &before, must);
        let mut grown = before.clone();
        if let Some(active) = grown.segments.last_mut().filter(|segment| !segment.is_sealed) {
            active.bytes += MARKER_BYTES;
        }
        let mut most = rules.start(log, &grown, may);
        let is_due = least > before.start;
        match obstacle {
            Obstacle::None => self.note_checks(&rules, &before, must),
            Obstacle::ClockAhead(jump) => {
                Check::ClockJump.note_if(rules.start(log, &before, Side::Must(since + jump)) > most)
            }
            Obstacle::DryRun | Obstacle::Hold => {
                if obstacle == Obstacle::Hold { Check::Hold } else { Check::DryRun }.note_if(is_due);
                least = before.start;
                most = before.start;
            }
            Obstacle::Registry => {
                Check::Registry.note_if(is_due);
                least = before.start;
                // The service lists segments, so it is not asked about a trim within one.
                most = most.min(before.segments.first().map_or(0, |first| first.offsets.end - 1)).max(least);
            }
        }
        let why = (&rules, obstacle, &self.sources, &before);
        log.check_start(least, most, why);
        if let Some(active) = before.segments.last().filter(|segment| !segment.is_sealed) {
            let must_roll = rules.rolls(log, &before, must) && obstacle == Obstacle::None;
            Check::Roll.note_if(must_roll);
            match log.sealed(active) {
                Some(_) if !rules.rolls(log, &before, may) => Rule::WrongRoll.fail(format!("it rolls under {why:?}")),
                None if must_roll => Rule::WrongRoll.fail(format!("it does not roll under {why:?}")),
                _ => {}
            }
        }
        log.check_whole(rig);
    }

    fn note_checks(&self, rules: &Rules, before: &View, side: Side) {
        let start = |rules: &Rules| rules.start(&self.log, before, side);
        let least = start(rules);
        let is_due = least > before.start;
        let inherited = start(&self.sources.rules(Binding::Global));
        Check::AgeLimit.note_if(start(&Rules { age: None, ..rules.clone() }) < least);
        Check::SizeLimit.note_if(start(&Rules { bytes: None, ..rules.clone() }) < least);
        Check::Pin.note_if(start(&Rules { pins: Vec::new(), ..rules.clone() }) > least);
        Check::KafkaRules.note_if(is_due && rules.is_kafka);
        match self.sources.binding {
            Binding::Own => {
                let is_off = [self.sources.own.max_age_ms, self.sources.own.max_bytes].contains(&Bound::Off);
                Check::LimitOff.note_if(is_off && inherited > least);
            }
            Binding::Global => Check::InheritedLimit.note_if(is_due),
            Binding::Undefined => {
                Check::UndefinedPolicy.note_if(inherited > least);
                Check::Backstop.note_if(is_due);
            }
        }
    }
}

fn draw_age(random: &mut Random) -> Duration {
    MINUTE * random.pick(&[0, 20, 90, 200, 400, 700, 1_500])
}

/// Often exactly at the size of the newest segments, or just beside it.
fn draw_bytes(view: &View, random: &mut Random) -> u64 {
    let skipped = random.below(2);
    let newest = view.segments.iter().rev().skip(skipped).take(random.below(view.segments.len() + 1));
    let bytes: u64 = newest.map(|segment| segment.bytes).sum();
    (bytes + random.pick(&[1, 1, 1, 0, 0, 2, 700])).saturating_sub(1)
}

fn draw_policy(view: &View, random: &mut Random) -> Policy {
    let mut bound = |value: fn(&View, &mut Random) -> u64| match random.below(5) {
        0 | 1 => Bound::Inherit,
        2 => Bound::Off,
        _ => Bound::Is(value(view, random)),
    };
    let policy = Policy {
        max_age_ms: bound(|_, random| draw_age(random).as_millis() as u64),
        max_bytes: bound(draw_bytes),
        segment_max_age_ms: bound(|_, random| (HOUR * random.pick(&[1, 5, 100])).as_millis() as u64),
        ..Policy::default()
    };
    match random.below(8) {
        0 => policy.with_rules(RetentionRules::Kafka),
        1 => policy.with_rules(RetentionRules::default()),
        _ => policy,
    }
}

/// Returns the limits of the settings file, and the backstop.
fn draw_settings(rig: &mut Rig, random: &mut Random) -> (Policy, Option<Duration>) {
    let mut settings = Policy::default().with_segment_max_age(DAY * 300);
    if random.one_in(3) {
        let age = draw_age(random);
        rig.set_time("retention.max_age_ms", age);
        settings = settings.with_max_age(age);
    }
    if random.one_in(3) {
        let bytes = random.pick(&[0, 5_000, 20_000]);
        rig.set("retention.max_bytes", bytes);
        settings = settings.with_max_bytes(bytes);
    }
    if random.one_in(8) {
        rig.set("retention.rules", "kafka");
        return (settings.with_rules(RetentionRules::Kafka), None);
    }
    let backstop = random.one_in(2).then(|| draw_age(random) + HOUR);
    if let Some(age) = backstop {
        rig.set_time("retention.backstop_max_age", age);
    }
    (settings, backstop)
}

/// Writes segments of different sizes and ages, under policies that keep everything.
fn fill(rig: &mut Rig, random: &mut Random) -> Vec<Watched> {
    let keep = Policy::default().without_max_age().without_max_bytes().without_segment_max_age();
    let mut logs = Vec::new();
    for topic in ["first", "second", "third"] {
        let policy = keep.clone();
        rig.call(move |store| store.create_topic(topic, 1, &policy).map(drop));
        rig.change_policy(PolicyChange::Define { name: topic.to_owned(), fields: (&keep).into() });
        let name = topic.to_owned();
        rig.change_policy(PolicyChange::Bind { topic: Topic::new(topic).expect("a name"), name });
        logs.push(Watched::new(Name(topic, 0)));
    }
    let rounds = 2 + random.below(5);
    for round in 1..=rounds {
        for log in &mut logs {
            for _ in 0..random.pick(&[1, 1, 2, 3, 12]) {
                let backdated = HOUR * random.pick(&[0, 0, 0, 3, 20]);
                log.append(rig, &[Draft { backdated, ..Draft::of(random.pick(&[16, 400, 1_000])) }]);
            }
            if round < rounds || random.one_in(3) {
                log.seal(rig);
            }
        }
        rig.advance(MINUTE * random.pick(&[0, 30, 70, 130]));
    }
    for log in &mut logs {
        log.observe(rig);
    }
    logs
}

/// Returns the first offset and the byte limit of each pin.
fn draw_pins(rig: &mut Rig, log: &Watched, named_max: u64, random: &mut Random) -> Vec<(u64, u64)> {
    let mut pins = Vec::new();
    let name = log.name;
    while random.one_in(4) {
        let from = random.below_u64(log.end());
        // The engine's pins do not outlast a restart.
        if rig.is_steady && pins.is_empty() && random.one_in(2) {
            log.pin(rig, from);
            pins.push((from, u64::MAX));
            continue;
        }
        let bytes_max = if random.one_in(2) { 1 << 30 } else { draw_bytes(&log.view, random) };
        let pin = Pin { holder: format!("export{}", pins.len()), from: Offset(from), bytes_max };
        let id = log.id(rig);
        rig.pins.push((id.clone(), pin.clone()));
        rig.call(move |store| store.with_drive_of(name.0, name.1, |_, sweeper| sweeper.pins().hold(&id, pin)));
        pins.push((from, bytes_max.min(named_max)));
    }
    pins
}

fn release(rig: &Rig, subject: &Subject) {
    let name = subject.log.name.0.to_owned();
    let change = match subject.sources.binding {
        Binding::Own => PolicyChange::Define { name, fields: (&subject.sources.own).into() },
        Binding::Global => PolicyChange::Unbind { topic: Topic::new(name).expect("a name") },
        Binding::Undefined => PolicyChange::Delete { name, forced: true },
    };
    rig.change_policy(change);
}

fn rest_and_check(rig: &mut Rig, subjects: &mut [Subject], obstacle: Obstacle) {
    let since = now();
    rig.rest();
    for subject in subjects {
        subject.check(rig, since, obstacle);
    }
}

fn jump_clock(rig: &mut Rig, subjects: &mut [Subject], random: &mut Random) {
    let jump = random.pick(&[HOUR * 2, DAY * 400]);
    set_clock_ahead(jump);
    rig.notice_jump();
    rest_and_check(rig, subjects, Obstacle::ClockAhead(jump));
    set_clock_ahead(Duration::ZERO);
}

pub(crate) fn run(random: &mut Random) {
    let has_registry = random.one_in(3);
    let mut rig = if has_registry { Rig::new(1, random) } else { Rig::draw(random) };
    rig.registry = has_registry.then(Arc::default);
    let (settings, backstop) = draw_settings(&mut rig, random);
    let caps = (random.pick(&[2, 3, 128]), random.pick(&[1, 2, 16]));
    let pin_limit = random.pick(&[3_000, 1 << 30]);
    let is_dry_run = random.one_in(16);
    rig.set("retention.segments_per_pass", caps.0);
    rig.set("retention.segments_per_log", caps.1);
    rig.set("retention.pin_bytes_max", pin_limit);
    rig.set("retention.dry_run", is_dry_run);
    rig.open();
    let logs = fill(&mut rig, random);
    let global = draw_policy(&logs[0].view, random);
    rig.change_policy(PolicyChange::SetGlobal { fields: (&global).into() });
    let mut subjects = Vec::new();
    for log in logs {
        let binding = random.pick(&[Binding::Own, Binding::Own, Binding::Own, Binding::Global, Binding::Undefined]);
        let own = draw_policy(&log.view, random);
        let sources = Sources { binding, own, global: global.clone(), settings: settings.clone(), backstop };
        let pins = draw_pins(&mut rig, &log, pin_limit, random);
        subjects.push(Subject { log, sources, pins });
    }
    let usual = if is_dry_run { Obstacle::DryRun } else { Obstacle::None };
    let registry = rig.registry.clone();
    if let Some(registry) = &registry {
        registry.lock().caps = Some(caps);
        registry.lock().outage = Some(random.pick(&[&LOOKUP_OUTAGES[..], &FORGET_OUTAGES[..]].concat()));
    }
    let is_held = registry.is_none() && random.one_in(4);
    if is_held {
        rig.hold(Some(Policy::default()));
    }
    for subject in &subjects {
        release(&rig, subject);
    }
    if is_held {
        rest_and_check(&mut rig, &mut subjects, Obstacle::Hold);
        rig.hold(None);
    }
    if let Some(registry) = &registry {
        rest_and_check(&mut rig, &mut subjects, if is_dry_run { usual } else { Obstacle::Registry });
        registry.lock().outage = None;
        let listed = registry.lock().segments.len();
        rest_and_check(&mut rig, &mut subjects, usual);
        Check::PassCap.note_if(listed > registry.lock().segments.len() + caps.0.min(3 * caps.1));
    } else {
        rest_and_check(&mut rig, &mut subjects, usual);
    }
    if !is_dry_run && random.one_in(2) {
        jump_clock(&mut rig, &mut subjects, random);
    }
    for _ in 0..2 {
        rig.advance(MINUTE * random.pick(&[25, 100, 300, 600]));
        rest_and_check(&mut rig, &mut subjects, usual);
    }
    rig.close();
}
