//! Integration tests of the log storage. Multi-node tests are in `engine/openraft/examples/replicated_log/tests`.

mod crashes;
mod drives;
mod many;
mod retention;

use std::io::Cursor;

openraft::declare_raft_types!(
    /// String entries and responses.
    pub Types: D = String, R = String
);
