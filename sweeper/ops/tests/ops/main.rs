//! Integration tests of the CLI, the HTTP API and the dashboard.

// Fixtures.
mod browser;
mod common;
mod host;
mod program;
mod server;

mod backup_routine;
mod backup_states;
mod cli_read;
mod cli_usage;
mod cli_write;
mod corruption;
mod daily_tasks;
mod dashboard;
mod derived_roll;
mod drive_backups;
mod encryption;

mod evicted;
mod full_disk;
mod http;
mod journal;
mod kafka;
mod live;
mod manual_links;
mod metrics;
mod migration;
mod operations;
mod parameters;
mod policies;
mod policy_changes;
mod policy_editor;
mod reattach;
mod record_views;
mod repair;
mod serve;
mod snapshots;
mod targets;
mod tiering;
mod topics;
mod warnings;
