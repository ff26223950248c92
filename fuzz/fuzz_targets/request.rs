//! Fuzzes the frames of both ports of the reference broker, whose tests have the body.
#![no_main]

#[path = "../../bench/broker/tests/broker/request.rs"]
mod request;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| request::check(bytes));
