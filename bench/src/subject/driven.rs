//! A store whose shard runs on its producer's thread.

use super::{Config, Subject};
use anyhow::{Context, Result};
use std::sync::Arc;
use strandline::{ShardDriver, Store};
use strandline_measure::{Interrupt, Until, Window};
use tokio::sync::mpsc;

type Job = Box<dyn FnOnce(&mut ShardDriver) + Send>;

/// The shard's thread, which ends with the store.
pub(crate) struct DrivenShard(mpsc::UnboundedSender<Job>);

impl DrivenShard {
    /// Opens a store with one log.
    pub(crate) fn open(config: Config) -> Result<(Subject, DrivenShard)> {
        let segment_bytes = config.segment_bytes;
        let mut thread = None;
        let store = Store::open_driven(config, |shard| {
            let (sender, mut jobs) = mpsc::unbounded_channel::<Job>();
            thread = Some(DrivenShard(sender));
            std::thread::spawn(move || {
                let Some(mut driver) = shard.start() else { return };
                while let Some(job) = driver.block_on(jobs.recv()).flatten() {
                    job(&mut driver);
                }
                driver.run();
            });
        })?;
        let mut subject = Subject { store: Arc::new(store), segment_bytes, logs: Vec::new() };
        subject.logs = subject.logs_of("bench", 1, segment_bytes)?;
        Ok((subject, thread.context("the store has no shard")?))
    }

    /// Appends one record at a time on that thread.
    pub(crate) fn append_for(&self, subject: &Subject, value: &[u8], time: std::time::Duration) -> Result<Window> {
        let (log, value, (sender, result)) = (subject.log().clone(), value.to_vec(), std::sync::mpsc::channel());
        let (mut window, mut retention) = (Window::new(), super::Retention::new(subject, value.len()));
        let _ = self.0.send(Box::new(move |driver| {
            let wait = |append: super::Appending| {
                retention.grown_to(driver.block_on(append.0).context("the shard has stopped")??.end.0);
                Ok(())
            };
            let interrupt = Interrupt::default();
            let load = Until::new(time, u64::MAX, &interrupt).appending(value.len());
            let appended = window.timed(|window| load.pipelined(1, window, || log.start(&value), wait));
            let _ = sender.send(appended.map(|()| window));
        }));
        result.recv().context("the shard has stopped")?
    }
}
