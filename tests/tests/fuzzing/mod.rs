//! Runs the fuzz targets over the saved corpus and over random mutations of it.
//!
//! `fuzz/corpus/TARGET` holds a few small inputs per target: the seeds that `seeds.rs` generates
//! (`cargo test -p strandline-tests --test contracts fuzzing -- --ignored`), and the `found-...` regression inputs
//! that `found.rs` describes.

mod found;
mod seeds;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use strandline_testkit::memory;
use strandline_testkit::mutation::mutated;
use strandline_tests::fuzzing::{
    BYTES_PER_BYTE, TARGETS, Target, atomic, checkpoint, fetch, intent, journal, layout, raft,
};
use strandline_tests::harness::Random;
use strandline_tests::harness::checker::walk;
use strandline_tests::harness::seeds::seeds;

#[global_allocator]
static MEMORY: memory::Counting = memory::Counting;

/// The number of mutated inputs per target.
const MUTATIONS: usize = 400;

/// Limits for the combined corpus of all targets.
const CORPUS_FILES_MAX: usize = 110;
const CORPUS_BYTES_MAX: usize = 200 << 10;

fn folder(target: &str) -> PathBuf {
    PathBuf::from("../fuzz").join("corpus").join(target)
}

/// The saved inputs of a target by their names.
fn corpus(target: &str) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(folder(target)).expect("each target has a corpus");
    let files = entries.map(|entry| entry.expect("an entry").path());
    let read = |path: PathBuf| {
        let name = path.file_name().expect("a file").to_string_lossy().into_owned();
        (name, std::fs::read(path).expect("a saved input"))
    };
    files.map(read).collect()
}

/// Runs a target and checks the size of its largest allocation.
fn check(target: &Target, input: &[u8]) {
    let largest = memory::largest_request(|| (target.check)(input));
    let most = target.bytes_max + BYTES_PER_BYTE * input.len();
    assert!(largest <= most, "{largest} bytes at once for an input of {}; {most} are justified", input.len());
}

/// Runs a target and prints the input if it fails.
fn check_named(target: &Target, input: &[u8], what: &str) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| check(target, input))) {
        eprintln!("target {}, {what}: {}", target.name, input.escape_ascii());
        resume_unwind(panic);
    }
}

#[test]
fn every_saved_input_passes_its_target() {
    for target in &TARGETS {
        check_named(target, &[], "nothing at all");
        for (name, input) in corpus(target.name) {
            check_named(target, &input, &name);
        }
    }
}

#[test]
fn mutations_of_saved_inputs_pass_their_target() {
    let seed = *seeds(4).last().expect("a seed");
    eprintln!("STRANDLINE_SEED={seed}");
    for target in &TARGETS {
        let mut random = Random::new(seed);
        let inputs: Vec<Vec<u8>> = corpus(target.name).into_values().collect();
        for mutation in 0..MUTATIONS {
            let (input, other) = (random.below(inputs.len()), random.below(inputs.len()));
            let input = mutated(&mut random, &inputs[input], &inputs[other]);
            check_named(target, &input, &format!("change {mutation}"));
        }
    }
}

#[test]
fn the_journal_corpus_reaches_replay() {
    let corpus = corpus("journal");
    for (name, batches, is_damaged) in [
        ("whole", 4, false),
        ("wrapped", 4, false),
        ("torn", 3, false),
        ("corrupt-frame", 1, true),
        ("corrupt-batch", 2, true),
    ] {
        let (segment, damage) = journal::replayed(&corpus[name]);
        assert_eq!((walk(&segment, seeds::UID).len(), !damage.is_empty()), (batches, is_damaged), "{name}: {damage:?}");
    }
}

#[test]
fn the_seeds_of_the_nodes_formats_are_valid() {
    assert_eq!(atomic::read(&corpus("atomic")["two-parts"]).expect("a record").parts.len(), 2);
    assert_eq!(checkpoint::read(&corpus("checkpoint")["two-records"]).expect("an index").index.entries().len(), 3);
    assert_eq!(layout::read(&layout::signed(&corpus("layout")["two-drives"])).expect("a layout").drives.len(), 2);
    for (name, prefix) in [("creation", "strandline:creating:"), ("deletion", "strandline:deleted:")] {
        assert!(intent::read(&corpus("intent")[name]).expect(name).as_str().starts_with(prefix));
    }
    assert_eq!(raft::read(&corpus("raft")["two-groups"]), [&[2, 3, 4][..], &[3, 4]]);
    assert!(!fetch::read(&corpus("fetch")["request-1"]), "a request without its extension");
    for name in ["request-6-0", "response-6-0", "request-6-1", "response-6-1"] {
        assert!(fetch::read(&corpus("fetch")[name]), "{name}");
    }
}

#[test]
fn the_corpus_is_small_and_every_target_has_one() {
    let saved: Vec<_> = TARGETS.iter().flat_map(|target| corpus(target.name)).collect();
    let bytes: usize = saved.iter().map(|(_, input)| input.len()).sum();
    assert!(saved.len() <= CORPUS_FILES_MAX && bytes <= CORPUS_BYTES_MAX, "{} files, {bytes} bytes", saved.len());
    assert!(TARGETS.iter().all(|target| !corpus(target.name).is_empty()));
    // The extra program is the broker's target, which the broker's tests run.
    let programs = std::fs::read_dir("../fuzz/fuzz_targets").expect("the programs").count();
    assert_eq!(programs, TARGETS.len() + 1, "each target has a program");
}
