//! Integration tests of the facade and the node below it: drives, offsets, atomic writes, queues and replication.

// Fixtures.
#[expect(dead_code, reason = "shared with the tests of the CLI")]
#[path = "../../../ops/tests/ops/common.rs"]
mod common;
#[path = "../../../ops/tests/ops/host.rs"]
mod host;
mod program;

mod adapters;
mod atomic;
mod chosen_limits;
mod clock_jumps;
mod consumer;
mod consumer_groups;
mod drive_rules;
mod drives;
mod fault_isolation;
mod gaps;
mod health;
mod holds;
mod lone_writes;
mod many_topics;
mod migration;
mod missing;
mod node;
mod node_model;
mod offsets_and_tables;
mod queue_groups;
mod queues;
mod replication;
mod replication_ages;
mod replication_bucket;
mod replication_copies;
mod replication_rules;
mod replication_seeds;
mod retention_plan;
mod worker_faults;
mod workers;
