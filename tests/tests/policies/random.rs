//! Random policy changes and crashes. Every response and the resulting state must match a reference model.

use super::fixture::{PolicyFixture, age, bind, define, delete, topic, unbind};
use std::collections::BTreeMap;
use strandline::{Bound, Policies, PolicyChange};
use strandline_disk::sim::{Loss, SimWorld};
use strandline_tests::harness::Random;
use strandline_tests::harness::seeds::for_each_seed;

const TOPICS: [&str; 3] = ["a", "b", "c"];
const NAMES: [&str; 4] = ["p", "q", "r", "nobody"];

/// A minimal reimplementation of the policy rules.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    topics: Vec<String>,
    ages: BTreeMap<String, u64>,
    bound: BTreeMap<String, String>,
    global: Option<u64>,
}

impl Model {
    /// Applies a change, or returns its error code.
    fn change(&mut self, change: &PolicyChange) -> Result<(), &'static str> {
        let text = |topic: &strandline::Topic| String::from_utf8_lossy(topic.as_bytes()).into_owned();
        match change {
            PolicyChange::Define { name, fields } => drop(self.ages.insert(name.clone(), age_of(fields))),
            PolicyChange::Delete { name, .. } if !self.ages.contains_key(name) => return Err("no_such_policy"),
            PolicyChange::Delete { name, forced: false } if self.bound.values().any(|bound| bound == name) => {
                return Err("policy_in_use");
            }
            PolicyChange::Delete { name, .. } => drop(self.ages.remove(name)),
            PolicyChange::Bind { name, .. } if !self.ages.contains_key(name) => return Err("no_such_policy"),
            PolicyChange::Bind { topic, .. } if !self.topics.contains(&text(topic)) => return Err("no_such_topic"),
            PolicyChange::Bind { topic, name } => drop(self.bound.insert(text(topic), name.clone())),
            PolicyChange::Unbind { topic } => drop(self.bound.remove(&text(topic))),
            PolicyChange::SetGlobal { fields } => self.global = Some(age_of(fields)),
        }
        Ok(())
    }

    fn of(policies: &Policies, topics: &[String]) -> Model {
        let number = |bound: Bound| match bound {
            Bound::Is(number) => Some(number),
            _ => None,
        };
        let ages = policies
            .definitions
            .iter()
            .filter_map(|(name, policy)| number(policy.max_age_ms).map(|age| (name.as_str().to_owned(), age)));
        let bound = policies
            .bindings
            .iter()
            .map(|(topic, name)| (String::from_utf8_lossy(topic.as_bytes()).into_owned(), name.as_str().to_owned()));
        let (ages, bound) = (ages.collect(), bound.collect());
        Model { topics: topics.to_vec(), ages, bound, global: number(policies.global.max_age_ms) }
    }
}

fn age_of(fields: &strandline::Fields) -> u64 {
    match fields.iter().next() {
        Some((_, strandline::policy::FieldValue::Number(number))) => *number,
        other => panic!("{other:?}"),
    }
}

fn any_change(random: &mut Random) -> PolicyChange {
    let (name, of, number) = (random.pick(&NAMES), random.pick(&TOPICS), random.below(1_000) as u64);
    match random.below(9) {
        0 | 1 if name != "nobody" => define(name, age(number)),
        0..=4 => bind(of, name),
        5 => unbind(of),
        6 => PolicyChange::SetGlobal { fields: age(number) },
        7 => delete(name, true),
        _ => delete(name, false),
    }
}

#[test]
fn random_changes_match_a_reference_model() {
    for_each_seed(40, |seed| {
        let mut random = Random::new(seed);
        let (mut fixture, mut model) = (PolicyFixture::new(seed), Model::default());
        for _ in 0..60 {
            match random.below(12) {
                0 => {
                    let name = random.pick(&TOPICS);
                    fixture.log(name, 0).expect("a log");
                    if !model.topics.iter().any(|topic| topic == name) {
                        model.topics.push(name.to_owned());
                    }
                }
                1 => {
                    let name = random.pick(&TOPICS);
                    if model.topics.iter().any(|topic| topic == name) {
                        let log = fixture.log(name, 0).expect("a log");
                        fixture.delete_log(log).expect("deleted");
                        model.topics.retain(|topic| topic != name);
                        model.bound.remove(name);
                    }
                }
                2 => fixture = crash(fixture, &mut random, &mut model),
                _ => {
                    let change = any_change(&mut random);
                    let response = fixture.apply(change.clone()).map(drop).map_err(|error| error.code());
                    assert_eq!(response, model.change(&change), "seed {seed}: {change:?}");
                }
            }
            assert_eq!(Model::of(&fixture.read(), &model.topics), model, "seed {seed}");
        }
        for name in TOPICS {
            let resolved = fixture.read().get(&topic(name));
            assert_eq!(resolved.policy.map(|name| name.as_str().to_owned()), model.bound.get(name).cloned());
        }
        Ok(())
    });
}

/// Crashes, usually with a change in flight, which may or may not survive.
fn crash(mut fixture: PolicyFixture, random: &mut Random, model: &mut Model) -> PolicyFixture {
    let change = any_change(random);
    let pending = fixture.begin(change.clone());
    for _ in 0..random.below(8) {
        fixture.shard.turn().expect("the ring works");
    }
    drop(pending);
    let loss = random.pick(&[Loss::DropAll, Loss::KeepAll, Loss::Random]);
    let kill = random.chance(1, 2);
    let fixture = fixture.reopen_after(|world: &SimWorld| if kill { world.kill() } else { world.power_failure(loss) });
    let found = Model::of(&fixture.read(), &model.topics);
    if found != *model {
        let _ = model.change(&change);
    }
    fixture
}
