//! Fuzzes `strandline_tests::fuzzing::objects`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| strandline_tests::fuzzing::objects::check(bytes));
