//! The public API on real files, in temporary directories, as any user: over a ring, and over plain system calls where the
//! environment says so (`STRANDLINE_BACKEND=posix`).

mod answers;
mod append;
mod backends;
mod cases;
mod copied;
mod damage;
mod descriptors;
mod device;
mod driven;
mod erasure;
mod extents;
mod files;
mod filesystems;
mod follow;
mod full_disk;
mod heard;
mod hosts;
mod journal;
mod kill9;
mod lent;
mod limits;
mod lives;
mod lowered;
mod multi;
mod open;
mod overload;
mod quotas;
mod read;
mod read_only;
mod room;
mod space;
mod sweeps;
mod table;
mod time;
mod unsupported;
