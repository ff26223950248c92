//! Tests of single rules. `member/tests` drives them together.

use super::recovery::{self, Extent, Inventory, StoredTopic};
use super::voters::Step;
use super::{balance, voters};
use crate::metadata::tests::{apply, cluster};
use crate::metadata::{Command, Metadata, NO_LEADER, TopicConfig, numbered};
use std::collections::{BTreeMap, BTreeSet};
use strandline_testkit::{Random, seeds};

/// As if every holder had caught up at once.
fn fill(metadata: &mut Metadata) {
    for name in Vec::from_iter(metadata.placements.keys().cloned()) {
        let in_sync = metadata.nodes_of(&metadata.holders(&name));
        let assignment = metadata.placements.get_mut(&name).expect("it exists");
        if !in_sync.contains(&assignment.leader) {
            assignment.leader = *in_sync.first().expect("it has holders");
        }
        assignment.in_sync = in_sync;
        assignment.is_confirmed = true;
    }
}

#[test]
fn moves_end_with_even_copies_and_leaders() {
    for seed in seeds(200) {
        let mut random = Random::new(seed);
        let members = 4 + random.below(6) as u8;
        let mut metadata = cluster(members);
        let weight_max = random.pick(&[1, 1, 5]);
        for group in 0..1 + random.below(30) {
            let config = TopicConfig::new(1 + random.below(weight_max) as u32).with_copies(3);
            apply(&mut metadata, Command::create_topic(&format!("g{group}"), &config)).expect("created");
        }
        let mut nodes = metadata.nodes.clone();
        nodes.insert(99, "new".to_owned());
        metadata.set_membership(nodes, metadata.voters.clone());
        apply(&mut metadata, Command::AddMember { name: "new".to_owned(), endpoint: "new:1".to_owned() })
            .expect("added");
        apply(&mut metadata, Command::RemoveMember("a".to_owned())).expect("it is leaving");
        let everyone = BTreeSet::from_iter(metadata.nodes.values().cloned());
        for moves in 0.. {
            fill(&mut metadata);
            let Some(command) = balance::next(&metadata, &everyone) else { break };
            apply(&mut metadata, command).expect("a valid move");
            assert!(moves < 200, "the moves do not end");
        }
        let loads = metadata.loads();
        assert_eq!(loads.held("a"), 0);
        let spread = |load: &dyn Fn(&str) -> u32| {
            let all = BTreeSet::from_iter(everyone.iter().skip(1).map(|name| load(name)));
            all.last().zip(all.first()).map_or(0, |(most, least)| most - least) as usize
        };
        assert!(spread(&|name| loads.held(name)) <= weight_max);
        // A member can lead only the groups that it holds.
        assert!(spread(&|name| loads.led(name)) <= 2 * weight_max);
    }
}

#[test]
fn at_most_five_nodes_vote_and_no_change_loses_the_majority() {
    let mut metadata = cluster(7);
    let Some(Step::SetVoters(five)) = voters::next(&metadata, 7, &[1, 2, 6, 7].into()) else { panic!("seven vote") };
    assert!(five.len() == 5 && five.is_superset(&[1, 2, 6, 7].into()), "{five:?}");

    metadata = cluster(4);
    apply(&mut metadata, Command::RemoveMember("a".to_owned())).expect("it is leaving");
    assert_eq!(voters::next(&metadata, 2, &[1, 2].into()), None);
    assert_eq!(voters::next(&metadata, 2, &[1, 2, 3].into()), Some(Step::SetVoters([2, 3, 4].into())));
}

fn inventory(metadata: &Metadata, node: u64, stored: &str, extent: Extent) -> Inventory {
    let topic = StoredTopic { config: TopicConfig::new(1), partitions: [(0, extent)].into(), has_own_name: false };
    Inventory {
        name: metadata.nodes[&node].clone(),
        process: 100 + node,
        node,
        cluster: Some(1),
        is_finalized: true,
        metadata: metadata.clone(),
        flaws: BTreeMap::new(),
        faults: BTreeMap::new(),
        topics: [(stored.to_owned(), topic)].into(),
    }
}

#[test]
fn a_deposed_leader_counts_only_with_its_acknowledged_records() {
    let mut metadata = cluster(3);
    apply(&mut metadata, Command::create_topic("t", &TopicConfig::new(1))).expect("created");
    let stored = numbered("t", metadata.topics["t"].id);
    let deposed = Extent { end: 90, watermark: 10, last_epoch: 2, epoch: 2, ..Extent::default() };
    let later = Extent { end: 20, watermark: 20, last_epoch: 5, epoch: 5, ..Extent::default() };
    let inventories = [inventory(&metadata, 1, &stored, deposed), inventory(&metadata, 2, &stored, later)];
    assert!(recovery::assess(&metadata, &inventories, true).is_empty());
    let loss = recovery::assess(&metadata, &inventories, false);
    assert_eq!((&loss.placements["t"].member[..], &loss.absent[..]), ("b", &["c".to_owned()][..]));

    // The clock is wrong, and the new epochs are still higher.
    let seed = recovery::seed(metadata, &loss, &inventories, 0);
    assert!(seed.index > 5 && seed.retired == [1, 2, 3].into() && seed.placements["t"].leader == NO_LEADER);
    assert_eq!(seed.groups.get("t").and_then(|group| group.heir), Some(102));
}

#[test]
fn a_topic_that_is_later_than_all_saved_metadata_is_kept() {
    let metadata = cluster(3);
    let extent = Extent { end: 5, ..Extent::default() };
    let inventories = [inventory(&metadata, 1, "later.9", extent), inventory(&metadata, 2, "deleted.1", extent)];
    let latest = recovery::latest(&inventories, BTreeMap::new());
    assert_eq!(Vec::from_iter(latest.topics.keys()), ["later"]);
    let seed = recovery::seed(latest.clone(), &recovery::assess(&latest, &inventories, false), &inventories, 0);
    assert_eq!(seed.placements.len(), 1);
}

#[test]
fn of_copies_with_the_same_records_the_one_with_the_later_commits_is_kept() {
    let mut metadata = cluster(3);
    apply(&mut metadata, Command::create_topic("t", &TopicConfig::new(1))).expect("created");
    let stored = numbered("t", metadata.topics["t"].id);
    let copy = |node, consumed| inventory(&metadata, node, &stored, Extent { end: 5, consumed, ..Extent::default() });
    let loss = recovery::assess(&metadata, &[copy(1, 0), copy(2, 5), copy(3, 0)], false);
    assert_eq!(loss.placements["t"].member, "b");
}
