//! A format-1 store has no journal until its upgrade is finalized.

use crate::fixture::*;
use crate::manifest::store_at;
use strandline::policy::JOURNAL_LEVEL;
use strandline::shard::protocol::{Class, Command, PolicyRequest};
use strandline::{Config, Gate, PolicyChange};
use strandline_tests::harness::files;

fn format_1(shards: usize) -> Sim {
    let world = store_at(JOURNAL_LEVEL - 1);
    let mut sim = Sim::open(
        world,
        small_journal(Config { shards, audit_bytes: 64 << 10, ..config() }),
        vec![History::default(); 2],
    );
    sim.commit(&[0, 1], 3);
    sim
}

#[test]
fn a_format_1_store_works_without_a_journal() {
    let mut sim = format_1(1);
    for end in [3, 4] {
        assert_eq!(in_segments(&sim.power_cut(), 0), end);
        sim.assert_durable();
        sim.advance_secs(60);
        assert!(paths(&sim.world, "journal/").is_empty());
        sim = sim.reopen(sim.killed());
        sim.commit(&[0, 1], 1);
    }
}

#[test]
fn a_crash_at_any_turn_of_an_upgrade_under_load_loses_nothing() {
    for shards in [1, 2] {
        let mut sim = format_1(shards);
        sim.crash_points = Some(Vec::new());
        let (queue, (answer, finalized)) = (sim.machine.running().queues[0].clone(), strandline::pending::pair());
        let (change, admitted) =
            (PolicyChange::Finalize { gate: Gate::Definitions }, queue.admit(Class::Control).expect("admitted"));
        queue.push(Command::Policy(PolicyRequest { change, actor: "test".into(), answer, admitted }));
        let is_journalled = (0..100).any(|_| {
            sim.commit(&[0, 1], 1);
            (0..2).all(|log| in_segments(&sim.world, log) < sim.histories[log].acknowledged)
        });
        assert!(is_journalled);
        sim.wait(finalized).expect("finalized");
        sim.check_crash_points().expect("nothing is lost");
        sim.assert_durable();

        // An older release would ignore the journal, so it must be locked out before there is one.
        let mut worlds = sim.crash_points.iter().flatten().map(|(world, _)| world);
        let first = worlds.find(|world| !paths(world, "journal/").is_empty()).expect("a journal");
        for (crash, world) in crashes(first, 1) {
            let disk = files::Disk::inspect(&world, &sim.machine.config).expect("a manifest");
            assert!(disk.state().policies.levels.fields >= JOURNAL_LEVEL, "{crash:?}");
        }
    }
}

#[test]
fn kafka_retention_rules_need_format_4_unless_the_store_already_uses_them() {
    use strandline::format::manifest::{Edit, PolicyEdit};
    use strandline::policy::{FORMAT_3_LEVEL, Policy, RetentionRules};
    let policy = Policy::default().with_rules(RetentionRules::Kafka);
    let change = |sim: &mut Sim, change| {
        let (queue, (answer, changed)) = (sim.machine.running().queues[0].clone(), strandline::pending::pair());
        let admitted = queue.admit(Class::Control).expect("admitted");
        queue.push(Command::Policy(PolicyRequest { change, actor: "test".into(), answer, admitted }));
        sim.wait(changed).map(drop).map_err(|error| error.code())
    };
    let define = || PolicyChange::Define { name: "p".into(), fields: policy.clone().into() };
    let open =
        || Sim::open(store_at(FORMAT_3_LEVEL), small_journal(Config { audit_bytes: 64 << 10, ..config() }), Vec::new());

    let mut sim = open();
    assert_eq!(change(&mut sim, define()), Err("unsupported_policy_field"));
    change(&mut sim, PolicyChange::Finalize { gate: Gate::Definitions }).expect("finalized");
    assert_eq!(change(&mut sim, define()), Ok(()));

    let mut sim = open();
    let entries =
        vec![strandline::format::entry::Entry::Edit(Edit::Policy(PolicyEdit::Global { policy: policy.clone() }))];
    let (queue, (answer, committed)) = (sim.machine.running().queues[0].clone(), strandline::pending::pair());
    queue.push(Command::Commit { entries, answer, admitted: queue.admit(Class::Control).expect("admitted") });
    sim.wait(committed).expect("as the previous release stored it");
    assert_eq!(change(&mut sim, define()), Ok(()));
}
