//! The items of the crates underneath that this crate's signatures and the manual use. The rest of those crates is
//! internal, and can change in any release.

/// The engine: one drive's store and its logs, as [`Strandline::with`](crate::Strandline::with) and
/// [`Log::engine`](crate::Log::engine) pass them, with their settings and the errors inside an [`Error`](crate::Error).
pub mod engine {
    pub use strandline::batch::DecodeError;
    pub use strandline::host;
    pub use strandline::id::SegmentId;
    pub use strandline::remote::RemoteError;
    pub use strandline::{
        AppendError, BatchError, CloseError, DiskError, LogError, OpenError, OperationError, PolicyError, ReadError,
        ReplicationError,
    };
    pub use strandline::{
        Backend, Config, DirectIo, LogOptions, Options, Preallocate, Removal, SmallCommits, SyncMode,
    };
    pub use strandline::{Batch, Follower, ForeignBatch, Level, Log, MultiAppend, Receipt, Store, StoredBatch, Table};
    pub use strandline::{Host, ReplicaPosition, ReplicaUpdate, SharedFieldRule, SharedHost, SharedLayout};
    pub use strandline::{LogId, Offset, RangeNumber, Topic};
}

/// Master keys, for [`Builder::encryption`](crate::Builder::encryption).
pub mod encryption {
    pub use strandline::encryption::{KeyError, KeyFile, KeyId, KeyProvider, MasterKey};
}

/// Checks and converts the record batches of Kafka clients. Store one as a [`ForeignBatch`](engine::ForeignBatch), with
/// [`KafkaLayout`](kafka::KafkaLayout) as the store's [`layout`](crate::Config::layout).
pub mod kafka {
    pub use strandline_kafka::batch::place;
    pub use strandline_kafka::layout::KafkaLayout;
    pub use strandline_kafka::{BatchHeader, Entries, Entry, HEADER_BYTES, RecordError, Seen, decompress, normalize};
}

/// The tokens of the admin interface, for [`Builder::http`](crate::Builder::http).
#[cfg(feature = "ops")]
pub mod ops {
    /// What a token may do.
    pub mod ask {
        pub use strandline_ops::request::Role;
    }

    /// The error of reading tokens.
    pub mod error {
        pub use strandline_ops::error::OpsError;
    }

    /// Tokens and their limits.
    pub mod http {
        pub use strandline_ops::http::{Access, AccessError, Budget, Token};
    }

    /// Reads the file of tokens.
    pub mod startup {
        pub use strandline_ops::startup::read_tokens;
    }
}

/// Maintenance, as [`Strandline::with`](crate::Strandline::with) passes it, and its pins.
pub mod sweeper {
    /// A named pin.
    pub mod decide {
        pub use strandline_sweeper::decide::Pin;
    }

    /// The named pins of a store, for [`Builder::pins`](crate::Builder::pins).
    pub mod pins {
        pub use strandline_sweeper::pins::PinBoard;
    }

    /// The workers that run retention, compaction and scrubbing.
    pub mod schedule {
        pub use strandline_sweeper::schedule::Sweeper;
    }
}
