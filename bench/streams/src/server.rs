//! Serves the unchanged router on loopback, over Strandline or one of the server's own stores.

use crate::streams::Streams;
use anyhow::Result;
use durable_streams_server::config::AcidBackend;
use durable_streams_server::{AcidStorage, Config, FileStorage, InMemoryStorage, Storage, build_router};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The server's handlers block, so only this many requests can share a commit.
const WORKERS: usize = 64;
const NO_LIMIT: u64 = 1 << 50;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Backend {
    Strandline,
    Memory,
    /// A file per stream, synced with each append.
    File,
    /// redb.
    Acid,
}

/// Returns the server's URL. It runs until the runtime is dropped.
pub fn start(backend: Backend, directory: &Path, port: u16) -> Result<(Runtime, String)> {
    let shards = Config::default().storage.acid_shard_count;
    match backend {
        Backend::Strandline => serve(Streams::open(directory)?, port),
        Backend::Memory => serve(InMemoryStorage::new(NO_LIMIT, NO_LIMIT), port),
        Backend::File => serve(FileStorage::new(directory, NO_LIMIT, NO_LIMIT, true)?, port),
        Backend::Acid => serve(AcidStorage::new(directory, shards, NO_LIMIT, NO_LIMIT, AcidBackend::File)?, port),
    }
}

fn serve(storage: impl Storage + 'static, port: u16) -> Result<(Runtime, String)> {
    let mut config = Config::default();
    // The conformance tests wait for this timeout.
    config.transport.connection.long_poll_timeout_secs = 2;
    let storage = Arc::new(storage);
    let service = build_router(storage.clone(), &config).into_make_service_with_connect_info::<SocketAddr>();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build()?;
    let listener = runtime.block_on(tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)))?;
    let url = format!("http://{}", listener.local_addr()?);
    runtime.spawn(axum::serve(listener, service).into_future());
    runtime.spawn(async move {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            storage.cleanup_expired_streams();
        }
    });
    Ok((runtime, url))
}
