//! The Kafka requests that this benchmark shares with `bench/network`.
#![forbid(unsafe_code)]

pub mod kafka;
