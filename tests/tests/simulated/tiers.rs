//! Runs a sample of each campaign tier, small enough for every test run. Random samples print their seed.

use strandline_testkit::{Sample, is_whole};
use strandline_tests::harness::Random;
use strandline_tests::harness::seeds::{for_each_seed, outcome, seeds};
use strandline_tests::tiers::corruption::Stores;
use strandline_tests::tiers::exhaustive::{self, Coverage};
use strandline_tests::tiers::histories::{self, FULL};

#[test]
fn histories_of_a_thousand_operations_keep_every_invariant() {
    let count = if is_whole() { 100 } else { 16 };
    for_each_seed(count, |seed| histories::run(seed, FULL, &histories::variation_of(seed)).map(drop));
}

#[test]
fn long_histories_are_deterministic() {
    for seed in Sample::one_in(3).of(0..6) {
        histories::run_twice(seed, FULL, &histories::variation_of(seed)).expect("a fault-free run");
    }
}

/// Samples a few crash points of a few sequences. A campaign covers all of them.
#[test]
fn short_sequences_keep_every_invariant_at_sampled_crash_points() {
    let coverage = Coverage { all_subsets_of: 6, seeded_subsets: 8, one_in: 5 };
    let seed = *seeds(4).last().expect("a seed");
    eprintln!("STRANDLINE_SEED={seed}");
    let mut random = Random::new(seed);
    let mut crashes = 0;
    let sequences = if is_whole() { 24 } else { 8 };
    for index in 0..24 {
        if index >= sequences && crashes > 100 {
            break;
        }
        let number = random.below(exhaustive::cases() as usize) as u64;
        let run = outcome(|| {
            crashes += exhaustive::run(number, coverage, None)?.crashes;
            Ok(())
        });
        run.unwrap_or_else(|text| panic!("STRANDLINE_SEED={seed}, case {number}: {text}"));
    }
    eprintln!("{crashes} crashes");
    assert!(crashes > 100);
}

/// Case numbers map to distinct sequences, and the last one is the longest.
#[test]
fn every_sequence_has_a_number() {
    let mut all: Vec<String> =
        (0..exhaustive::cases()).map(|number| format!("{:?}", exhaustive::case(number))).collect();
    all.sort();
    all.dedup();
    assert_eq!(all.len() as u64, 2 * (8 + 64 + 512));
    assert_eq!(exhaustive::case(exhaustive::cases() - 1).sequence.len(), 3);
}

/// Samples bit flips and truncations of every file, including the manifest.
#[test]
fn what_is_intact_can_be_read_whatever_is_damaged() {
    let stores = Stores::new(None).expect("a fault-free run");
    let seed = *seeds(4).last().expect("a seed");
    eprintln!("STRANDLINE_SEED={seed}, of {} cases", stores.cases());
    let mut random = Random::new(seed);
    let cases = if is_whole() { 3_000 } else { 600 };
    for index in 0..cases {
        let limit = if index % 3 == 0 { stores.cases() } else { stores.non_manifest_cases() };
        let number = random.below(limit as usize) as u64;
        outcome(|| stores.run(number).map(drop)).unwrap_or_else(|text| panic!("STRANDLINE_SEED={seed}: {text}"));
    }
}

/// Two compactions of one segment and a deletion: the slower one left its output in a recycled directory.
#[test]
fn a_stale_compaction_writes_nothing_into_a_directory_that_is_being_recycled() {
    histories::run(11_185, FULL, &histories::variation_of(11_185)).expect("no violation");
}
