//! Integration tests of the disk on real files. They use io_uring, or the POSIX backend with
//! `STRANDLINE_BACKEND=posix`.

mod barriers;
mod closing;
mod dry_run;
mod flushes;
mod killed;
mod limits;
mod load;
mod moves;
mod names;
mod polled;
mod root;
mod support;
mod time;
mod transfers;
