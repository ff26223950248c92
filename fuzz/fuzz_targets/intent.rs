//! Fuzzes `strandline_tests::fuzzing::intent`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| strandline_tests::fuzzing::intent::check(bytes));
