//! A segment's file as the manifest knows it.

use super::active::{Active, PreparedFile};
use super::source::open_file;
use crate::id::{Generation, SegmentId, Uid};
use strandline_disk::{Disk, DiskError, OpenFile};

/// A [`PreparedFile`] that is not open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unopened {
    pub id: SegmentId,
    pub uid: Uid,
    pub generation: Generation,
    pub size: u64,
    pub look_ahead: u64,
    pub prewritten: bool,
}

impl From<&Active> for Unopened {
    fn from(active: &Active) -> Unopened {
        let Active { uid, generation, size, look_ahead, prewritten, .. } = *active;
        Unopened { id: active.id.clone(), uid, generation, size, look_ahead, prewritten }
    }
}

impl From<&PreparedFile> for Unopened {
    fn from(prepared: &PreparedFile) -> Unopened {
        let PreparedFile { uid, generation, size, look_ahead, prewritten, .. } = *prepared;
        Unopened { id: prepared.id.clone(), uid, generation, size, look_ahead, prewritten }
    }
}

impl Unopened {
    /// Opens the file for writing.
    pub async fn open<D: Disk>(&self, disk: &D) -> Result<PreparedFile, DiskError> {
        let Unopened { id, uid, generation, size, look_ahead, prewritten } = self.clone();
        let file = open_file(disk, &id, generation, OpenFile::Existing).await?;
        // An interrupted seal or a sparse copy leaves holes. Such a file is allocated again before it takes a batch.
        let has_holes = disk.allocated_bytes(&file).is_none_or(|bytes| bytes < file.length());
        let (prewritten, allocated) = if has_holes { (false, 0) } else { (prewritten, file.length().min(size)) };
        Ok(PreparedFile { id, uid, generation, size, look_ahead, prewritten, allocated, file })
    }
}
