//! Producers in this process append to servers, each to a random placement group or stream. An operation is a record.

use super::await_stored;
use crate::calls::measure::{Figures, Run, runtime, together};
use crate::calls::part::Setup;
use crate::calls::values::Random;
use anyhow::Result;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use strandline_measure::noise;

pub const MEMBERS: usize = 3;
pub const RECORD_BYTES: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// Each has one append in flight.
    pub producers: usize,
    /// The records of an append.
    pub batch: usize,
    pub groups: usize,
    /// The further partitions of each group, which get no records. Only Strandline has them.
    pub idle_partitions: u32,
    /// Whether the server recognizes a repeated write.
    pub is_once: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { producers: 1, batch: 1, groups: 1, idle_partitions: 0, is_once: false }
    }
}

pub trait Cluster: Sized {
    type Producer;

    /// Returns once every group has its leader and its copies.
    async fn start(setup: &Setup, settings: Settings) -> Result<Self>;
    fn servers(&self) -> Vec<u32>;
    fn producer(&self, number: usize) -> Self::Producer;
    /// Returns once the records, which are concatenated in `values`, are acknowledged.
    async fn append(&self, producer: &mut Self::Producer, group: usize, values: &[u8]) -> Result<()>;
    /// The number of records that all copies of a group have.
    async fn stored(&self, group: usize) -> Result<usize>;
}

pub fn run<C: Cluster>(setup: &Setup, settings: Settings) -> Result<Figures> {
    let runtime = runtime()?;
    let cluster = &runtime.block_on(C::start(setup, settings))?;
    let values = &noise(settings.batch * RECORD_BYTES);
    let mut producers = Vec::from_iter((0..settings.producers).map(|number| cluster.producer(number)));
    let acknowledged = &vec![Cell::new(0); settings.groups];
    let append = &async |producer: &mut C::Producer, group: usize| {
        cluster.append(producer, group, values).await?;
        acknowledged[group].update(|records| records + settings.batch);
        anyhow::Ok(settings.batch)
    };
    // A first append finds each group's leader, and sets up whatever a producer or a group needs.
    for group in 0..settings.groups {
        runtime.block_on(append(&mut producers[0], group))?;
    }
    runtime.block_on(try_join_all(producers.iter_mut().map(|producer| append(producer, 0))))?;

    let figures = Run::new(setup).with_servers(cluster.servers()).measure(|window| {
        let tasks = producers.iter_mut().enumerate().map(|(number, producer)| {
            let mut random = Random::new(number);
            window.repeat_async(async move || append(producer, random.below(settings.groups)).await)
        });
        runtime.block_on(together(tasks))
    })?;

    for (group, records) in acknowledged.iter().enumerate() {
        let what = format!("the records of group {group}");
        runtime.block_on(await_stored(&what, records.get(), async || cluster.stored(group).await))?;
    }
    Ok(figures)
}
