//! Fuzzes `strandline_tests::fuzzing::raft`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| strandline_tests::fuzzing::raft::check(bytes));
