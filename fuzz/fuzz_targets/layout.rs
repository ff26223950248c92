//! Fuzzes `strandline_tests::fuzzing::layout`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| strandline_tests::fuzzing::layout::check(bytes));
