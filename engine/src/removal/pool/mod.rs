//! The pool of spare files that new segments reuse.

pub(crate) mod recycle;
pub(crate) mod reuse;
pub(crate) mod spares;
