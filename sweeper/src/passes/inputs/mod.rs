//! What the jobs share: clocks, policies, logs, pins and the application's segment registry.

pub(crate) mod approval;
pub mod audit;
pub(crate) mod authority;
pub mod backups;
pub mod clock;
pub(crate) mod cuts;
pub(crate) mod deregistration;
pub mod last_run;
pub(crate) mod logs;
pub(crate) mod node_link;
pub mod pins;
pub(crate) mod policy;
pub mod reply;

pub(crate) mod timestamps;
