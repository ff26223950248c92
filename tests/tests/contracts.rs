//! Errors, decoders, the stored format and policies. They share one binary to save link time.

mod errors;
mod fuzzing;
mod golden;
mod policies;
