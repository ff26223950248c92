//! The decisions of the sweeper: every sentence of the rules that says never, always or exactly, the cases that users met, and random
//! histories of whole stores.

mod cases_of_compaction;
mod cases_of_orphans;
mod cases_of_retention;
mod common;
mod compacted_histories;
mod histories;
mod keyed;
mod orphan_properties;
mod plan_properties;
mod retention_properties;
mod world;
