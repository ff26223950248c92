//! The machines of a cluster, and the program that each runs. No borrow lasts across a call of the product.

use crate::kernel::net::{self, Link};
use crate::kernel::{Drive, Health, Process, mount, now, sleep, with_drive};
use crate::simulation::application::{SEGMENT_BYTES, SETTINGS, SETTINGS_FILE};
use crate::simulation::cluster::{PATIENCE, eventually};
use crate::simulation::oracle::Rule;
use std::cell::{Cell, OnceCell};
use std::path::Path;
use std::time::Duration;
use strandline_cluster::{Address, Cluster, ClusterStatus, Tls, TopicConfig, generate_certificates};
use strandline_embed::{Result, Strandline};
use tokio::runtime::Handle;

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// Longer than an eviction takes.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(8);
const DRIVE_BYTES: usize = 32 << 20;
const CERTIFICATES: &str = "/0/tls";

pub(super) struct Machine {
    pub name: String,
    /// The drives of its store. Raft has one of its own.
    pub drives: Vec<usize>,
    raft_drive: usize,
    link: Cell<Link>,
    program: Cell<Option<&'static Program>>,
}

/// One run of a member's program. It is never dropped, since its process may be killed.
pub(super) struct Program {
    pub process: Process,
    started: OnceCell<(Cluster, Handle)>,
}

/// A member that has joined.
#[derive(Clone, Copy)]
pub(super) struct Member {
    pub process: Process,
    pub cluster: &'static Cluster,
    runtime: &'static Handle,
}

impl Member {
    /// Call it on a thread of the member's process.
    pub(super) fn block_on<T>(self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Makes a call on the member, which must not be killed meanwhile.
    pub(super) fn call<T: 'static>(self, call: impl AsyncFnOnce(&'static Cluster) -> T + 'static) -> T {
        crate::simulation::cluster::finish(self.process, move || self.block_on(call(self.cluster)))
    }
}

pub(super) struct Rig {
    pub machines: Vec<Machine>,
    addresses: Vec<Address>,
}

impl Rig {
    /// Call it while no drive is mounted.
    pub(super) fn new(members: usize, drives: usize) -> &'static Rig {
        assert_eq!(mount(1 << 40, Duration::from_micros(10)), 0, "drive 0 holds the settings and certificates");
        net::start();
        let settings = format!("{SETTINGS}segment_bytes = {SEGMENT_BYTES}\nshards = 1\n");
        std::fs::write(SETTINGS_FILE, settings).expect("the drive works");
        let names = Vec::from_iter(('a'..).take(members).map(String::from));
        generate_certificates(Path::new(CERTIFICATES), &names).expect("the drive works");
        let address = |(index, name)| format!("{name}=127.0.0.1:{}", 7_000 + index).parse().expect("an address");
        let addresses = names.iter().enumerate().map(address).collect();
        let drive = || mount(DRIVE_BYTES, Duration::from_micros(200));
        let machine = |name| Machine {
            name,
            drives: (0..drives).map(|_| drive()).collect(),
            raft_drive: drive(),
            link: Cell::default(),
            program: Cell::default(),
        };
        Box::leak(Box::new(Rig { machines: names.into_iter().map(machine).collect(), addresses }))
    }

    pub(super) fn indexes(&self) -> std::ops::Range<usize> {
        0..self.machines.len()
    }

    /// Starts the members, waits until they have joined, and creates the topics.
    pub(super) fn form(&'static self, topics: Vec<(&'static str, TopicConfig)>) {
        for index in self.indexes() {
            self.start(index);
        }
        for (name, config) in topics {
            self.joined(0).call(async move |cluster| cluster.create_topic(name, &config).await).expect("it is created");
        }
        self.await_whole();
    }

    pub(super) fn start(&'static self, index: usize) {
        let machine = &self.machines[index];
        if machine.program.get().is_some() {
            return;
        }
        let program: &Program = Box::leak(Box::new(Program { process: Process::create(), started: OnceCell::new() }));
        trace!("member {} starts as {:?}", machine.name, program.process);
        machine.program.set(Some(program));
        net::set_link(program.process, machine.link.get());
        program.process.spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                // A service manager would start it again.
                while let Err(error) = self.run(machine, program).await {
                    trace!("member {} does not start: {error}", machine.name);
                    tokio::time::sleep(SECOND).await;
                }
                std::future::pending::<()>().await;
            });
        });
    }

    async fn run(&self, machine: &Machine, program: &Program) -> Result<()> {
        let path = |drive: &usize| format!("/{drive}/store");
        let mut builder =
            Strandline::builder(path(&machine.drives[0])).config_file(SETTINGS_FILE).replica_timeout(REPLICA_TIMEOUT);
        for drive in &machine.drives[1..] {
            builder = builder.drive(path(drive));
        }
        let store = builder.open_async().await?;
        let tls = Tls::load(Path::new(CERTIFICATES), &machine.name)?;
        let directory = format!("/{}/raft", machine.raft_drive);
        let cluster = Cluster::builder(&store, &self.addresses, &tls).directory(directory).start().await?;
        cluster.ready().await?;
        assert!(program.started.set((cluster, Handle::current())).is_ok(), "a program starts once");
        Ok(())
    }

    /// `None` unless it runs and has joined.
    pub(super) fn member(&self, index: usize) -> Option<Member> {
        let program = self.machines[index].program.get()?;
        program.started.get().map(|(cluster, runtime)| Member { process: program.process, cluster, runtime })
    }

    pub(super) fn joined(&self, index: usize) -> Member {
        let name = &self.machines[index].name;
        eventually(Rule::NoProgress, || self.member(index).ok_or_else(|| format!("member {name} does not join")))
    }

    /// The member that another one takes for a topic's leader.
    pub(super) fn leader(&self, topic: &str, as_seen_by: usize) -> usize {
        let leader = self.joined(as_seen_by).cluster.leader(topic, 0).expect("it has a leader");
        self.machines.iter().position(|machine| machine.name == leader.name()).expect("a member")
    }

    pub(super) fn status(&self, index: usize) -> ClusterStatus {
        self.joined(index).call(async |cluster| cluster.status().await)
    }

    /// Waits until every copy is whole, and nothing has yet to move.
    pub(super) fn await_whole(&self) {
        let started = now();
        loop {
            let status = self.status(0);
            if status.health == strandline_cluster::Health::Whole
                && status.is_balanced
                && self.indexes().all(|index| self.member(index).is_some())
            {
                return;
            }
            if now() > started + PATIENCE / 4 {
                Rule::NoProgress
                    .fail(format!("the cluster does not become whole: {:?} {:?}", status.problems, status.placements));
            }
            sleep(SECOND / 2);
        }
    }

    pub(super) fn kill(&self, index: usize) {
        if let Some(program) = self.machines[index].program.take() {
            trace!("member {} ends", self.machines[index].name);
            program.process.kill();
        }
    }

    /// Stops the member as planned work does, and leaves its process running.
    pub(super) fn stop(&self, index: usize) {
        if let Some(member) = self.member(index) {
            member.call(async |cluster| cluster.stop().await).expect("it has not failed");
        }
    }

    pub(super) fn pause(&self, index: usize) {
        self.machines[index].program.get().inspect(|program| program.process.pause());
    }

    pub(super) fn set_link(&self, index: usize, link: Link) {
        let machine = &self.machines[index];
        machine.link.set(link);
        machine.program.get().inspect(|program| net::set_link(program.process, link));
    }

    /// Kills the member, and does something to all its drives.
    pub(super) fn take_down(&self, index: usize, change: fn(&mut Drive)) {
        self.kill(index);
        let machine = &self.machines[index];
        for drive in machine.drives.iter().chain([&machine.raft_drive]) {
            with_drive(*drive, change);
        }
    }

    /// Ends the faults of a machine, and starts its member if that is down.
    pub(super) fn heal(&'static self, index: usize) {
        let machine = &self.machines[index];
        self.set_link(index, Link { is_cut: false, ..machine.link.get() });
        machine.program.get().inspect(|program| program.process.resume());
        for drive in &machine.drives {
            with_drive(*drive, |drive| {
                drive.health = Health::Good;
                drive.foreign_bytes = 0;
            });
        }
        self.start(index);
    }
}

pub(super) fn fail(drive: usize) {
    trace!("drive /{drive} fails");
    with_drive(drive, |drive| drive.health = Health::Failing);
}

/// Leaves less space than the store takes appends with.
pub(super) fn fill(drive: usize) {
    trace!("drive /{drive} is full");
    with_drive(drive, |drive| drive.foreign_bytes += drive.free_bytes().saturating_sub(700 << 10));
}
