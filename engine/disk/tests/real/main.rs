//! The disk on real files, seen from outside: over a ring, and over plain system calls where the environment says so
//! (`STRANDLINE_BACKEND=posix`). Each test is named as the sentence that it defends.

mod barriers;
mod closing;
mod flushes;
mod killed;
mod limits;
mod load;
mod names;
mod polled;
mod root;
mod support;
mod time;
mod transfers;
