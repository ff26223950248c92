//! Warns of settings that an existing store cannot follow. Defaults never cause a warning.

use crate::config::{CheckedConfig, Config};
use crate::layout;
use crate::manifest::Manifest;
use crate::policy::JOURNAL_LEVEL;
use strandline_disk::{Disk, Name};

pub(super) fn warnings<D: Disk>(disk: &D, config: &CheckedConfig, manifest: &Manifest<D>) -> Vec<String> {
    const UPGRADE: &str = "after `strandline upgrade --finalize`";
    let (defaults, state, mut warnings) = (Config::new(""), manifest.state(), Vec::new());
    let is_format_1 = state.policies.levels.fields < JOURNAL_LEVEL;
    let (wanted, actual) = (config.manifest_bytes, manifest.bytes());
    // A manifest that outgrew its initial size has followed the setting.
    let has_grown = wanted < actual && !is_format_1 && 4 * state.reserved_bytes() as u64 > wanted;
    if wanted != defaults.manifest_bytes && wanted != actual && !has_grown {
        let when = if is_format_1 { UPGRADE } else { "automatically" };
        warnings.push(format!(
            "manifest_bytes = {wanted} applies only to a new store: this manifest has {actual} bytes, never shrinks, \
             and grows {when}"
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
    if config.journal_bytes().is_some() && is_format_1 {
        warnings.push(format!("journal_bytes is not applied: this store gets a journal only {UPGRADE}"));
    }
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    warnings
}
