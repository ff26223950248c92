//! The orphan sweep with each of its safeguards, among directories that it must never touch.

use super::registry::LOOKUP_OUTAGES;
use super::rig::{DAY, MINUTE, Rig};
use super::watched::{Draft, Name, Watched};
use crate::kernel::{Drive, now, set_clock_ahead, with_drive};
use crate::simulation::application::HOUR;
use crate::simulation::cluster::DRIVE_BYTES;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::Policy;
use strandline_testkit::Random;

const INTERVAL: Duration = MINUTE.saturating_mul(5);
/// Each step of the drill has one regular pass.
const STEP: Duration = INTERVAL.saturating_add(Duration::from_secs(1));

/// The orphans, the further directories beside about ten, and whether that trips the circuit breaker.
const FEW: [(usize, usize, bool); 6] =
    [(1, 0, false), (3, 0, false), (3, 0, false), (5, 0, false), (9, 0, false), (10, 0, true)];
const CROWDS: [(usize, usize, bool); 5] =
    [(12, 85, true), (12, 85, true), (10, 95, false), (10, 95, false), (51, 480, true)];

#[derive(Debug)]
struct Rules {
    deletes: bool,
    age_min: Duration,
    sightings: u32,
    cap: usize,
    hold: Duration,
    /// Whether the circuit breaker stops the sweep.
    is_mass: bool,
}

struct Model {
    rules: Rules,
    root: PathBuf,
    /// Each orphan in the root, with its last change and the passes that can have counted it since.
    orphans: BTreeMap<String, (Duration, u32)>,
    /// What must stay.
    strays: Vec<PathBuf>,
    /// When each directory in the trash arrived, at the earliest and at the latest.
    trash: BTreeMap<String, (Duration, Duration)>,
}

impl Model {
    fn fail(&self, rule: Rule, what: impl std::fmt::Display) -> ! {
        rule.fail(format!("{what} at {:?}, under {:?}, with {:?}", now(), self.rules, self.orphans))
    }

    /// Lets one interval pass. If the sweep `is_stopped`, nothing may happen in it.
    fn step(&mut self, rig: &mut Rig, is_stopped: bool) {
        let started = now();
        let restarts = rig.restarts;
        rig.advance(STEP);
        // Further passes must neither count as sightings nor exceed the cap.
        rig.call(|store| store.with(|_, sweeper| sweeper.reschedule(sweeper.schedule())));
        crate::kernel::sleep(Duration::from_millis(200));
        let has_restarted = rig.restarts > restarts;
        let mut due = BTreeSet::new();
        for (name, (changed, sightings)) in &mut self.orphans {
            if now() >= *changed + self.rules.age_min && !is_stopped {
                *sightings += 1;
            }
            if *sightings >= self.rules.sightings && !is_stopped {
                due.insert(name.clone());
            }
            if has_restarted {
                *sightings = (*sightings).min(1);
            }
        }
        Check::DryRun.note_if(!due.is_empty() && !self.rules.deletes);
        Check::CircuitBreaker.note_if(!due.is_empty() && self.rules.is_mass);
        if !self.rules.deletes || self.rules.is_mass {
            due.clear();
        }
        Check::Orphan.note_if(!due.is_empty());
        Check::OrphanCap.note_if(due.len() > self.rules.cap);
        let gone = Vec::from_iter(self.orphans.keys().filter(|name| !self.root.join(name).exists()).cloned());
        if let Some(name) = gone.iter().find(|name| !due.contains(*name)) {
            self.fail(Rule::EarlyDeletion, format!("{name} is removed"));
        }
        if gone.len() > self.rules.cap {
            self.fail(Rule::ExceededCap, format!("{gone:?} are removed in one interval"));
        }
        if rig.restarts == 0 && gone.len() < due.len().min(self.rules.cap) {
            self.fail(Rule::LateDeletion, format!("only {gone:?} of {due:?} are removed"));
        }
        self.orphans.retain(|name, _| !gone.contains(name));
        self.check_trash(rig, started, gone.len(), is_stopped);
        Check::Stray.note();
        if let Some(path) = self.strays.iter().find(|path| !path.exists()) {
            self.fail(Rule::EarlyDeletion, format!("{path:?} is no orphan, and is removed"));
        }
    }

    fn check_trash(&mut self, rig: &Rig, started: Duration, arrivals: usize, is_stopped: bool) {
        let names = rig.list("trash");
        if names.iter().filter(|name| !self.trash.contains_key(*name)).count() != arrivals {
            self.fail(Rule::EarlyDeletion, format!("{arrivals} orphans have left, and the trash has {names:?}"));
        }
        for (name, (earliest, latest)) in &self.trash {
            let is_held = now() < *earliest + self.rules.hold;
            Check::Quarantine.note_if(is_held);
            if is_held && !names.contains(name) {
                self.fail(Rule::EarlyDeletion, format!("{name} leaves the trash"));
            }
            if started > *latest + self.rules.hold && names.contains(name) && !is_stopped {
                self.fail(Rule::LateDeletion, format!("{name} stays in the trash"));
            }
        }
        self.trash.retain(|name, _| names.contains(name));
        for name in names {
            self.trash.entry(name).or_insert((started + STEP, now()));
        }
    }
}

pub(crate) fn put(path: &Path, bytes: &[u8]) {
    std::fs::create_dir_all(path.parent().expect("a directory")).expect("the drive works");
    std::fs::write(path, bytes).expect("the drive works");
}

/// Returns the name and the contents of a sealed file of a topic that is deleted again.
fn make_deleted_file(rig: &mut Rig) -> (PathBuf, Vec<u8>) {
    let mut log = Watched::new(Name("old", 0));
    rig.call(|store| store.create_topic("old", 1, &Policy::default()).map(drop));
    log.append(rig, &[Draft::of(16)]);
    log.seal(rig);
    let segment = &log.view.segments[0];
    let bytes = std::fs::read(log.path_of(rig, segment).expect("it is local")).expect("the drive works");
    rig.call(|store| store.delete_topic("old"));
    rig.rest();
    if let Some(registry) = &rig.registry {
        registry.lock().segments.retain(|segment| segment.log.topic.as_bytes() != b"old");
    }
    (segment.file.clone(), bytes)
}

/// Makes the orphans and the strays.
fn plant(rig: &mut Rig, live: &Watched, rules: Rules, count: usize, random: &mut Random) -> Model {
    let root = rig.roots().remove(0);
    let (file, deleted) = make_deleted_file(rig);
    let mut foreign_rig = Rig::new(1, random);
    foreign_rig.is_steady = true;
    let mut strays = vec![
        ("lost+found/data.0", Vec::new()),
        ("backup-of-live/data.0", deleted.clone()),
        ("notes-r0-s1/notes.txt", b"keep".to_vec()),
        ("torn-r0-s1/data.0", vec![7; 8_192]),
        ("renamed-r0-s1/data.0", deleted.clone()),
        ("copy-r0-s1/data.0", std::fs::read(root.join(&live.view.segments[0].file)).expect("it is local")),
        ("file-r0-s1", Vec::new()),
    ];
    let mut names = Vec::from_iter((1..count).map(|number| format!("gone-r0-s{number}")));
    if random.one_in(4) {
        foreign_rig.open();
        strays.push((file.to_str().expect("a name"), make_deleted_file(&mut foreign_rig).1));
        foreign_rig.close();
        names.push("gone-r1-s0".to_owned());
    } else if random.one_in(4) {
        // A foreign file protects its whole directory, and a file of zeros does not.
        put(&root.join(file.with_file_name("notes.txt")), b"keep");
        strays.push((file.to_str().expect("a name"), deleted));
        put(&root.join("gone-r1-s0/data.0"), &[0; 8_192]);
        names.push("gone-r1-s0".to_owned());
    } else {
        put(&root.join(&file), &deleted);
        names.push(file.parent().expect("a directory").display().to_string());
    }
    for name in &names {
        std::fs::create_dir_all(root.join(name)).expect("the drive works");
    }
    for (path, bytes) in &strays {
        put(&root.join(path), bytes);
    }
    with_drive(rig.drives[0], Drive::sync_all);
    Model {
        rules,
        orphans: names.into_iter().map(|name| (name, (now() - Duration::from_secs(1), 0))).collect(),
        strays: strays.iter().map(|(path, _)| root.join(path)).collect(),
        root,
        trash: BTreeMap::new(),
    }
}

/// Adds segment directories that are no orphans, and so lower their share.
fn pad(rig: &Rig, count: usize, are_live: bool) {
    let wanted = rig.list("").len() + count;
    if are_live {
        let mut bulk = Watched::new(Name("bulk", 0));
        rig.call(|store| store.create_topic("bulk", 1, &Policy::default()).map(drop));
        while rig.list("").len() < wanted {
            bulk.append(rig, &[Draft::of(16)]);
            rig.call(|store| Ok(store.log("bulk", 0)?.engine().seal().wait().map(drop)?));
        }
        return;
    }
    for number in 0..count {
        put(&rig.roots()[0].join(format!("other-r0-s{number}/notes.txt")), &[]);
    }
    with_drive(rig.drives[0], Drive::sync_all);
}

/// A live segment that only the metadata service lacks stays, if it is not its log's oldest or is pinned.
fn unlist_live_segment(rig: &mut Rig, live: &Watched, random: &mut Random) {
    let Some(registry) = rig.registry.clone() else { return };
    let index = if rig.is_steady { random.below(3) } else { 1 };
    if index == 0 {
        live.pin(rig, 0);
    }
    registry.lock().segments.retain(|segment| !live.view.segments[index].file.starts_with(segment.to_string()));
    for _ in 0..12 {
        rig.advance(STEP);
    }
    Check::Stray.note();
}

fn draw_rules(rig: &mut Rig, is_mass: bool, random: &mut Random) -> Rules {
    let is_confirmed = random.one_in(5);
    let rules = Rules {
        deletes: !random.one_in(8),
        age_min: MINUTE * random.pick(&[2, 12, 27]),
        sightings: random.pick(&[1, 2, 2, 4]),
        cap: random.pick(&[1, 2, 50]),
        hold: MINUTE * random.pick(&[12, 33]),
        is_mass: is_mass && !is_confirmed,
    };
    rig.set("orphans.mode", if rules.deletes { "delete" } else { "report" });
    rig.set_time("orphans.age_min", rules.age_min);
    rig.set("orphans.sightings", rules.sightings);
    rig.set("orphans.removals_per_pass", rules.cap);
    rig.set_time("orphans.hold", rules.hold);
    rig.set("orphans.mass_confirmed", is_confirmed);
    rig.set("orphans.asked_at_once", random.pick(&[2, 1_000]));
    // A disk that is short of space shortens no safeguard.
    if random.one_in(5) {
        rig.set("free_soft_bytes", DRIVE_BYTES);
    }
    rules
}

fn disturb_registry(rig: &mut Rig, model: &mut Model, random: &mut Random) {
    let Some(registry) = rig.registry.clone() else { return };
    // An empty list is taken for a lost one.
    let lost = random.one_in(4).then(|| std::mem::take(&mut registry.lock().segments));
    registry.lock().knows_listed = true;
    registry.lock().outage = lost.is_none().then(|| random.pick(&LOOKUP_OUTAGES));
    for _ in 0..8 {
        model.step(rig, true);
    }
    Check::Registry.note();
    registry.lock().outage = None;
    registry.lock().segments.extend(lost.unwrap_or_default());
}

pub(crate) fn run(random: &mut Random) {
    let mut rig = Rig::new(1, random);
    rig.registry = random.one_in(3).then(Arc::default);
    let (count, others, is_mass) = if random.one_in(8) { random.pick(&CROWDS) } else { random.pick(&FEW) };
    let rules = draw_rules(&mut rig, is_mass, random);
    rig.open();
    rig.call(|store| store.create_topic("live", 1, &Policy::default()).map(drop));
    let mut live = Watched::new(Name("live", 0));
    for _ in 0..3 {
        live.append(&rig, &[Draft::of(400)]);
        live.seal(&rig);
    }
    pad(&rig, others, (1..100).contains(&others) && random.one_in(2));
    rig.advance(HOUR);
    let mut model = plant(&mut rig, &live, rules, count, random);
    disturb_registry(&mut rig, &mut model, random);
    let jump_at = random.below(40);
    let touch_at = random.below(20);
    for step in 0..if others > 100 { 9 } else { 20 } {
        if step == jump_at {
            let is_steady = std::mem::replace(&mut rig.is_steady, true);
            set_clock_ahead(DAY * 3);
            Check::ClockJump.note_if(!model.orphans.is_empty() || !model.trash.is_empty());
            model.step(&mut rig, true);
            model.step(&mut rig, true);
            set_clock_ahead(Duration::ZERO);
            rig.is_steady = is_steady;
        }
        // A change makes a directory young again. Among fewer than ten, it cannot affect the circuit breaker.
        if let Some((name, state)) = model.orphans.iter_mut().next().filter(|_| step == touch_at && count < 10) {
            let file = model.root.join(name).join("data.7");
            put(&file, &[]);
            std::fs::remove_file(file).expect("the drive works");
            with_drive(rig.drives[0], Drive::sync_all);
            *state = (now() - Duration::from_secs(1), 0);
        }
        model.step(&mut rig, false);
    }
    // The engine refuses to remove a live directory, but the sweep must not even choose one.
    let failed =
        rig.call(|store| store.with(|_, sweeper| sweeper.orphans().map(|worker| worker.metrics().counts.failed)));
    if failed != Some(0) {
        model.fail(Rule::EarlyDeletion, format!("the store has refused {failed:?} removals"));
    }
    if others == 0 {
        unlist_live_segment(&mut rig, &live, random);
    }
    live.observe(&rig);
    live.check_start(0, 0, "no limit");
    live.check_whole(&rig);
    rig.close();
}
