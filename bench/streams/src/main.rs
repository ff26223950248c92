//! `durable-streams-server` on Strandline. See docs/guides/your-broker.md.

#![forbid(unsafe_code)]

mod compare;
mod server;
mod state;
mod storage;
mod stream;
mod streams;

use clap::Parser;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Parser)]
enum Command {
    /// Serves the Durable Streams protocol on loopback, and prints its URL.
    Serve {
        directory: PathBuf,
        #[arg(long, default_value = "strandline")]
        store: server::Backend,
        #[arg(long, default_value_t = 4437)]
        port: u16,
    },
    /// Compares the rate of durable appends with that of the server's own stores.
    Compare {
        directory: PathBuf,
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
        #[arg(long, default_value_t = 5)]
        seconds: u64,
    },
}

fn main() -> anyhow::Result<()> {
    match Command::parse() {
        Command::Serve { directory, store, port } => {
            let (runtime, url) = server::start(store, &directory, port)?;
            println!("{url}");
            runtime.block_on(std::future::pending())
        }
        Command::Compare { directory, rounds, seconds } => {
            compare::run(&directory, rounds, Duration::from_secs(seconds))
        }
    }
}
