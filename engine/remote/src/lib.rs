//! Buckets for Strandline's tiered storage: S3 and compatible servers, or a directory.
//!
//! ```
//! use strandline::{Config, Store};
//! use strandline_remote::Remote;
//!
//! # let (data, archive) = (tempfile::tempdir()?, tempfile::tempdir()?);
//! # let (directory, url) = (data.path().join("store"), format!("file://{}", archive.path().display()));
//! let bucket = Remote::new(url).connect()?; // or "s3://bucket/prefix"
//! let store = Store::open(Config::new(directory).remote(bucket))?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Each bucket has its own two threads, so the application needs no async runtime.
#![forbid(unsafe_code)]

mod bucket;
mod directory;
mod errors;
mod retry;
mod settings;

pub use settings::Remote;
