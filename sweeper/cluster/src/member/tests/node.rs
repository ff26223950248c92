//! One member of the seeded test: a real store, and the state of its controller.

use crate::member::copy::Troubles;
use crate::member::placement::{Action, Local, Placement, View};
use crate::metadata::{Command, Metadata, stored_name};
use crate::net::protocol::{Pong, Report, Verdict};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command as Process;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::{Log, Policy, Strandline};
use tempfile::TempDir;

/// The test exchanges fetches while a leader waits, so only a replica that cannot confirm takes this long.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(40);

pub(crate) struct Node {
    pub id: u64,
    pub process: u64,
    pub is_isolated: bool,
    /// The position in the history of the metadata that it has reached.
    pub position: usize,
    /// The groups whose copy a read has found to be corrupt.
    pub corrupt: BTreeSet<String>,
    pub running: Option<Running>,
    directory: TempDir,
}

pub(crate) struct Running {
    pub store: Strandline,
    /// Each placement group has one topic of the same name, with one partition.
    pub logs: BTreeMap<String, Log>,
    pub report: Report,
    /// What it has last heard from the others.
    pub pongs: BTreeMap<u64, Arc<Pong>>,
    placements: BTreeMap<String, Placement>,
}

impl Node {
    pub(crate) fn new(id: u64, image: Option<TempDir>) -> Node {
        let directory = image.unwrap_or_else(|| tempfile::tempdir().expect("a directory"));
        Node { id, process: 0, is_isolated: false, position: 0, corrupt: BTreeSet::new(), running: None, directory }
    }

    /// Call it while the node is stopped.
    pub(crate) fn image(&self) -> TempDir {
        let image = tempfile::tempdir().expect("a directory");
        let copied = Process::new("cp").arg("-a").arg(self.directory.path().join("data")).arg(image.path()).status();
        assert!(copied.expect("it starts").success());
        image
    }

    pub(crate) async fn start(&mut self, metadata: &Metadata, process: u64) {
        let builder = Strandline::builder(self.directory.path().join("data")).copies_min(2).configure(|config| {
            config.shards = 1;
            config.segment_bytes = 2 << 20;
            config.manifest_bytes = 1 << 20;
        });
        let store = builder.options(|options| options.journal_bytes(1 << 20)).open_async().await.expect("opened");
        let mut logs = BTreeMap::new();
        for (name, topic) in &metadata.topics {
            let created = store.create_topic_async(&stored_name(name, topic), 1, &Policy::default()).await;
            logs.insert(name.clone(), created.expect("created").remove(0).local());
        }
        self.process = process;
        let report = Report { is_ready: true, ..Report::default() };
        self.running = Some(Running { store, logs, report, pongs: BTreeMap::new(), placements: BTreeMap::new() });
    }

    pub(crate) async fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.store.close_async().await.expect("closed");
        }
    }

    /// `None` if the others cannot reach it.
    pub(crate) fn reachable(&self) -> Option<&Running> {
        self.running.as_ref().filter(|_| !self.is_isolated)
    }

    pub(crate) fn pong(&self) -> Option<Arc<Pong>> {
        let report = self.reachable()?.report.clone();
        Some(Arc::new(Pong { node: self.id, is_new: false, is_healthy: true, verdict: Verdict::Accepted, report }))
    }

    /// One step of the controller. Returns its proposals.
    pub(crate) async fn step(&mut self, metadata: &Metadata) -> Vec<Command> {
        let Some(Running { store, logs, report, pongs, placements }) = &mut self.running else { return Vec::new() };
        let mut alive = pongs.clone();
        alive.retain(|node, _| metadata.nodes.contains_key(node));
        let local = Local {
            store,
            node: self.id,
            process: self.process,
            is_healthy: true,
            is_stopping: false,
            lag_max_ms: u64::MAX,
            confirm_timeout: CONFIRM_TIMEOUT,
            metadata,
            alive,
        };
        let node = store.node().expect("open");
        let mut proposals = Vec::new();
        report.flaws.clear();
        for (name, log) in &*logs {
            let mut copies = vec![Troubles::of(&node).inspect(&node, log)];
            if copies[0].is_empty() {
                self.corrupt.remove(name);
            }
            copies[0].is_corrupt = self.corrupt.contains(name);
            let view = View::new(&local, name, copies, None);
            report.flaws.extend(view.flaw().map(|flaw| (name.to_owned(), flaw)));
            match placements.entry(name.to_owned()).or_default().step(view).await.expect("the store agrees") {
                Some(Action::Propose(command)) => proposals.push(command),
                Some(Action::Repair(log)) => {
                    log.reset_replica_async().await.expect("reset");
                    self.corrupt.remove(name);
                }
                None => {}
            }
        }
        report.applied = metadata.index;
        proposals
    }
}
