//! Takes sizes from a stopped store's files, so that opening it without its configuration resizes nothing.

use super::Settings;
use std::fs::{DirEntry, metadata, read_dir};
use std::path::Path;
use strandline::audit;
use strandline::layout::{AUDIT_DIRECTORY, JOURNAL_DIRECTORY, RESERVE_FILE, SPARE_DIRECTORY};

/// The smallest `audit_bytes`. A new audit log gets this size, because it can grow but never shrinks.
const AUDIT_BYTES_MIN: u64 = 64 << 10;

impl Settings {
    /// Matches each size that is not set explicitly to the files under `root`.
    pub fn with_stored_sizes(mut self, root: &Path) -> Settings {
        let length = |path: &Path| metadata(path).map_or(0, |file| file.len());
        let is_ring = |entry: &DirEntry| entry.file_name().as_encoded_bytes().starts_with(b"ring.");
        let rings: Vec<u64> =
            entries(&root.join(JOURNAL_DIRECTORY)).filter(is_ring).map(|ring| length(&ring.path())).collect();
        let spares = entries(&root.join(SPARE_DIRECTORY)).flat_map(|spare| entries(&spare.path()));
        let quarter = audit::FILES.map(|name| length(&root.join(AUDIT_DIRECTORY).join(name))).into_iter().min();
        let journal = match rings.iter().max() {
            Some(bytes) => ("journal_bytes", bytes.to_string()),
            None => ("sync", "per_file".to_owned()), // Creates no journal.
        };
        for (name, value) in [
            ("audit_bytes", (4 * quarter.unwrap_or(0)).max(AUDIT_BYTES_MIN).to_string()),
            ("reserve_bytes", length(&root.join(RESERVE_FILE)).to_string()),
            ("spare_bytes_max", spares.map(|file| length(&file.path())).sum::<u64>().to_string()),
            ("shards", rings.len().max(1).to_string()),
            journal,
        ] {
            // The default stays if a damaged file has a size that no setting allows.
            if self.origin_of(name).is_none()
                && let Ok(matched) = self.clone().with(name, &value)
            {
                self = matched;
            }
        }
        self
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    read_dir(directory).into_iter().flatten().flatten()
}
