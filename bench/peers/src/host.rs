//! The machine of a run and the versions that it compared.

use crate::engine::Kind;
use std::collections::BTreeMap;
use std::path::Path;
use strandline_measure::host;

const LOCK: &str = include_str!("../Cargo.lock");

/// The `host` object of the report.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Host {
    #[serde(flatten)]
    pub machine: host::Host,
    pub commit: String,
    pub versions: BTreeMap<&'static str, String>,
}

impl Host {
    /// Probes the machine for a run in `directory`.
    pub fn probe(directory: &Path) -> Host {
        let mut machine = host::Host::probe(directory);
        // In this tool's JSON, `filesystem` includes the mount options.
        machine.mount.filesystem = machine.mount.description.clone();
        let version = |kind: Kind| Some((kind.name(), version(LOCK, kind.package()?)));
        Host { machine, commit: host::commit(true), versions: Kind::MEASURED.into_iter().filter_map(version).collect() }
    }

    /// The engines and their versions.
    pub fn versions(&self) -> String {
        let each = self.versions.iter().map(|(engine, version)| format!("{engine} {version}"));
        each.collect::<Vec<_>>().join(", ")
    }
}

/// The version of a package in a lock file.
fn version(lock: &str, package: &str) -> String {
    let name = format!("name = \"{package}\"");
    let mut lines = lock.lines().skip_while(|line| *line != name);
    let version = lines.nth(1).and_then(|line| line.strip_prefix("version = \""));
    version.map_or("unknown", |version| version.trim_end_matches('"')).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_of_every_engine_is_known() {
        let host = Host::probe(Path::new("/"));
        assert_eq!(host.versions.len(), 5, "{:?}", host.versions);
        assert!(host.versions.values().all(|version| version != "unknown"), "{:?}", host.versions);
        assert_eq!(version("[[package]]\nname = \"a\"\nversion = \"1.2.3\"\n", "a"), "1.2.3");
        assert_eq!(version("", "a"), "unknown");
    }
}
