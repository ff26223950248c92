//! Runs whole nodes through seeded histories on a simulated kernel. `docs/internals/testing.md` describes it.

#[cfg(all(target_arch = "x86_64", target_env = "gnu"))]
mod kernel;
#[cfg(all(target_arch = "x86_64", target_env = "gnu"))]
#[forbid(unsafe_code)]
mod simulation;

use std::process::ExitCode;

/// The exit status on a machine that cannot run the simulated kernel.
const UNSUPPORTED: u8 = 77;

#[cfg(all(target_arch = "x86_64", target_env = "gnu"))]
fn main() -> ExitCode {
    simulation::main()
}

#[cfg(not(all(target_arch = "x86_64", target_env = "gnu")))]
fn main() -> ExitCode {
    eprintln!("the simulation needs x86-64 and glibc");
    ExitCode::from(UNSUPPORTED)
}
