//! Random work with features chosen per seed. These invariants hold throughout:
//!
//! - A record that had an intact copy anywhere can still be read.
//! - A restore has every record that was reported as uploaded, and not deleted since.
//! - A snapshot has every readable record before the first unreadable one.
//! - A replica with other records than its leader reports divergence.
//! - A read that a deletion overtakes succeeds or reports the deletion.
//! - The largest batch is accepted, with or without a key.

use super::*;
use strandline::{ReadError, Record, ReplicationError, Time};
use strandline_sweeper::decide::Mode;
use strandline_testkit::Random;
use strandline_tests::harness::seeds::for_each_seed;

const LOGS: usize = 3;
/// With replication, this log copies log 0.
const REPLICA: usize = 2;
/// File positions inside the first batch's payload, and inside its header.
const POSITIONS: [usize; 2] = [4096 + 300, 4096 + 20];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Feature {
    Key,
    FaultyBucket,
    Retention,
    Spilling,
    Snapshots,
    Replica,
    Erasure,
    Recreation,
    ChangingSettings,
    CorruptFiles,
    CorruptObjects,
    LostKeys,
}
use Feature::*;

struct Run {
    store: Tiered,
    random: Random,
    features: Vec<Feature>,
    /// The offset up to which each log was reported as uploaded.
    uploaded: [u64; LOGS],
}

fn options(features: &[Feature], random: &mut Random) -> Config {
    let config = strandline::Config {
        shards: random.pick(&[1, 2]),
        segment_bytes: random.pick(&[64 << 10, 256 << 10]),
        ..config()
    };
    let mut options = if features.contains(&Spilling) {
        small_journal(config).write_back_bytes(16 << 10).spill_from(Some(1))
    } else {
        small_journal(config)
    };
    if features.contains(&Erasure) {
        options = options.erase_within(Duration::from_secs(4));
    }
    if features.contains(&Key) { encrypted(options) } else { options }
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut random = Random::new(seed);
        let mut features = vec![
            Key,
            FaultyBucket,
            Retention,
            Spilling,
            Snapshots,
            Replica,
            Erasure,
            Recreation,
            ChangingSettings,
            CorruptFiles,
            CorruptObjects,
            LostKeys,
        ];
        features.retain(|_| seed.is_multiple_of(8) || random.one_in(2));
        let world = world();
        world.reseed(seed);
        let bucket = SimBucket::new(seed, Default::default());
        let store = Tiered::open(world, options(&features, &mut random), bucket, vec![History::default(); LOGS]);
        Run { store, random, features, uploaded: [0; LOGS] }
    }

    fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    fn step(&mut self) {
        let log = self.random.below(if self.has(Replica) { REPLICA } else { LOGS });
        let bounds = self.store.sim.logs[log].bounds();
        let offset = bounds.start.0 + self.random.below_u64(bounds.end.since(bounds.start) + 1);
        let step = self.random.below(28);
        if std::env::var_os("STRANDLINE_STEPS").is_some() {
            eprintln!("step {step} on log {log} at {offset} of {bounds:?} with {:?}", self.features);
        }
        match step {
            0 | 1 => self.store.trim(log, offset),
            2 => {
                self.store.sim.truncate(log, offset as usize);
                self.forget_from(log, offset);
            }
            3 if self.has(Recreation) => self.recreate(log),
            4 => self.crash(),
            5 => self.store.check(),
            6 => self.check_restore(),
            7 if self.has(Retention) => self.expire(log),
            8 if self.has(Snapshots) => {
                let name = format!("s{}", self.random.bits());
                self.store.sim.machine.snapshot(&name, &[log]).expect("responses").expect("a snapshot");
                self.check_snapshot(log);
            }
            10 if self.has(Replica) && self.random.one_in(3) => self.check_divergence(),
            9 | 10 if self.has(Replica) => self.replicate(),
            11 if self.has(CorruptFiles) => self.corrupt_file(log),
            12 if self.has(CorruptObjects) => self.corrupt_bucket(log),
            13 | 14 => {
                // Leaves background work half done.
                self.store.sim.world.let_pass(1_500);
                (0..self.random.below(80)).for_each(|_| self.store.sim.turn());
            }
            15 => (0..4).for_each(|_| {
                self.store.sim.append(log, self.random.pick(&[900, 7_000, BYPASS_BYTES])).expect("an append")
            }),
            16 => self.append_largest(log),
            17..22 => self.store.fill(log, 1),
            _ => self.pass(log, offset),
        }
    }

    fn forget_from(&mut self, log: usize, end: u64) {
        self.uploaded[log] = self.uploaded[log].min(end);
        // A leader that drops records without a new epoch has to tell its replica.
        if log == 0 && self.has(Replica) && self.store.sim.logs[REPLICA].latest().0 > end {
            self.recreate(REPLICA);
        }
    }

    fn recreate(&mut self, log: usize) {
        let topic = self.store.sim.logs[log].id().topic.clone();
        let keys = |store: &mut Tiered| {
            Vec::from_iter(store.state().keys.iter().filter(|key| key.topic == topic).map(|key| key.wrapped.id))
        };
        let old = keys(&mut self.store);
        let handle = self.store.sim.logs[log].clone();
        let read = handle.read(handle.earliest(), 4_000);
        (0..self.random.below(20)).for_each(|_| self.store.sim.turn());
        self.store.recreate(log);
        let result = self.store.sim.wait(read);
        assert!(matches!(result, Ok(_) | Err(ReadError::Deleted { .. })), "{result:?}");
        self.forget_from(log, 0);
        if self.random.one_in(2) {
            self.store.fill(log, usize::from(log != REPLICA));
            self.crash();
            self.pass(log, 0);
        }
        assert!(keys(&mut self.store).iter().all(|key| !old.contains(key)), "a deleted topic's key is back");
    }

    fn append_largest(&mut self, log: usize) {
        let sim = &mut self.store.sim;
        let value = vec![0; config().batch_bytes_max as usize];
        let timestamp_ms = Some(sim.next_serial());
        let fits = |bytes: &usize| {
            sim.logs[log]
                .batch()
                .push(&Record { value: Some(&value[..*bytes]), timestamp_ms, ..Record::default() })
                .is_ok()
        };
        let bytes = (value.len() - 64..value.len()).rfind(fits).expect("only the record's framing counts");
        sim.append(log, bytes).expect("the largest batch");
    }

    /// In a copy of the store, leader and replica get records that differ only in their values.
    fn check_divergence(&mut self) {
        let mut copy = self.store.reopen(self.store.sim.killed(), self.store.bucket.fork());
        while !copy.replicate(0, REPLICA).expect("an update") {}
        for log in [0, REPLICA].map(|log| copy.sim.logs[log].clone()) {
            let mut batch = log.batch();
            batch.push(&Record { value: Some(log.id().topic.as_bytes()), ..Record::default() }).expect("space");
            copy.sim.wait(log.append(batch.build().expect("a batch")).expect("admitted")).expect("durable");
        }
        let result = copy.replicate(0, REPLICA);
        assert!(matches!(result, Err(ReplicationError::Diverged { .. })), "{result:?}");
    }

    /// Takes a snapshot of a copy of the store that has lost a sealed segment's file.
    fn check_snapshot(&mut self, log: usize) {
        let state = self.store.state();
        let record = &state.logs[self.store.sim.logs[log].id()];
        let is_inner = |offsets: std::ops::Range<Offset>| offsets.start > record.start;
        let local = Vec::from_iter(
            record
                .segments
                .iter()
                .filter(|(_, segment)| !segment.is_remote() && segment.offsets().is_some_and(is_inner)),
        );
        if local.is_empty() {
            return;
        }
        let (seq, lost) = self.random.pick(&local);
        let readable_end = match lost.tier.location {
            Location::Both => record.sealed_end(),
            _ => lost.offsets().expect("sealed").start,
        };
        let world = without(self.store.sim.killed(), &format!("t{log}-r0-s{}/", seq.get()));
        let mut copy = self.store.reopen(world, self.store.bucket.fork());
        copy.sim.machine.snapshot("lost", &[log]).expect("responses").expect("a snapshot");
        let world = strandline_tests::harness::snapshot::restored(&copy.sim.world, "lost").expect("a whole snapshot");
        world.set_pool_bytes(config().arena_bytes);
        let offsets = copy.reopen(world, copy.bucket.fork()).read_back(log);
        assert!(
            offsets.start == record.start.0 as usize && offsets.end >= readable_end.0 as usize,
            "{offsets:?} without {lost:?}"
        );
    }

    fn expire(&mut self, log: usize) {
        let log = self.store.sim.logs[log].clone();
        let info = self.store.sim.wait(log.stats()).expect("statistics");
        if let Some(oldest) = info.segments.first().filter(|oldest| oldest.sealed_at_ms.is_some()) {
            self.store.sim.wait(log.delete_segment(oldest.seq)).expect("an expiry");
        }
    }

    fn replicate(&mut self) {
        self.store.replicate(0, REPLICA).expect("an update");
        let acknowledged = self.store.sim.logs[REPLICA].latest().0 as usize;
        let sent = self.store.sim.histories[0].sent[..acknowledged].to_vec();
        self.store.sim.histories[REPLICA] = History { sent, acknowledged };
    }

    /// Runs a pass that may fail or be cancelled, and looks a record up meanwhile.
    fn pass(&mut self, log: usize, offset: u64) {
        let mut turns = 0..self.random.pick(&[20, 60, 120, u32::MAX, u32::MAX, u32::MAX]);
        if self.has(FaultyBucket) {
            let rule = (self.random.pick(&["PUT segments", "PUT catalog", "PUT owner", "DELETE"]), Failure::Refused);
            self.store.bucket.fail(self.random.one_in(3).then_some(rule));
            self.store.bucket.lock().fails_one_in = self.random.pick(&[0, 9, 30]);
        }
        self.store.defaults.tiering.local_max_bytes =
            self.random.pick(&[None, None, Some(0), Some(4_000), Some(8_000)]);
        let time = self.store.sim.histories[log].sent.get(offset as usize).copied().map(Time::Client);
        let mut lookup = None;
        self.store.watch_pass(|sim| {
            if let Some(time) = time
                && let Some(found) = poll(lookup.get_or_insert_with(|| sim.logs[log].offset_at(time)))
            {
                assert!(
                    found.as_ref().map_or_else(|error| error.is_retryable(), |found| found.0 == offset),
                    "{found:?}, not {offset}"
                );
                lookup = None;
            }
            turns.next().is_some()
        });
        self.store.bucket.fail(None);
        self.store.bucket.lock().fails_one_in = 0;
        lookup.map(|lookup| self.store.sim.wait(lookup));
        self.note_uploads();
    }

    fn note_uploads(&mut self) {
        for (log, uploaded) in self.store.state().logs.values().zip(&mut self.uploaded) {
            for segment in log.segments.values().filter(|segment| segment.tier.location.is_uploaded()) {
                let strandline::manifest::state::Stage::Sealed { closing, .. } = segment.stage else { continue };
                *uploaded = closing.end.0.max(*uploaded);
            }
        }
    }

    fn crash(&mut self) {
        let [kill, _, power_failure] = crashes(&self.store.sim.world, self.random.bits()).map(|(_, world)| world);
        let mut world = if self.random.one_in(2) { kill } else { power_failure };
        let catalog = strandline::pending::block_on(restored_state(&self.store.bucket.fork(), RestoreMode::ReadOnly));
        let keys = self.store.state().keys;
        let loses_keys =
            self.has(LostKeys) && catalog.is_ok_and(|(_, catalog)| keys.iter().all(|key| catalog.keys.contains(key)));
        if loses_keys {
            world.land_strays();
            world = without(world, "strandline.keys/");
        }
        let mut next = self.store.sim.options();
        if self.has(ChangingSettings) {
            self.features.retain(|feature| *feature != Spilling && *feature != Erasure);
            self.features.extend([Key, Spilling, Erasure].into_iter().filter(|_| self.random.one_in(2)));
            next = options(&self.features, &mut self.random);
        }
        self.store = Tiered::open(world, next, self.store.bucket.clone(), self.store.sim.histories.clone());
        if loses_keys {
            self.recover(None);
            self.store.check();
        }
    }

    /// Runs passes until one reports no error. The earlier ones report the damage that they repair.
    fn recover(&mut self, local_max_bytes: Option<u64>) {
        self.store.defaults.tiering.local_max_bytes = local_max_bytes;
        let errors = Vec::from_iter((0..8).map_while(|_| self.store.pass().error));
        assert!(errors.len() < 8, "{errors:?}");
        self.note_uploads();
    }

    /// Picks an untrimmed segment that is on disk and in the bucket. Returns its number, file and object key.
    fn pick_uploaded(&mut self, log: usize) -> Option<(Seq, String, String)> {
        let state = self.store.state();
        let record = &state.logs[self.store.sim.logs[log].id()];
        let mut whole = record
            .segments
            .iter()
            .filter(|(_, segment)| segment.opening().is_some_and(|opening| opening.base >= record.start));
        let (seq, segment) = whole.find(|(_, segment)| segment.tier.location == Location::Both)?;
        Some((*seq, format!("t{log}-r0-s{}/data.{}", seq.get(), segment.generation.0), segment.objects()?.key(0)))
    }

    fn corrupt_file(&mut self, log: usize) {
        let Some((seq, file, _)) = self.pick_uploaded(log) else { return };
        self.store.sim.world.corrupt(&file, self.random.pick(&POSITIONS) as u64, 1);
        if self.random.one_in(2) {
            self.store.check();
        }
        self.store.repair(log, seq).expect("a repair");
        self.store.check();
    }

    fn corrupt_bucket(&mut self, log: usize) {
        // Nothing may be waiting to replace the catalog's entries, and no upload is recent.
        self.store.sim.advance_secs(3_700);
        self.recover(None);
        let Some((_, _, key)) = self.pick_uploaded(log) else { return };
        self.store.sim.advance_secs(3_700);
        let damage = self.random.below(3);
        match damage {
            0 => self.store.corrupt_object(&key, self.random.pick(&POSITIONS)),
            1 => drop(self.store.bucket.lock().objects.remove(&key)),
            _ => self.store.bucket.lock().objects.retain(|key, _| !key.starts_with("catalog/")),
        }
        self.recover((damage == 0).then_some(0));
        self.check_restore();
    }

    fn check_restore(&mut self) {
        self.note_uploads();
        if self.uploaded == [0; LOGS] {
            return;
        }
        let mut restored = self.store.restore(&self.store.bucket.fork(), RestoreMode::ReadOnly);
        for (log, end) in self.uploaded.into_iter().enumerate() {
            let start = self.store.sim.logs[log].earliest();
            if start.0 < end {
                let found = serials(&restored.sim.read(log, start, 64 << 10).expect("restored records"));
                let uploaded = &self.store.sim.histories[log].sent[start.0 as usize..end as usize];
                assert!(
                    found.starts_with(uploaded),
                    "a restore has {} of {} uploaded records, with {:?}",
                    found.len(),
                    uploaded.len(),
                    self.store.locations()
                );
            }
        }
    }

    /// Checks that the bucket eventually holds exactly the records of the logs.
    fn finish(&mut self) {
        self.check_restore();
        // An upload that completes after its deletion leaves an orphaned object, so enable their removal.
        let limits = &mut self.store.limits;
        limits.leftover_interval = Duration::ZERO;
        limits.leftovers.hold_ms = 0;
        limits.leftovers.review.mode = Mode::Delete;
        limits.leftovers.review.mass_confirmed = true;
        (0..LOGS).for_each(|log| drop(self.store.sim.wait(self.store.sim.logs[log].seal())));
        for _ in 0..3 {
            self.store.sim.advance_secs(61);
            self.recover(Some(0));
        }
        (0..8).for_each(|_| self.recover(Some(0)));
        self.store.check();
        self.store.assert_exact_objects();
        let mut restored = self.store.restore(&self.store.bucket, RestoreMode::TakeOver);
        for log in 0..LOGS {
            let offsets = self.store.read_back(log);
            assert!(offsets.is_empty() || restored.read_back(log) == offsets, "log {log}");
        }
    }
}

#[test]
fn mixed_features_keep_every_last_copy() {
    for_each_seed(24, |seed| {
        let mut run = Run::new(seed);
        (0..60).for_each(|_| run.step());
        run.finish();
        Ok(())
    });
}
