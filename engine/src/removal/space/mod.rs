//! Free space: watermarks, the current reading, and the emergency reserve.

pub(crate) mod gauge;
pub(crate) mod pressure;
pub(crate) mod reserve;
