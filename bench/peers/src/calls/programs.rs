//! Finds out whether the peers that are separate programs are installed.

use super::part::Engine;
use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use std::process::Command;

/// The first release with `sync_interval: always`.
const NATS_VERSION_MIN: (u32, u32) = (2, 10);

/// Fails with the reason if `engine` cannot run on this machine.
pub fn check(engine: Engine, kafka_jars: Option<&Path>) -> Result<()> {
    match engine {
        Engine::Redis => version_text("redis-server").map(drop),
        Engine::Nats | Engine::NatsSync => check_nats_version(&version_text("nats-server")?),
        Engine::Kafka => {
            check_jars(kafka_jars.context("pass the directory with Kafka's jars as --kafka-jars")?)?;
            version_text("java").map(drop)
        }
        _ => Ok(()),
    }
}

fn version_text(program: &str) -> Result<String> {
    let output = Command::new(program).arg("--version").output();
    let output = output.with_context(|| format!("cannot run {program} from PATH"))?;
    ensure!(output.status.success(), "`{program} --version` has failed with {}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// `text` is like `nats-server: v2.10.4`.
fn check_nats_version(text: &str) -> Result<()> {
    let digits = text.trim_start_matches(|character: char| !character.is_ascii_digit());
    let mut numbers = digits.split('.').map_while(|number| number.parse::<u32>().ok());
    let version = numbers.next().zip(numbers.next());
    let (major, minor) = NATS_VERSION_MIN;
    ensure!(version >= Some(NATS_VERSION_MIN), "nats-server {major}.{minor} or later is needed, but PATH has {text:?}");
    Ok(())
}

fn check_jars(directory: &Path) -> Result<()> {
    let entries = std::fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    let has_cleaner = entries.flatten().any(|entry| entry.file_name().to_string_lossy().starts_with("kafka-storage-"));
    ensure!(has_cleaner, "{} has no kafka-storage jar", directory.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nats_that_cannot_sync_always_is_refused() {
        for text in ["nats-server: v2.10.0", "nats-server: v2.15.1", "nats-server: v3.0.0-beta"] {
            assert!(check_nats_version(text).is_ok(), "{text}");
        }
        for text in ["nats-server: v2.9.25", "nats-server: v1.40.0", "nats-server", ""] {
            assert!(check_nats_version(text).is_err(), "{text}");
        }
    }
}
