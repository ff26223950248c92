//! The example broker and its client. Without arguments, it demonstrates a cluster of three processes.

#![forbid(unsafe_code)]

#[tokio::main]
async fn main() {
    if let Err(error) = replicated_broker::run().await {
        eprintln!("error: {error:#}");
        // A task may still wait for a disk, which a regular shutdown of the runtime would too.
        std::process::exit(1);
    }
}
