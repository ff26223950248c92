//! One of several drives.

use super::layout::{self, DriveRecord};
use super::{Drives, bucket};
use crate::node::drive::Drive;
use crate::node::ticker::Ticker;
use crate::node::{Node, NodeError, Reason, Result, Shared, lock};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use strandline::id::StoreId;
use strandline::pending::{Pool, block_on};
use strandline::{Log, LogId, OpenError, Options, Policies, Store};

#[derive(Debug)]
pub(in crate::node) struct Member {
    pub number: usize,
    /// With its workers, once they are started.
    pub(super) node: Mutex<Node>,
    _watch: Option<Arc<Ticker>>,
    pub drive: Drive,
    /// Changes stay in order even if their caller has stopped waiting.
    changes: Pool<1>,
    calls: Pool<4>,
    pub(super) progress: Mutex<Progress>,
}

/// How far a drive has followed the layout.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Its logs when they were last listed.
    pub logs: Arc<BTreeMap<LogId, Log>>,
    /// The number of its copy.
    pub copy: (u64, u64),
    pub applied: Option<Applied>,
    /// Why it could not apply the layout.
    pub error: Option<String>,
}

/// A store just after it has applied a layout.
#[derive(Clone, Debug)]
pub(super) struct Applied {
    pub layout: (u64, u64),
    pub opens: u64,
    pub version: u64,
    pub policies: Arc<Policies>,
}

impl Drives {
    pub(super) fn options_for(&self, record: &DriveRecord, drives: usize) -> Result<Options> {
        let options = lock(&self.options).clone().expect("set before the first member");
        let options = options.one_of(drives).configure(|config| config.root.clone_from(&record.path));
        let remote = options.clone().check().map_err(OpenError::from)?.bucket().cloned();
        Ok(remote.into_iter().fold(options, |options, remote| options.remote(bucket::below(remote, &record.prefix))))
    }

    /// Adds a member for a drive of the layout. Its thread opens it.
    pub(super) fn expect_member(&self, layout: &layout::Layout, number: usize) -> Result<Arc<Member>> {
        let record = &layout.drives[number];
        let options = self.options_for(record, layout.active().count())?;
        let pending = &record.pending.new;
        let ids = Vec::from_iter(layout.logs_on(number).filter(|id| !pending.contains(&layout::Partition(id.clone()))));
        let (store, logs) = Store::unopened(options, StoreId(record.store), &ids)?;
        store.node_state::<Shared>().common.get_or_init(|| self.common.clone());
        self.add_member(number, Node::attach(Arc::new(store), None), logs)
    }

    pub(super) fn add_member(&self, number: usize, node: Node, logs: Vec<Log>) -> Result<Arc<Member>> {
        *lock(&node.shared.set) = self.set.clone();
        node.drive.state.watched.is_member.store(true, SeqCst);
        node.store().expect_hangs();
        let logs = Arc::new(logs.into_iter().map(|log| (log.id().clone(), log)).collect());
        let member = Arc::new(Member {
            number,
            _watch: node.drive.watch()?,
            drive: Drive { sweeper: None, ..node.drive.clone() },
            node: Mutex::new(node.local()),
            changes: Pool::default(),
            calls: Pool::default(),
            progress: Mutex::new(Progress { logs, ..Progress::default() }),
        });
        lock(&self.members).insert(number, member.clone());
        Ok(member)
    }

    /// Closes a drive permanently. It may be hung, so this waits only briefly.
    pub(super) fn remove_member(&self, number: usize) {
        let Some(member) = lock(&self.members).remove(&number) else { return };
        member.drive.state.watched.is_retired.store(true, SeqCst);
        member.drive.store.suspend();
        let closed = strandline::pending::unblock(move || {
            drop(lock(&member.drive.state.watched.reopening));
            member.drive.store.release();
            member.drive.store.close_handles();
        });
        strandline::pending::block_until(closed, Some(std::time::Instant::now() + super::OFFLINE_CLOSE_WAIT));
    }
}

impl Member {
    pub fn node(&self) -> Node {
        lock(&self.node).local()
    }

    pub fn path(&self) -> &Path {
        &self.drive.store.config().root
    }

    pub fn name(&self) -> String {
        format!("drive {} ({})", self.number, self.path().display())
    }

    pub fn offline(&self) -> NodeError {
        let cause = self.drive.failure().unwrap_or("it was being recovered".to_owned());
        Reason::DriveOffline.because(format!("{} is offline: {cause}", self.name()))
    }

    /// Runs a blocking call on this drive alone, and stops waiting if it goes offline.
    pub fn call<T: Send + 'static>(&self, call: impl FnOnce(&Node) -> Result<T> + Send + 'static) -> Result<T> {
        self.run_on(&self.calls, call)
    }

    /// The same, after all earlier changes.
    pub fn change<T: Send + 'static>(&self, call: impl FnOnce(&Node) -> Result<T> + Send + 'static) -> Result<T> {
        self.run_on(&self.changes, call)
    }

    fn run_on<T: Send + 'static, const THREADS: usize>(
        &self,
        pool: &Pool<THREADS>,
        call: impl FnOnce(&Node) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        if !self.drive.store.is_available() {
            return Err(self.offline());
        }
        let node = self.node();
        let calls = &self.drive.state.watched.calls;
        calls.fetch_add(1, SeqCst);
        let result = block_on(self.drive.store.unless_offline(pool.run(move || call(&node))));
        calls.fetch_sub(1, SeqCst);
        result.unwrap_or_else(|| Err(self.offline()))
    }

    /// Durably stores an encoded layout.
    pub(super) fn store_copy(&self, number: (u64, u64), bytes: Arc<[u8]>) -> Result<()> {
        self.change(move |node| {
            let root = &node.store().config().root;
            // It may have been unmounted a moment ago.
            if Store::id_at(root)? != Some(node.store().id()) {
                return Err(std::io::Error::other("its directory is gone").into());
            }
            Ok(layout::write(root, &bytes)?)
        })?;
        lock(&self.progress).copy = number;
        Ok(())
    }

    /// What it has applied, unless it was reopened since.
    pub(super) fn applied(&self) -> Option<Applied> {
        lock(&self.progress)
            .applied
            .clone()
            .filter(|applied| applied.opens == self.drive.state.watched.opens.load(SeqCst))
    }

    pub(super) fn logs(&self) -> Arc<BTreeMap<LogId, Log>> {
        lock(&self.progress).logs.clone()
    }
}
