//! Fuzzes request frames on both ports of the reference broker.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| strandline_broker::fuzzing::check(bytes));
