//! Sets retention policies, and runs the sweeper's retention passes one at a time.

use super::Subject;
use anyhow::{Context as _, Result, bail};
use strandline::Topic;
use strandline::policy::{Bound, Policy};
use strandline_sweeper::clock;
use strandline_sweeper::decide::ClockGuard;
use strandline_sweeper::pass::{Limits, Sweep};

/// Runs retention passes over a store, as the sweeper's thread does.
pub(crate) struct Expiry<'a> {
    subject: &'a Subject,
    sweep: Sweep,
}

/// The result of a pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PassResult {
    /// Segments that expired.
    pub expired: u64,
    /// Whether the pass hit its per-pass limits, so that another is due immediately.
    pub has_more: bool,
}

impl Subject {
    /// Limits each log of a topic to `bytes` of sealed segments.
    pub(crate) fn keep_bytes(&self, topic: &str, bytes: u64) -> Result<()> {
        self.bind(topic, &Policy { max_bytes: Bound::Is(bytes), ..Policy::default() })
    }

    /// Gives a topic this policy.
    pub(crate) fn bind(&self, topic: &str, policy: &Policy) -> Result<()> {
        let topic = Topic::new(topic).context("cannot name a topic")?;
        let policies = self.store.policies();
        policies.define("bench", policy, "bench").context("cannot define a policy")?;
        policies.bind(&topic, "bench", "bench").context("cannot bind a policy")?;
        Ok(())
    }
}

impl Expiry<'_> {
    /// Creates a sweep whose clock guard starts at the current time.
    pub(crate) fn of(subject: &Subject) -> Expiry<'_> {
        Expiry { subject, sweep: Sweep::new(ClockGuard::open(clock::read(), None)) }
    }

    /// Runs one pass with the default per-pass limits.
    pub(crate) fn pass(&mut self) -> Result<PassResult> {
        let pass = self.sweep.pass_in_detail(&self.subject.store, clock::read(), &Limits::default());
        let report = pass.context("cannot run a retention pass")?;
        match report.failures.first() {
            Some(failure) => bail!("cannot expire a segment: {}", failure.error),
            None => Ok(PassResult { expired: report.expired.len() as u64, has_more: report.budget_spent }),
        }
    }
}
