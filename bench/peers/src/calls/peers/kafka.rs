//! Kafka's log cleaner, which `kafka/Compact.java` runs and measures.

use crate::calls::part::Part;
use crate::calls::workloads::compact::Settings;
use anyhow::Result;
use std::ffi::OsString;
use std::path::Path;

const SOURCE: &str = include_str!("../../../kafka/Compact.java");

/// Writes the program into `directory`, and returns the part that runs it there.
pub fn part(directory: &Path, jars: &Path, settings: Settings) -> Result<Part> {
    let source = directory.join("Compact.java");
    std::fs::write(&source, SOURCE)?;
    // A broker's default heap.
    let mut arguments = Vec::from(["-Xms1G", "-Xmx1G", "-cp"].map(OsString::from));
    arguments.extend([jars.join("*"), source, directory.to_owned()].map(OsString::from));
    arguments.extend([settings.mib, settings.keys, settings.value_bytes].map(|number| number.to_string().into()));
    Ok(Part::program("java", arguments))
}
