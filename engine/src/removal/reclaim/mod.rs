//! Identifies, quarantines and deletes released files.

pub(crate) mod evidence;
pub(crate) mod pending;
pub(crate) mod release;
pub(crate) mod trash;
