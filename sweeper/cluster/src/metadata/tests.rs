//! Tests of the commands, and the metadata that other tests start from.

use super::*;
use strandline_embed::{Error, Policy};

/// The members `a`, `b` and so on have the nodes 1, 2 and so on.
fn formed(members: u8) -> Metadata {
    let mut metadata = Metadata { index: 1, ..Metadata::default() };
    let nodes =
        BTreeMap::from_iter((0..members).map(|index| (u64::from(index) + 1, char::from(b'a' + index).to_string())));
    metadata.set_membership(nodes.clone(), nodes.into_keys().collect());
    metadata
}

pub(crate) fn cluster(members: u8) -> Metadata {
    let mut metadata = formed(members);
    metadata.set_first_roster(metadata.nodes.values().map(|name| (name.clone(), format!("{name}:1"))).collect());
    metadata
}

/// Also checks that an error changes nothing.
pub(crate) fn apply(metadata: &mut Metadata, command: Command) -> Result<(), Error> {
    metadata.index += 1;
    let before = format!("{metadata:?}");
    let result = command.check().and_then(|()| metadata.apply(command));
    assert!(result.is_ok() || format!("{metadata:?}") == before, "{result:?} has changed the metadata");
    result
}

#[test]
fn only_a_current_proposal_elects_and_only_a_node_in_sync() {
    let mut metadata = cluster(3);
    metadata.apply(Command::create_topic("p", &TopicConfig::new(1))).expect("created");
    let assign = |version, change| Command::Assign { placement: "p".to_owned(), version, change };
    let elect = |leader| Change::Elect { leader, keeps_predecessor: false };
    for (command, applies) in [
        (assign(1, Change::Evict([1, 3].into())), true),
        (assign(2, elect(3)), false),
        (assign(1, elect(2)), false),
        (Command::Started(1), true),
        // The proposal of the leader's earlier process arrives late.
        (assign(2, Change::Confirm([3].into())), false),
        (assign(5, elect(2)), true),
    ] {
        assert_eq!(apply(&mut metadata, command.clone()).is_ok(), applies, "{command:?}");
    }
    let wanted = Assignment { version: 7, epoch: 7, leader: 2, in_sync: [2].into(), is_confirmed: false };
    assert_eq!(metadata.placements["p"], wanted);
}

#[test]
fn a_group_from_before_the_roster_keeps_a_copy_on_every_member() {
    let mut metadata = formed(5);
    apply(&mut metadata, Command::create_topic("old", &TopicConfig::new(1))).expect("created");
    let three = Command::create_topic("three", &TopicConfig::new(1).with_copies(3));
    let endpoints = metadata.nodes.values().map(|name| (name.clone(), format!("{name}:1"))).collect();
    apply(&mut metadata, Command::FirstRoster(endpoints)).expect("recorded");
    apply(&mut metadata, three).expect("created");
    apply(&mut metadata, Command::create_topic("new", &TopicConfig::new(1))).expect("created");
    assert_eq!(["old", "three", "new"].map(|name| metadata.holders(name).len()), [5, 3, 5]);
}

#[test]
fn invalid_changes_are_refused() {
    let mut metadata = cluster(3);
    let queue = TopicConfig::new(2).with_groups(["workers"]);
    apply(&mut metadata, Command::create_topic("jobs", &queue)).expect("created");
    let change = |change| Command::ChangeTopic("jobs".to_owned(), change);
    let compacted = Policy::default().with_cleanup(strandline_embed::Cleanup::Compact);
    for (command, cause) in [
        (Command::create_topic("jobs", &queue.clone().with_copies(2)), "has 3 copies"),
        (Command::create_topic("other", &TopicConfig::new(1).with_copies(4)), "2 to 3 copies"),
        (Command::SetCopies("jobs".to_owned(), 1), "2 to 3 copies"),
        (Command::SetCopies("missing".to_owned(), 2), "does not exist"),
        (Command::RemoveMember("a".to_owned()), "only 2 members would remain"),
        (Command::RemoveMember("z".to_owned()), "no member z"),
        (Command::ForgetMember("a".to_owned()), "still in use"),
        (Command::AddMember { name: "d".to_owned(), endpoint: "a:1".to_owned() }, "member a has that address"),
        (Command::AddMember { name: "d".to_owned(), endpoint: "d:1 e=e:1".to_owned() }, "only commas"),
        (change(TopicChange::Partitions(1)), "cannot be removed"),
        (change(TopicChange::Groups(Vec::new())), "at least one"),
        (change(TopicChange::Policy(compacted)), "cannot be compacted"),
    ] {
        let error = apply(&mut metadata, command.clone()).expect_err("it is invalid");
        assert!(error.to_string().contains(cause), "{command:?}: {error}");
    }
}

#[test]
fn a_cluster_of_one_needs_two_copies_only_once_every_group_has_them() {
    let mut metadata = cluster(1);
    apply(&mut metadata, Command::create_topic("p", &TopicConfig::new(1))).expect("created");
    apply(&mut metadata, Command::AddMember { name: "b".to_owned(), endpoint: "b:1".to_owned() }).expect("added");
    metadata.set_membership([(1, "a".to_owned()), (2, "b".to_owned())].into(), [1].into());
    apply(&mut metadata, Command::Started(2)).expect("noted");
    assert_eq!((metadata.holders("p").len(), metadata.copies_min), (2, 1));
    let version = metadata.placements["p"].version;
    let confirm = Command::Assign { placement: "p".to_owned(), version, change: Change::Confirm([2].into()) };
    apply(&mut metadata, confirm).expect("confirmed");
    assert_eq!(metadata.copies_min, 2);
}

#[test]
fn the_gate_opens_once_every_member_has_reported_this_level() {
    let mut metadata = cluster(3);
    let mut policy = Policy::default().with_backlog_max_bytes(1 << 20).with_expires_consumed(false);
    let set = |policy: &Policy| Command::ChangeTopic("t".to_owned(), TopicChange::Policy(policy.clone()));
    assert_eq!(gate::novelty(&set(&policy), &[]), None);
    policy.host.insert("later".to_owned(), None);
    assert_eq!(gate::novelty(&set(&policy), &["later".to_owned()]), None);
    let create = Command::create_topic("t", &TopicConfig::new(1).with_policy(policy));
    let novelty = gate::novelty(&create, &[]).expect("it is new");
    let refusal = metadata.require_upgrade(&novelty).expect_err("the gate is closed").to_string();
    assert!(["later", "unsupported_policy_field", "finish the upgrade"].iter().all(|part| refusal.contains(part)));

    let mut levels = BTreeMap::from(["a", "b"].map(|name| (name.to_owned(), gate::LEVEL)));
    assert!(metadata.next_level(&levels).is_none(), "member c is down");
    levels.insert("c".to_owned(), gate::LEVEL - 1);
    assert!(metadata.next_level(&levels).is_none());
    levels.insert("c".to_owned(), gate::LEVEL);
    let raise = metadata.next_level(&levels).expect("all have reported it");
    let mut grown = metadata.clone();
    apply(&mut grown, Command::AddMember { name: "d".to_owned(), endpoint: "d:1".to_owned() }).expect("added");
    apply(&mut grown, raise.clone()).expect("ignored");
    assert!(!grown.is_upgraded(), "member d has not reported its level");
    apply(&mut metadata, raise).expect("raised");
    assert!(metadata.require_upgrade(&novelty).is_ok() && metadata.next_level(&levels).is_none());
}

#[test]
fn the_encoding_keeps_everything() {
    let mut early = formed(3);
    let queue = TopicConfig::new(2).with_groups(["old"]).with_policy(Policy::default().with_max_bytes(1 << 20));
    apply(&mut early, Command::create_topic("jobs", &queue)).expect("created");
    let mut later = early.clone();
    later.set_first_roster(later.nodes.values().map(|name| (name.clone(), format!("{name}:1"))).collect());
    later.level = gate::LEVEL;
    let policy = Policy { max_age_ms: strandline_embed::Bound::Is(1_500), ..Policy::default() };
    for command in [Command::create_topic("gone", &queue), Command::DeleteTopic("gone".to_owned())] {
        apply(&mut later, command).expect("applied");
    }
    apply(&mut later, Command::Adopt("b".to_owned(), "old.jobs".to_owned(), queue)).expect("adopted");
    for change in [TopicChange::Groups(vec!["new".to_owned()]), TopicChange::Policy(policy)] {
        apply(&mut later, Command::ChangeTopic("jobs".to_owned(), change)).expect("changed");
    }
    for metadata in [early, later] {
        let bytes = rmp_serde::to_vec_named(&metadata).expect("encoded");
        assert_eq!(rmp_serde::from_slice::<Metadata>(&bytes).expect("decoded"), metadata);
    }
}

fn upgraded(members: u8) -> Metadata {
    Metadata { level: gate::LEVEL, ..cluster(members) }
}

#[test]
fn a_recreated_topic_never_shares_an_epoch_with_its_predecessor() {
    let mut metadata = upgraded(3);
    let config = TopicConfig::new(1).with_placement("shop");
    let mut epoch_after = |command| {
        apply(&mut metadata, command).expect("applied");
        metadata.placements["shop"].epoch
    };
    let first = epoch_after(Command::create_topic("kept", &config));
    assert_eq!(epoch_after(Command::create_topic("jobs", &config)), first);
    assert_eq!(epoch_after(Command::DeleteTopic("jobs".to_owned())), first);
    assert_eq!(epoch_after(Command::create_topic("other", &config)), first);
    let second = epoch_after(Command::create_topic("jobs", &config));
    assert!(second > first);

    epoch_after(Command::DeleteTopic("jobs".to_owned()));
    for other in (0..200).map(|number| format!("t{number}")) {
        epoch_after(Command::create_topic(&other, &TopicConfig::new(1)));
        epoch_after(Command::DeleteTopic(other));
    }
    assert!(epoch_after(Command::create_topic("jobs", &config)) > second, "its deletion is no longer known by name");
    assert!(metadata.deleted.len() <= 100);
}

#[test]
fn a_topic_from_before_the_upgrade_keeps_its_name_in_the_stores() {
    let mut metadata = cluster(3);
    let config = TopicConfig::new(1);
    assert!(gate::novelty(&Command::create_topic("orders.created", &config), &[]).is_some());
    apply(&mut metadata, Command::create_topic("events", &config)).expect("created");
    metadata.level = gate::LEVEL;
    let old = stored_name("events", &metadata.topics["events"]);
    for taken in [old.clone(), receipts_name("events", &metadata.groups["events"])] {
        apply(&mut metadata, Command::create_topic(&taken, &config)).expect_err("the stores have that name");
    }
    apply(&mut metadata, Command::create_topic("events.1", &config)).expect("created");
    assert_eq!((&old[..], &stored_name("events.1", &metadata.topics["events.1"])[..]), ("events.2", "events.1"));
}

#[test]
fn only_a_member_that_has_all_of_a_group_adds_its_own_topic_to_it() {
    let mut metadata = upgraded(3);
    let config = TopicConfig::new(1).with_placement("shop").with_copies(2);
    let adopt = |member: &str, topic: &str| Command::Adopt(member.to_owned(), topic.to_owned(), config.clone());
    apply(&mut metadata, adopt("c", "jobs")).expect("adopted");
    assert_eq!((metadata.placements["shop"].leader, metadata.in_sync("shop")), (3, ["c".to_owned()].into()));
    assert_eq!(metadata.holders("shop"), ["a", "c"].map(str::to_owned).into());
    let kind = |result: Result<(), Error>| result.err().map(|error| error.kind());
    assert_eq!(kind(apply(&mut metadata, adopt("a", "results"))), Some(strandline_embed::ErrorKind::Unavailable));
    assert_eq!(kind(apply(&mut metadata, adopt("b", "results"))), Some(strandline_embed::ErrorKind::Invalid));
    assert_eq!(kind(apply(&mut metadata, adopt("c", "results"))), None);
}
