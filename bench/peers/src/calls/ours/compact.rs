//! One compaction pass of the sweeper.

use crate::calls::measure::{Figures, Run};
use crate::calls::part::Setup;
use crate::calls::values::Random;
use crate::calls::workloads::compact::Settings;
use anyhow::{Result, anyhow, ensure};
use std::collections::HashMap;
use std::path::Path;
use strandline::{Cleanup, Policy, Store};
use strandline_embed::{Log, Record, Strandline};
use strandline_measure::noise;
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::compact::{CompactLimits, CompactSweep};

const TOPIC: &str = "state";
/// The name under which policy changes are recorded.
const ACTOR: &str = "peers";
const BATCH_BYTES: usize = 16 << 10;
const BATCHES_IN_FLIGHT: usize = 64;

/// The offset of each key's last record.
type Latest = HashMap<[u8; 16], u64>;

pub fn run(setup: &Setup, settings: Settings) -> Result<Figures> {
    let directory = setup.directory.join("store");
    let store = Strandline::builder(&directory).open()?;
    let log = store.log(TOPIC, 0)?;
    let latest = fill(&log, settings)?;
    let topic = log.engine().id().topic.clone();
    store.close()?;

    // The engine alone has no sweeper, whose own pass would compete with the measured one.
    let mut config = strandline::Config::new(&directory);
    if !settings.is_limited {
        config.compaction_bytes_per_second = None;
    }
    let store = Store::open(config)?;
    store.policies().define(TOPIC, Policy::default().with_cleanup(Cleanup::Compact), ACTOR)?;
    store.policies().bind(&topic, TOPIC, ACTOR)?;
    let figures = Run::new(setup).once(|| {
        let pass = CompactSweep::new(SharedClock::of(&store)).pass(&store, read_of(&store), &CompactLimits::default());
        let report = pass.map_err(|skip| anyhow!("the pass was skipped: {skip:?}"))?;
        let is_whole = report.logs.iter().any(|log| log.freed_bytes() > 0 && !log.outcome.was_full);
        ensure!(is_whole, "the pass has not compacted the whole log: {report}");
        Ok(settings.mib)
    })?;
    drop(store);

    verify(&directory, latest)?;
    Ok(figures)
}

/// Appends the values, and seals them.
fn fill(log: &Log, settings: Settings) -> Result<Latest> {
    let value = noise(settings.value_bytes);
    let records_per_batch = BATCH_BYTES / value.len();
    let mut random = Random::new(0);
    let mut latest = Latest::new();
    let mut offset = 0;
    for _ in 0..(settings.mib << 20) / (BATCHES_IN_FLIGHT * records_per_batch * value.len()) {
        let mut submitted = Vec::new();
        for _ in 0..BATCHES_IN_FLIGHT {
            let mut batch = log.batch();
            for _ in 0..records_per_batch {
                let key = (random.below(settings.keys) as u128).to_be_bytes();
                batch.push(&Record::new(&value).with_key(&key))?;
                latest.insert(key, offset);
                offset += 1;
            }
            submitted.push(log.submit_batch(batch)?);
        }
        for appending in submitted {
            appending.wait()?;
        }
    }
    log.engine().seal().wait()?;
    Ok(latest)
}

/// Checks that exactly the last record of each key is left.
fn verify(directory: &Path, mut latest: Latest) -> Result<()> {
    let store = Strandline::builder(directory).open()?;
    for record in store.log(TOPIC, 0)?.records(0) {
        let record = record?;
        let key = record.key().unwrap_or_default();
        ensure!(latest.remove(key) == Some(record.offset()), "record {} has survived", record.offset());
    }
    ensure!(latest.is_empty(), "{} keys were lost", latest.len());
    Ok(())
}
