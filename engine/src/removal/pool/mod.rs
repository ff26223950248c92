//! The pool of spare files that new segments reuse.

pub mod recycle;
pub mod reuse;
pub mod spares;
