//! Integration tests of the CLI, the HTTP API and the dashboard.

// Fixtures.
mod browser;
mod common;
mod server;

mod cli_read;
mod cli_usage;
mod cli_write;
mod corruption;
mod daily_tasks;
mod dashboard;
mod derived_roll;
mod drives;
mod encryption;
mod full_disk;
mod health;
mod http;
mod journal;
mod kafka;
mod live;
mod metrics;
mod node;
mod node_model;
mod offsets_and_tables;
mod operations;
mod parameters;
mod policies;
mod policy_changes;
mod reattach;
mod reexports;
mod repair;
mod serve;
mod snapshots;
mod tiering;
mod topics;
mod warnings;
