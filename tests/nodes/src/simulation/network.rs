//! The fetch loops between the nodes, whose messages are delayed, lost and repeated.

use super::application::Application;
use crate::kernel::{now, sleep};
use std::time::Duration;
use strandline_testkit::Random;

const FETCH_WAIT: Duration = Duration::from_millis(300);
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

impl Application {
    pub(crate) fn start_fetching(&'static self) {
        for leader in self.cluster.nodes().filter(|other| *other != self.node) {
            for lane in 0..self.cluster.configuration.lanes {
                self.process.spawn(move || self.keep_fetching(leader, lane));
            }
        }
    }

    fn keep_fetching(&self, leader: usize, lane: usize) {
        let random = &mut Random::new(now().as_nanos() as u64);
        while !self.is_closed.get() {
            if !self.roles.borrow().values().any(|role| role.leader == leader) {
                sleep(Duration::from_millis(20));
            } else if self.fetch(leader, lane, random).is_none() {
                sleep(Duration::from_millis(random.below_u64(200)));
            }
        }
    }

    /// Returns `None` if the message is lost.
    fn transmit(&self, leader: usize, random: &mut Random) -> Option<()> {
        let delay_us = random.pick(&[200, 200, 1_000, 1_000, 5_000]);
        sleep(Duration::from_micros(random.below_u64(delay_us)));
        let loss = self.machine().loss_percent.get().max(self.cluster.machines[leader].loss_percent.get());
        (random.below(100) >= loss).then_some(())
    }

    fn fetch(&self, leader: usize, lane: usize, random: &mut Random) -> Option<()> {
        let store = self.store().ok()?;
        let configuration = &self.cluster.configuration;
        let request = match configuration.lanes {
            1 => store.fetch_request(self.node as u64, leader as u64).ok()?,
            _ => store.pipelined_fetch_request(self.node as u64, leader as u64, lane).ok()?,
        };
        self.transmit(leader, random)?;
        let server = self.cluster.machines[leader].application.get()?;
        let serve = move || server.store().ok()?.serve_fetch(&request, configuration.fetch_bytes, FETCH_WAIT).ok();
        if self.machine().loss_percent.get() > 0 && random.one_in(4) {
            let delay = Duration::from_millis(random.below_u64(100));
            let serve = serve.clone();
            server.process.spawn(move || {
                sleep(delay);
                serve()
            });
        }
        let response = server.process.spawn(serve).join(FETCH_TIMEOUT)??;
        self.transmit(leader, random)?;
        for (log, error) in store.apply_fetch(response).ok()? {
            trace!("    node {}: apply_fetch() fails for {}[{}]: {error}", self.node, log.topic(), log.partition());
        }
        Some(())
    }
}
