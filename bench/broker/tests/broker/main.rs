//! Integration tests of the reference broker. `crowd.rs` is a separate binary.

mod admin;
mod certificate;
mod common;
mod data_path;
mod destructive;
mod drives;
mod error_details;
mod fault_isolation;
mod frames;
mod fuzzing;
mod golden;
mod groups;
mod isolation;
mod kcat;
mod leaders;
mod lifecycle;
mod listeners;
mod operating;
mod options;
mod out_of_space;
mod producers;
mod protocol;
mod queues;
mod responses;
mod security;
mod sequences;
mod tiering;
mod topic_configs;

use strandline_testkit::memory::Counting;

#[global_allocator]
static MEMORY: Counting = Counting;
