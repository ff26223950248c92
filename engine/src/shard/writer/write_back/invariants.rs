//! What write-back keeps consistent by hand. The simulation checks it after every turn.

use super::{Stranded, WriteBack};
use crate::log::backlog::NO_LSN;
use crate::shard::log_table::LogTable;

impl WriteBack {
    pub(crate) fn check_invariants(&self, logs: &LogTable, journal_tail: Option<u64>) {
        let mut memory = 0;
        let mut listed = 0;
        for number in logs.numbers() {
            let log = &logs[number];
            let id = &log.id;
            memory += log.backlog_memory();
            if let Some(rolled) = &log.rolled {
                assert!(rolled.backlog.resident_bytes() > 0, "{id} keeps a rolled segment without a backlog");
                assert!(log.backlog.spilled().is_none(), "{id} has spilled past its rolled segment");
                assert!(log.backlog.lsn().is_none_or(|lsn| Some(lsn) > rolled.backlog.lsn()), "{id} is out of order");
            }
            let Some(lsn) = log.oldest_backlog().lsn() else {
                assert!(!self.running.contains_key(&number), "{id} has a job and no backlog");
                assert!(!self.awaited.contains(&number), "{id} waits for a backlog that it does not have");
                continue;
            };
            let is_waiting = self.waiting.contains_key(&(lsn, number));
            let is_held = self.held.contains(&(lsn, number));
            let stranded = self.stranded.get(&number);
            listed += usize::from(is_waiting || is_held);
            assert!(!(is_waiting && is_held), "{id} is both waiting and held");
            assert!(!(is_waiting && self.running.contains_key(&number)), "{id} waits for the job that it has");
            assert!(!is_held || self.is_writing(number) || stranded.is_some(), "nothing will release {id}");
            if !matches!(stranded, Some(Stranded::Rescued(_))) {
                assert!(is_waiting || is_held, "nothing keeps the journal for {id}");
                assert!(lsn == NO_LSN || journal_tail <= Some(lsn), "the journal's tail has passed {id}");
            }
            let spilled = log.backlog.spilled().map(|spilled| (spilled.start().lsn, number));
            assert!(
                spilled.is_none_or(|key| self.spill.logs.contains_key(&key) != self.spill.failed_logs.contains(&key)),
                "nothing keeps the spill file for {id}"
            );
        }
        assert_eq!(self.waiting.len() + self.held.len(), listed, "a listed backlog no longer exists");
        assert_eq!(self.memory, memory, "the backlogs' memory is miscounted");
        assert!(
            self.spill
                .logs
                .keys()
                .chain(&self.spill.failed_logs)
                .all(|(_, number)| logs[*number].backlog.spilled().is_some()),
            "a log is listed as spilled"
        );
        assert!(
            self.spill.logs.keys().all(|(_, number)| !self.stranded.contains_key(number)),
            "every turn passes over a failed log"
        );
    }
}
