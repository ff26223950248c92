//! Deletes records in each way, and searches the files and the bucket for them.

use super::rig::{MINUTE, Rig};
use super::watched::{Draft, Name, Watched};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::{Id, Rule};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_embed::{Cleanup, Policy};
use strandline_harness::bucket::SimBucket;
use strandline_testkit::Random;

const VALUE_BYTES: usize = 2_000;

/// Notes the IDs of the values in `bytes`. A value repeats one word, so it suffices to look in a few places.
fn search(bytes: &[u8], place: &str, found: &mut BTreeMap<Id, String>) {
    for window in bytes.as_chunks::<512>().0.iter().map(|chunk| &chunk[..16]) {
        if window == [0; 16] || window[..8] != window[8..] {
            continue;
        }
        for word in window.windows(8).filter_map(|word| word.try_into().ok()).map(u64::from_le_bytes) {
            if word as u32 == VALUE_BYTES as u32 {
                found.insert(word >> 32, place.to_owned());
            }
        }
    }
}

/// Each value that is stored, and one of its places.
fn stored(rig: &Rig) -> BTreeMap<Id, String> {
    let mut found = BTreeMap::new();
    let mut paths = rig.roots();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(std::fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        } else {
            search(&std::fs::read(&path).unwrap_or_default(), &path.to_string_lossy(), &mut found);
        }
    }
    if let Some(bucket) = &rig.bucket {
        for (key, (bytes, _)) in &bucket.lock().objects {
            search(bytes, key, &mut found);
        }
    }
    found
}

fn readable(rig: &Rig, logs: &mut [Watched]) -> BTreeSet<Id> {
    let mut ids = BTreeSet::new();
    for log in logs {
        log.observe(rig);
        ids.extend(log.read(rig).into_iter().map(|offset| log.id_at(offset)));
    }
    ids
}

pub(crate) fn run(random: &mut Random) {
    let mut rig = Rig::new(1, random);
    // The promise holds for a store that keeps running.
    rig.is_steady = true;
    rig.set("erase_within", "1h");
    if random.one_in(3) {
        rig.bucket = Some(Arc::new(SimBucket::new(random.bits(), BTreeMap::new())));
    }
    rig.open();
    let mut logs = ["trimmed", "expired", "compacted", "deleted"].map(|topic| Watched::new(Name(topic, 0)));
    for log in &mut logs {
        let topic = log.name.0;
        rig.call(move |store| store.create_topic(topic, 1, &Policy::default()).map(drop));
        for _ in 0..2 + random.below(6) {
            log.append(&rig, &[Draft { key: Some(random.below(2) as u16), ..Draft::of(VALUE_BYTES) }]);
            if random.one_in(3) {
                log.seal(&rig);
            }
        }
    }
    rig.advance(MINUTE * random.pick(&[0, 2]));
    let start = random.below_u64(logs[0].end() + 1);
    rig.call(move |store| store.log("trimmed", 0)?.trim(start));
    rig.call(|store| store.set_policy("expired", &Policy::default().with_max_bytes(0)));
    rig.call(|store| store.set_policy("compacted", &Policy::default().with_cleanup(Cleanup::Compact)));
    rig.call(|store| store.delete_topic("deleted"));
    rig.advance(MINUTE);
    let remaining = readable(&rig, &mut logs[..3]);
    for _ in 0..20 {
        rig.advance(HOUR / 21);
    }
    let found = stored(&rig);
    for id in logs.iter().flat_map(|log| (0..log.end()).map(|offset| log.id_at(offset))) {
        Check::Erasure.note_if(!remaining.contains(&id));
        if let Some(place) = found.get(&id).filter(|_| !remaining.contains(&id)) {
            Rule::Unerased.fail(format!("record {id:x} is still in {place}"));
        }
    }
    // This also shows that the search works.
    if let Some(id) = readable(&rig, &mut logs[..3]).iter().find(|id| !found.contains_key(id)) {
        Rule::LostRecord.fail(format!("record {id:x} is in no file"));
    }
    rig.close();
}
