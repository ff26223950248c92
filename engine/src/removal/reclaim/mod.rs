//! Identifies, quarantines and deletes released files.

pub mod evidence;
pub mod pending;
pub mod release;
pub mod trash;
