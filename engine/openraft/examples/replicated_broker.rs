//! Runs the example broker, which is the package `strandline-replicated-broker` in `sweeper/replicated_broker`.

use std::os::unix::process::CommandExt;
use std::process::Command;

fn main() -> std::io::Result<()> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["run", "--manifest-path", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")]);
    if !cfg!(debug_assertions) {
        cargo.arg("--release");
    }
    Err(cargo.args(["-p", "strandline-replicated-broker", "--"]).args(std::env::args_os().skip(1)).exec())
}
