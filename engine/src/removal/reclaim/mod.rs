//! Identifies, quarantines and deletes released files.

pub mod evidence;
pub mod going;
pub mod release;
pub mod trash;
