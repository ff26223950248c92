//! Stops a build for another operating system with one message, instead of an error for each system call.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let system = std::env::var("CARGO_CFG_TARGET_OS").expect("Cargo sets it");
    if system != "linux" {
        println!(
            "cargo::error=Strandline runs only on Linux, but this build is for {system}. Build in a Linux container or \
             virtual machine, or list the dependency under [target.'cfg(target_os = \"linux\")'.dependencies]."
        );
    }
}
