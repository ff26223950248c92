//! A store of format 4 as a kill leaves it: Kafka's retention rules, and a topic key after one rotation.

use super::store::tar;
use std::path::Path;
use std::sync::Arc;
use strandline::encryption::{KeyError, KeyProvider, MasterKey};
use strandline::policy::RetentionRules;
use strandline::{Config, Policy, Store};
use strandline_tests::real::{append, log_of, small, temp_dir, values};

const ARCHIVE: &str = "golden/store-4-rules.tar.gz";

#[derive(Debug)]
struct Masters(&'static [u8]);

impl KeyProvider for Masters {
    fn master_keys(&self) -> Result<Vec<MasterKey>, KeyError> {
        Ok(self.0.iter().map(|byte| MasterKey::new([*byte; 32])).collect())
    }
}

fn open(dir: &Path, masters: &'static [u8]) -> Store {
    let options = Config { reserve_bytes: 0, ..small(&dir.join("store")) }.journal_bytes(1 << 20);
    Store::open(options.encryption(Arc::new(Masters(masters)))).expect("a store")
}

#[test]
fn a_store_of_format_4_opens_whole() {
    let dir = temp_dir();
    tar(&["-xzf"], Path::new(ARCHIVE), dir.path());
    let store = open(dir.path(), &[2]);
    let policies = store.policies().stored();
    assert_eq!((store.report().migrated_from, policies.global.rules()), (Some(4), Some(RetentionRules::Kafka)));
    assert_eq!(values(&log_of(&store, "events")), [b"before", b"behind"]);
}

#[test]
#[ignore = "writes into the source tree"]
fn write_golden_store() {
    if Path::new(ARCHIVE).exists() {
        return;
    }
    let dir = temp_dir();
    append(&log_of(&open(dir.path(), &[1]), "events"), b"before");
    let store = open(dir.path(), &[2, 1]);
    store.policies().set_global(Policy::default().with_rules(RetentionRules::Kafka), "golden").expect("a policy");
    append(&log_of(&store, "events"), b"behind");
    tar(&["--sparse", "--owner=0", "--group=0", "--sort=name", "-czf"], Path::new(ARCHIVE), dir.path());
}
