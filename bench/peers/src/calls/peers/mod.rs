//! The other engines. NATS, Redis and Java are programs on the `PATH`.

pub mod files;
pub mod fjall;
pub mod kafka;
pub mod nats;
pub mod raft;
pub mod redb;
pub mod redis;
