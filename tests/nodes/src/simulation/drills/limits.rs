//! Retention beside appends: how segments follow a size limit, and which time they get under a wrong clock.

use super::rig::{DAY, MINUTE, Rig};
use super::watched::{Draft, MARKER_BYTES, Name, Watched};
use crate::kernel::{set_clock_ahead, sleep};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use std::time::Duration;
use strandline_embed::Policy;
use strandline_testkit::Random;

const NAME: Name = Name("limited", 0);

/// A growing log keeps at least half of its limit, and needs no regular pass to stay below twice of it.
pub(crate) fn run_growth(random: &mut Random) {
    let mut rig = Rig::draw(random);
    let limit = random.pick(&[40 << 10, 64 << 10, 100 << 10]);
    let mut policy = Policy::default();
    if random.one_in(2) {
        rig.set("retention.max_bytes", limit);
    } else {
        policy = policy.with_max_bytes(limit);
    }
    rig.open();
    rig.call(move |store| store.create_topic(NAME.0, 1, &policy).map(drop));
    let mut log = Watched::new(NAME);
    let mut written = 0;
    while written < 4 * limit {
        let bytes = random.pick(&[2_000, 6_000]);
        written += bytes as u64;
        log.append(&rig, &[Draft::of(bytes)]);
        sleep(Duration::from_millis(300));
        log.observe(&rig);
        let kept: u64 = log.view.segments.iter().map(|segment| segment.bytes).sum();
        if log.view.start > 0 && kept < limit / 2 {
            Rule::EarlyDeletion.fail(format!("a limit of {limit} bytes leaves {:?}", log.view));
        }
        if kept > 2 * limit || log.view.segments.iter().any(|segment| segment.bytes > limit / 2 + MARKER_BYTES) {
            Rule::LateDeletion.fail(format!("a limit of {limit} bytes leaves {:?}", log.view));
        }
    }
    Check::SizeLimit.note();
    // The last append may have made a segment due, whose file would then vanish during the check.
    rig.rest();
    log.observe(&rig);
    log.check_whole(&rig);
    rig.close();
}

fn check_start(rig: &mut Rig, log: &mut Watched, start: u64, why: &str) {
    rig.rest();
    log.observe(rig);
    log.check_start(start, start, why);
}

/// A clock that jumps, creeps or is set back deletes nothing, until it is trusted again.
pub(crate) fn run_clock(random: &mut Random) {
    let mut rig = Rig::draw(random);
    rig.is_steady = true;
    let right = DAY * 10;
    set_clock_ahead(right);
    rig.open();
    rig.call(|store| store.create_topic(NAME.0, 1, &Policy::default().with_max_age(HOUR * 3)).map(drop));
    let mut log = Watched::new(NAME);
    let case = random.below(4);
    if case == 0 {
        set_clock_ahead(right - DAY * random.pick(&[1, 9]));
    }
    log.append(&rig, &[Draft::of(400)]);
    log.seal(&rig);
    rig.rest();
    Check::ClockJump.note();
    match case {
        0 => {
            set_clock_ahead(right);
            check_start(&mut rig, &mut log, 0, "a seal under a slow clock");
            rig.advance(HOUR * 3);
        }
        1 => {
            for step in 1..60 {
                set_clock_ahead(right + MINUTE * 4 * step);
                rig.advance(MINUTE);
            }
            check_start(&mut rig, &mut log, 0, "a clock that creeps ahead");
            rig.call(|store| store.with_each_drive(|_, sweeper| sweeper.confirm_time()).map(drop));
        }
        2 => {
            set_clock_ahead(right + random.pick(&[HOUR * 20, DAY * 2]));
            rig.notice_jump();
            rig.advance(HOUR * 2);
            check_start(&mut rig, &mut log, 0, "a jump, hours ago");
            rig.interrupt();
            rig.advance(HOUR * 2);
            check_start(&mut rig, &mut log, 0, "a jump before a restart");
            set_clock_ahead(right);
        }
        _ => {
            rig.cut_power();
            set_clock_ahead(right + DAY + HOUR);
            rig.open();
            rig.advance(MINUTE * 50);
            check_start(&mut rig, &mut log, 0, "a jump while the node was down");
            rig.advance(MINUTE * 10);
        }
    }
    check_start(&mut rig, &mut log, 1, "a clock that is trusted again");
    rig.close();
    set_clock_ahead(Duration::ZERO);
}
