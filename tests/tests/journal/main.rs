//! Format 2: the journal, write-back and the growing manifest under crashes, errors and corruption, and the upgrade.

mod block_cache;
mod corruption;
mod creation;
mod encrypted_replicas;
mod encryption;
mod erasure;
mod errors;
mod fixture;
mod flushes;
mod full_disk;
mod growth;
mod levels;
mod limits;
mod manifest;
mod reads;
mod replay;
mod replication;
mod restart;
mod rolls;
mod routes;
mod scheduler;
mod spill;
mod tail;
mod tiering;
mod upgrade;
mod view;
