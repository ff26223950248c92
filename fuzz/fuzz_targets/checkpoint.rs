//! Fuzzes `strandline_tests::fuzzing::checkpoint`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| strandline_tests::fuzzing::checkpoint::check(bytes));
