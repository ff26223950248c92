//! The internals that tests need to drive a shard by hand on a simulated disk.

pub use crate::removal::workers::compactor::{CompactRequest, CompactResponse, Compacted, CompactionTask};
pub use crate::removal::workers::inbox::Inbox;
pub use crate::removal::workers::scrubber::{ScrubRequest, ScrubResponse};
pub use crate::removal::workers::settings::Settings;
pub use crate::removal::workers::upkeep::upkeep;
pub use crate::scheduler::Class as IoClass;
pub use crate::segment::active::batch_limit;
pub use crate::segment::checkpoint::{Saved, load};
pub use crate::segment::group::{Basis, Group};
pub use crate::segment::scan::{Expected, Scanned, scan};
pub use crate::segment::scrub::{ScrubResult, Target, scrub};
pub use crate::segment::source::{SegmentSource, open_file};
pub use crate::segment::stream::IoSize;
pub use crate::shard::protocol::{
    Admitted, AppendPosition, AppendResponse, Class, Command, DurableResponse, KeyChange, Linked, LogNumber,
    LogResponse, Loss, OpenedLog, Operation, OperationResult, OrphanRequest, OrphanResponse, PolicyRequest,
    PolicyResponse, Queue, SnapshotRequest, SnapshotResponse, Swapped, verified,
};
pub use crate::shard::{
    CommonState, FlushReporter, Opened, Reopened, Shard, ShardState, Share, idle_segment, open, open_logs,
    open_manifest, reopen_segment,
};
