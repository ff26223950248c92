//! A log's segments in the manifest. It takes half the memory of a B-tree, and a clone shares nearly all of it, so
//! long scans can work on a copy instead of holding up a shard.
#![allow(clippy::indexing_slicing, reason = "indexes come from searches of the same vectors")]

use super::state::SegmentRecord;
use crate::id::Seq;
use std::sync::Arc;

const CHUNK_SEGMENTS: usize = 128;

/// An ordered map of copy-on-write chunks, none of them empty.
#[derive(Clone, Debug, Default)]
pub struct SegmentMap {
    chunks: Vec<Arc<Vec<(Seq, SegmentRecord)>>>,
    len: usize,
}

impl SegmentMap {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Seq, &SegmentRecord)> + Clone {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(seq, record)| (seq, record))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Seq, &mut SegmentRecord)> {
        self.chunks.iter_mut().flat_map(Arc::make_mut).map(|(seq, record)| (&*seq, record))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &Seq> {
        self.iter().map(|(seq, _)| seq)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &SegmentRecord> {
        self.iter().map(|(_, record)| record)
    }

    pub fn into_values(self) -> impl Iterator<Item = SegmentRecord> {
        self.chunks.into_iter().flat_map(Arc::unwrap_or_clone).map(|(_, record)| record)
    }

    /// The chunk for `seq`, and where in it that is or belongs.
    fn search(&self, seq: &Seq) -> (usize, Result<usize, usize>) {
        let chunk = self.chunks.partition_point(|chunk| chunk[0].0 <= *seq).saturating_sub(1);
        (chunk, self.chunks.get(chunk).map_or(Err(0), |chunk| chunk.binary_search_by_key(seq, |(seq, _)| *seq)))
    }

    pub fn contains_key(&self, seq: &Seq) -> bool {
        self.get(seq).is_some()
    }

    pub fn get(&self, seq: &Seq) -> Option<&SegmentRecord> {
        let (chunk, index) = self.search(seq);
        index.ok().map(|index| &self.chunks[chunk][index].1)
    }

    pub fn get_mut(&mut self, seq: &Seq) -> Option<&mut SegmentRecord> {
        let (chunk, index) = self.search(seq);
        index.ok().map(|index| &mut Arc::make_mut(&mut self.chunks[chunk])[index].1)
    }

    pub fn insert(&mut self, seq: Seq, record: SegmentRecord) {
        match self.search(&seq) {
            (chunk, Ok(index)) => return Arc::make_mut(&mut self.chunks[chunk])[index].1 = record,
            (chunk, Err(index))
                if self.chunks.get(chunk).is_none_or(|full| index >= full.len().max(CHUNK_SEGMENTS)) =>
            {
                self.chunks.reserve_exact(1);
                self.chunks.insert(self.chunks.len().min(chunk + 1), Arc::new(vec![(seq, record)]));
            }
            (chunk, Err(index)) => Arc::make_mut(&mut self.chunks[chunk]).insert(index, (seq, record)),
        }
        self.len += 1;
    }

    pub fn remove(&mut self, seq: &Seq) {
        let (chunk, Ok(index)) = self.search(seq) else { return };
        let entries = Arc::make_mut(&mut self.chunks[chunk]);
        entries.remove(index);
        self.len -= 1;
        if entries.is_empty() {
            self.chunks.remove(chunk);
        } else if entries.len() < entries.capacity() / 2 {
            entries.shrink_to_fit();
        }
    }
}

impl<'a> IntoIterator for &'a SegmentMap {
    type Item = (&'a Seq, &'a SegmentRecord);
    type IntoIter = Box<dyn Iterator<Item = Self::Item> + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

impl PartialEq for SegmentMap {
    fn eq(&self, other: &SegmentMap) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for SegmentMap {}

impl std::ops::Index<&Seq> for SegmentMap {
    type Output = SegmentRecord;

    #[expect(clippy::expect_used, reason = "as for any map")]
    fn index(&self, seq: &Seq) -> &SegmentRecord {
        self.get(seq).expect("a listed segment")
    }
}

impl FromIterator<(Seq, SegmentRecord)> for SegmentMap {
    fn from_iter<I: IntoIterator<Item = (Seq, SegmentRecord)>>(segments: I) -> SegmentMap {
        let mut map = SegmentMap::default();
        segments.into_iter().for_each(|(seq, record)| map.insert(seq, record));
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Generation, Uid};
    use crate::manifest::state::Stage;

    #[test]
    fn it_behaves_like_a_btree_and_clones_do_not_change() {
        let (mut map, mut model, mut clones) = (SegmentMap::default(), std::collections::BTreeMap::new(), Vec::new());
        let ascending = (0..1_000).map(|number| (2 * number, true));
        let mixed = (0..3_000).map(|step| (step * 7_919 % 2_003, step % 3 == 0));
        for (step, (number, inserts)) in
            ascending.chain(mixed).chain((0..2_003).map(|number| (number, false))).enumerate()
        {
            let (seq, uid) = (Seq::new(number).expect("a number"), Uid(step as u128));
            let record = SegmentRecord {
                tier: Default::default(),
                uid,
                generation: Generation(0),
                size: 0,
                look_ahead: 0,
                written: false,
                stage: Stage::Prepared,
            };
            assert_eq!((map.get(&seq), map.len()), (model.get(&seq), model.len()));
            if inserts {
                map.insert(seq, record);
                model.insert(seq, record);
            } else {
                map.remove(&seq);
                model.remove(&seq);
            }
            clones.extend((step % 100 == 0).then(|| (map.clone(), model.clone())));
        }
        assert!(map.chunks.is_empty() && clones.iter().all(|(map, model)| map.iter().eq(model)));
    }
}
