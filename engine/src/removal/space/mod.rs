//! Free space: watermarks, the current reading, and the emergency reserve.

pub mod gauge;
pub mod pressure;
pub(crate) mod reserve;
