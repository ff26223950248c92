//! Runs one history, from new stores to the final checks.

use super::Case;
use super::application::{ENGINE_DEFECT, HOUR, KEY_FILE, SEGMENT_BYTES, SETTINGS, SETTINGS_FILE};
use super::cluster::Cluster;
use super::coverage::CHECKS;
use super::drills;
use super::faults::pass_time;
use super::oracle::{Limits, PROCESSOR, Partition, Rule, Topic};
use super::plan::{self, Action};
use super::trace;
use crate::kernel::{fingerprint, mount, sleep};
use std::io;
use std::time::Duration;
use strandline::config::Sabotage;
use strandline_embed::AtomicWrite;
use strandline_sweeper::node::Defect;
use strandline_testkit::Random;

/// A violation ends the process.
pub(crate) fn run(case: Case, is_quiet: bool) -> io::Result<()> {
    trace::start(!is_quiet);
    std::panic::set_hook(Box::new(|panic| Rule::Panic.fail(panic)));
    if let Some(defect) = case.defect {
        defect.inject();
    }
    if let Some(lie) = case.lie {
        crate::kernel::xfs::inject(lie);
    }
    match case.defect {
        Some(Defect::ExpireWithoutLeading) => _ = ENGINE_DEFECT.set(Sabotage::ExpireWithoutLeading),
        Some(Defect::FollowWithoutLeader) => _ = ENGINE_DEFECT.set(Sabotage::FollowWithoutLeader),
        Some(Defect::WriteBackFailedParts) => _ = ENGINE_DEFECT.set(Sabotage::WriteBackFailedParts),
        _ => {}
    }
    let counts = crate::kernel::run(case.seed, move || {
        if case.cluster {
            return super::members::run(&case);
        }
        // Drive 0 holds the settings, the key and the backups.
        mount(1 << 40, Duration::from_micros(10));
        let key = format!("{:016x}", Random::salted(case.seed, 3).bits()).repeat(4);
        std::fs::write(KEY_FILE, key).expect("the drive works");
        // A defect's control is about the cluster, unless it names a drill.
        if case.drill.is_some() || (case.defect.is_none() && case.lie.is_none()) {
            drills::run(case.seed, case.drill);
        }
        if case.drill.is_some() {
            return Default::default();
        }
        let (configuration, steps) = plan::draw(case.seed);
        trace!("{configuration:?}");
        let random = &mut Random::salted(case.seed, 2);
        let cluster = Cluster::new(configuration, random);
        cluster.set_up(random);
        for (number, step) in (0..).zip(steps) {
            if case.steps.as_ref().is_none_or(|kept| kept.contains(&number)) {
                trace!("step {number}: {:?}", step.action);
                cluster.take_step(step.action, Random::new(step.seed));
                sleep(step.pause);
            }
        }
        cluster.finish(random);
        cluster.counts.take()
    })?;
    if is_quiet {
        eprint!("{}", String::from_iter(counts.iter().map(|(name, count)| format!("{name}: {count}\n"))));
        eprint!("{}", String::from_iter(CHECKS.iter().map(|(check, _)| format!("{check:?}: {}\n", check.count()))));
    }
    eprintln!("clean, with fingerprint {:016x}", fingerprint());
    Ok(())
}

impl Cluster {
    fn set_up(&'static self, random: &mut Random) {
        let configuration = &self.configuration;
        let mut settings = format!("{SETTINGS}segment_bytes = {SEGMENT_BYTES}\nshards = {}\n", configuration.shards);
        if configuration.is_encrypted {
            settings += &format!("encryption.key_file = {KEY_FILE:?}\n");
        }
        std::fs::write(SETTINGS_FILE, settings).expect("the drive works");
        self.change_policy(random);
        self.change().create(Topic::Events, configuration.partitions, configuration.nodes);
        self.change().create(Topic::Results, 2, configuration.nodes);
        if configuration.has_table {
            self.change().create(Topic::State, 1, configuration.nodes);
        }
        self.add_group(Topic::Events);
        if self.configuration.has_queue {
            self.change().create(Topic::Jobs, self.configuration.partitions, self.configuration.nodes);
            self.add_group(Topic::Jobs);
        }
        self.settle();
        self.register_groups();
    }

    pub(crate) fn add_group(&self, topic: Topic) -> String {
        let name = format!("group{}", self.next_id());
        self.metadata.borrow_mut().groups.insert(name.clone(), topic);
        name
    }

    fn change_policy(&self, random: &mut Random) {
        let mut metadata = self.change();
        metadata.limits = Limits {
            age: random.pick(&[None, None, Some(HOUR / 60), Some(HOUR), Some(HOUR * 72), Some(HOUR * 720)]),
            bytes: random.pick(&[None, None, None, Some(SEGMENT_BYTES), Some(4 * SEGMENT_BYTES)]),
        };
        metadata.backlog_bytes = random.pick(&[None, None, Some(SEGMENT_BYTES / 2)]);
    }

    /// A partition of these topics, and a node that mostly is its leader.
    pub(crate) fn choose(&self, topics: &[Topic], random: &mut Random) -> Option<(Partition, usize)> {
        let all = Vec::from_iter(topics.iter().flat_map(|topic| self.metadata.borrow().of(*topic)));
        let partition = *all.get(random.below(all.len().max(1)))?;
        let mut nodes = Vec::from_iter(self.oracle().of(partition).leaders.iter().copied());
        nodes.push(if random.one_in(6) { random.below(self.configuration.nodes) } else { self.leader_of(partition) });
        Some((partition, random.pick(&nodes)))
    }

    /// Returns `None` if the step does not apply.
    pub(crate) fn take_step(&'static self, action: Action, mut random: Random) -> Option<()> {
        match action {
            Action::RegisterGroup => {
                let (_, node) = self.choose(&[Topic::Jobs], &mut random)?;
                let group =
                    if self.snapshot().groups.len() < 3 { self.add_group(Topic::Jobs) } else { PROCESSOR.to_owned() };
                self.spawn(node, move |own| own.register(&group));
            }
            Action::RemoveGroup => {
                let (_, node) = self.choose(&[Topic::Jobs], &mut random)?;
                let group = self.snapshot().groups_of(Topic::Jobs).into_iter().find(|group| group != PROCESSOR)?;
                self.metadata.borrow_mut().groups.remove(&group);
                for history in self.oracle().partitions.values_mut() {
                    history.group(&group).is_removed = true;
                }
                self.spawn(node, move |own| own.delete_group(&group));
            }
            Action::ChangePolicy => self.change_policy(&mut random),
            Action::RecreateTopic => {
                let (Partition { topic, .. }, _) = self.choose(&[Topic::Events, Topic::Jobs], &mut random)?;
                self.change().create(topic, self.configuration.partitions, self.configuration.nodes);
                if topic == Topic::Jobs && self.is_replicated() {
                    self.may_tear.set(true);
                }
            }
            Action::BackUp => self.back_up(random.below(self.configuration.nodes)),
            Action::Evict => self.evict(self.troubled_node(&mut random)),
            Action::Readmit => _ = self.readmit(),
            Action::Wait if random.one_in(2) => pass_time(2, random.pick(&[HOUR / 50, HOUR * 2])),
            Action::Wait => sleep(Duration::from_millis(random.pick(&[600, 1_500, 1_500, 5_000]))),
            Action::Heal => self.heal(self.troubled_node(&mut random)),
            Action::Settle => self.settle(),
            Action::Inject(fault) => self.inject(fault, &mut random)?,
            call => self.start_call(call, random)?,
        }
        Some(())
    }

    fn start_call(&self, action: Action, mut random: Random) -> Option<()> {
        use Topic::{Events, Jobs, Results, State};
        let topics: &[Topic] = match action {
            Action::Append => &[Events, Jobs],
            Action::Consume => &[Events, Jobs, Jobs],
            Action::AppendAtomically => &[Results],
            Action::Process => &[Jobs],
            Action::WriteRow => &[State],
            Action::Trim => &[Events],
            Action::Read | Action::Seal => &[Events, Jobs, Results, State],
            _ => return None,
        };
        let (partition, node) = self.choose(topics, &mut random)?;
        let mut groups = self.snapshot().groups_of(partition.topic);
        groups.retain(|group| (group == PROCESSOR) == (action == Action::Process));
        self.spawn(node, move |own| {
            let random = &mut random;
            match action {
                Action::Append => own.append(partition, random.pick(&[16, 400, 4_000, 10_000]), random),
                Action::AppendAtomically => own.write(own.cluster.next_id(), AtomicWrite::default(), "alone", random),
                Action::Process | Action::Consume => {
                    let group = groups.get(random.below(groups.len().max(1))).ok_or("there is no group")?;
                    own.consume(group, partition, random.pick(&[1, 2, 8]), random).map(drop)
                }
                Action::WriteRow => own.write_row(random),
                Action::Trim => own.trim(partition, random),
                Action::Seal => own.seal(&own.log(partition)?),
                _ if random.one_in(3) => own.confirm(partition),
                _ if partition.topic == State => own.read_rows().map(drop),
                _ => own.read(partition, 0, usize::MAX).map(drop),
            }
        });
        Some(())
    }
}
