//! Gives an atomic write its [links](super::rules::writes), once its round has assigned the offsets.

use super::confirm::{Confirmation, check_commit};
use super::rules::writes::{Link, Stage};
use super::term::Wanted;
use super::{Replication, Term, changing_role, links};
use crate::node::atomic::Addition;
use crate::node::drive::{Author, Drive};
use crate::node::error::Result;
use crate::node::rows::{Row, batches_of};
use crate::topic_text::show;
use antidote::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use strandline::{BatchError, Log, Offset};

/// A link of this size fits any segment.
const LINK_BYTES: usize = 16 << 10;

/// A replicated partition of a write. Indexes refer to the write's logs.
pub(in crate::node) struct Member {
    pub term: Arc<Term>,
    pub drive: Drive,
    /// Its log, if the write appends to it or reads it.
    pub index: Option<usize>,
    /// Its drive's log of offsets.
    pub offsets: (usize, Log),
    pub groups: Vec<(String, Option<i64>)>,
}

pub(in crate::node) struct Linker {
    replication: Arc<Replication>,
    members: Vec<Member>,
    /// Each member's link, from the write's latest round.
    links: Mutex<Vec<Arc<Link>>>,
    is_released: Arc<AtomicBool>,
}

impl Linker {
    pub(crate) fn new(replication: Arc<Replication>, members: Vec<Member>) -> Result<Arc<Linker>> {
        replication.start_resolver()?;
        Ok(Arc::new(Linker { replication, members, links: Mutex::default(), is_released: Arc::default() }))
    }

    /// Returns the rows to store with the write. `spans` has the offsets that it gets in each of its logs.
    /// `None` while one of its groups has an ordinary commit in flight, which its own would overwrite.
    pub(crate) fn link(self: &Arc<Self>, spans: &[Range<u64>]) -> Result<Option<Addition>> {
        let committing = self.replication.committing.lock();
        for Member { term, groups, .. } in &self.members {
            if groups.iter().any(|(group, _)| committing.contains_key(&(term.log.handle_id(), group.clone()))) {
                return Ok(None);
            }
        }
        let write = crate::passes::tiering::random() as u64;
        let mut all = Vec::new();
        let mut rows = Vec::<(&(usize, Log), Vec<Row>)>::new();
        for (number, member) in self.members.iter().enumerate() {
            let link = member.link(write, spans, &self.members[(number + 1) % self.members.len()].term)?;
            let (group, row) = links::stored(&link);
            let row = member.drive.offset_row(&group, &(member.term.log.clone(), row), Author::Copy);
            let size = row.1.as_ref().map_or(0, Vec::len);
            // Replicas store the row as an ordinary batch.
            let limit = member.term.log.batch_bytes_max().max(LINK_BYTES) / 2;
            if size > limit {
                return Err(BatchError::TooLarge { limit: limit as u32, size: size as u64 }.into());
            }
            match rows.iter_mut().find(|(offsets, _)| offsets.0 == member.offsets.0) {
                Some((_, rows)) => rows.push(row),
                None => rows.push((&member.offsets, vec![row])),
            }
            all.push(Arc::new(link));
        }
        let mut parts = Vec::new();
        for ((index, log), rows) in rows {
            for batch in batches_of(log, &rows)? {
                parts.push((*index, log.prepare_reserved(batch)?));
            }
        }
        // Nothing can fail from here on. The ledgers must know the links before a session can see the records.
        for (Member { term, .. }, link) in self.members.iter().zip(&all) {
            term.add_link(link.clone(), self.is_released.clone());
            self.replication.resolver.signal.watch(term);
        }
        *self.links.lock() = all;
        let linker = self.clone();
        Ok(Some(Addition { parts, on_end: Some(Box::new(move |is_stored| linker.end_round(is_stored))) }))
    }

    fn end_round(&self, is_stored: bool) {
        let stage = if is_stored { Stage::Pending } else { Stage::InDoubt };
        let links = self.links.lock().clone();
        for (Member { term, .. }, link) in self.members.iter().zip(links) {
            term.log.note_commit();
            term.change_links(|ledger| ledger.advance(&link, Some(stage), term.log.commit_count()));
        }
        if !is_stored {
            self.replication.resolver.signal.wake();
        }
    }

    /// For a write that is stored: waits until every in-sync replica has its decision.
    pub(crate) fn complete(&self, mut confirmation: Confirmation) -> Confirmation {
        confirmation.waits.clear();
        for (Member { term, .. }, link) in self.members.iter().zip(self.links.lock().iter()) {
            let wanted = Wanted { links: link.sequence..link.sequence + 1, ..Wanted::records(Offset(link.end)) };
            confirmation.waits.push((term.clone(), wanted));
        }
        confirmation.is_released = Some(self.is_released.clone());
        confirmation
    }
}

impl Member {
    fn link(&self, write: u64, spans: &[Range<u64>], next: &Term) -> Result<Link> {
        let log = &self.term.log;
        if self.term.has_ended() || log.leader_epoch() != self.term.epoch {
            return Err(changing_role(log));
        }
        let Range { start: first, end } = self.index.map_or(0..0, |index| spans[index].clone());
        let sequence = |term: &Term| term.with_ledger(|ledger| ledger.next_sequence());
        let link = Link {
            write,
            sequence: sequence(&self.term),
            decided: false,
            first,
            end,
            epoch: log.epoch_before(Offset(end)),
            groups: self.groups.clone(),
            next: (show(&next.log.id().topic), next.log.id().partition.get(), sequence(next)),
        };
        for (group, offset) in link.commits() {
            let has_condition = link.groups.iter().any(|(other, offset)| other == group && offset.is_none());
            check_commit(&self.term, group, (!has_condition).then_some(offset))?;
        }
        Ok(link)
    }
}
