//! OS support shared by both real backends: the root lock, capability probing, resource limits and file inspection.

mod backend;
mod base;
pub(crate) mod beneath;
mod control_group;
mod counters;
pub(crate) mod direct;
mod directory;
mod drive;
mod extent_map;
mod extents;
mod fast_commit;
pub(crate) mod file_rules;
mod file_size;
mod filesystem;
pub(crate) mod flush;
pub(crate) mod inspect;
pub(crate) mod lane;
pub(crate) mod limits;
pub(crate) mod locked_memory;
mod mounts;
mod no_defrag;
pub(crate) mod numbers;
mod on_host;
mod options;
mod overlay;
pub(crate) mod probe;
mod root;
mod setup_error;
pub(crate) mod threads;

pub use backend::{BACKEND_VARIABLE, Backend};
pub use control_group::memory_limit;
pub use counters::DiskCounters;
pub use directory::pregrow_directory;
pub use file_size::{check_file_size, file_size_limit};
pub use inspect::RootReader;
pub use limits::grow_descriptor_table;
pub use limits::open_files;
pub use options::{DirectMode, DiskOptions};
pub use overlay::Overlay;
pub use root::{LOCK_NAME, RootLock};
pub use setup_error::SetupError;
pub use threads::{note_thread_shortage, set_io_threads_max, since_thread_shortage};

pub(crate) use base::{Base, DRAIN_MAX_NS, Opened};
pub(crate) use direct::PROBE_BYTES;
pub(crate) use on_host::OnHost;
