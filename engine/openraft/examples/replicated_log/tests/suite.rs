//! openraft's own tests of log storage, on a store on real files.

use crate::machine::{Machine, Types};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{AnyError, StorageError, StorageIOError};
use std::sync::atomic::{AtomicU64, Ordering};
use strandline::{Config, LogOptions, Store, Topic};
use strandline_openraft::{Group, Groups};
use tempfile::TempDir;

/// Each test has a group of its own, in the log of a store that all share.
struct Tests {
    groups: Groups<Types>,
    dir: TempDir,
    count: AtomicU64,
}

impl StoreBuilder<Types, Group<Types>, Machine> for Tests {
    async fn build(&self) -> Result<((), Group<Types>, Machine), StorageError<u64>> {
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        let machine = Machine::open(&self.dir.path().join(number.to_string()));
        let machine = machine.map_err(|error| StorageIOError::read(AnyError::new(&error)))?;
        Ok(((), self.groups.group(number), machine))
    }
}

#[test]
fn the_openraft_storage_suite_passes() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = Config { segment_bytes: 2 << 20, ..Config::new(dir.path().join("store")) };
    let store = Store::open(config).expect("a store");
    let topic = Topic::new("raft").expect("a valid name");
    let open = Groups::open(&store, &topic, LogOptions::default());
    let groups = tokio::runtime::Runtime::new().expect("a runtime").block_on(open).expect("groups");
    Suite::test_all(Tests { groups, dir, count: 0.into() }).expect("nothing wrong");
}
