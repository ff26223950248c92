//! Tests of the sweeper's pure decisions, with properties, known failure cases and random histories of whole stores.

mod cases_of_compaction;
mod cases_of_orphans;
mod cases_of_retention;
mod common;
mod compacted_histories;
mod histories;
mod keyed;
mod orphan_properties;
mod pass;
mod plan_properties;
mod retention_properties;
mod world;
