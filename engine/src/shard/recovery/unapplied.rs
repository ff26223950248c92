//! Warns of settings that an existing store cannot follow. Defaults never cause a warning.

use crate::config::{CheckedConfig, Config};
use crate::layout;
use crate::manifest::Manifest;
use strandline_disk::{Disk, Name};

pub(super) fn warnings<D: Disk>(disk: &D, config: &CheckedConfig, manifest: &Manifest<D>) -> Vec<String> {
    let (defaults, state, mut warnings) = (Config::new(""), manifest.state(), Vec::new());
    let (wanted, actual) = (config.manifest_bytes, manifest.bytes());
    // A manifest that outgrew its initial size has followed the setting.
    let has_grown = wanted < actual && 4 * state.reserved_bytes() as u64 > wanted;
    if wanted != defaults.manifest_bytes && wanted != actual && !has_grown {
        warnings.push(format!(
            "manifest_bytes = {wanted} applies only to a new store: this manifest has {actual} bytes, never shrinks, \
             and grows automatically"
        ));
    }
    let [directory, file] = [layout::AUDIT_DIRECTORY, "0.jsonl"].map(|name| Name::new(name).expect("a plain name"));
    let wanted = config.audit_bytes;
    if wanted != defaults.audit_bytes
        && let Ok(quarter) = disk.stat(&disk.root(), &directory.of(&file))
        && 4 * quarter.bytes > wanted
    {
        warnings.push(format!(
            "audit_bytes = {wanted} is not applied: the audit log has {} bytes and never shrinks",
            4 * quarter.bytes
        ));
    }
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    warnings
}
