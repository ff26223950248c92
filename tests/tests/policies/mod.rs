//! Policies: what was answered holds after any crash and any failure of the disk, refusals change nothing, and both are audited.

mod crashes;
mod desk;
mod keys;
mod random;
mod refusals;
mod surfaces;
