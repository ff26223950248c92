//! Passes the logs of a shard that stops to its successor.

use super::LogTable;
use crate::log::Log;
use crate::outlined;
use crate::shard::protocol::handover::{Handover, Survivor};
use crate::shard::protocol::{Admitted, LogNumber, Queue};
use std::collections::BTreeMap;

impl LogTable {
    /// Leaves the logs with the queue, or closes them if no shard will follow.
    pub(crate) fn hand_over(&self, queue: &Queue) {
        if !queue.outlives_shard() {
            return self.iter().for_each(|log| log.shared.close());
        }
        let logs = self.numbers.iter().map(|(id, &number)| {
            let Log { shared, options, appends, .. } = &self[number];
            shared.forget_cache();
            (id.clone(), Survivor { number, shared: shared.clone(), options: *options, losses: appends.losses.clone() })
        });
        let handover = Handover { numbers: self.slots.len(), logs: outlined::collect(logs), is_adopted: false };
        *queue.handover() = handover;
        queue.suspend();
    }

    /// Adds the recovered logs, and returns their numbers. Logs that callers have handles to keep their old numbers.
    pub(crate) fn take_over(
        &mut self,
        queue: &Queue,
        logs: impl Iterator<Item = Box<Log<Admitted>>>,
    ) -> Vec<LogNumber> {
        // A copy, since this shard may yet fail to start.
        let mut survivors: BTreeMap<_, _> = queue.handover().logs.clone();
        for _ in 0..queue.handover().numbers {
            self.add_slot();
        }
        let numbers = Vec::from_iter(logs.map(|mut log| {
            let survivor = survivors.get(&log.id).filter(|old| old.shared.is_continued_by(&log.shared)).cloned();
            let Some(Survivor { number, shared, options, losses }) = survivor else { return self.insert(log) };
            survivors.remove(&log.id);
            log.options = options;
            log.appends.losses = losses;
            log.continue_from(shared);
            self.place(number, log);
            number
        }));
        survivors.values().for_each(|deleted| deleted.shared.mark_deleted());
        queue.handover().is_adopted = true;
        numbers
    }
}
