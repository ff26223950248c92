//! Acknowledged policy changes survive crashes and disk errors, rejected ones change nothing, and both are audited.

mod crashes;
mod fixture;
mod keys;
mod random;
mod refusals;
mod surfaces;
