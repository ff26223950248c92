//! What a restored store's retention will delete as soon as it starts, and the hold that prevents that.

use crate::error::OpsError;
use crate::service::{AdminService, actor};
use crate::text::{bytes, count, duration};
use crate::topic_text::show;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use strandline::manifest::state::State;
use strandline::policy::{DefaultRetention, RETENTION_HOLD};
use strandline::{Fields, Policy, TopicPolicy};
use strandline_sweeper::decide::Fate;
use strandline_sweeper::node::endangering_field;
use strandline_sweeper::node::layout::hold_of_everything;

/// Data that expires within this time of the restore counts too.
const HORIZON_MS: u64 = 3_600_000;
const LISTED_MAX: usize = 20;

#[derive(Default, Serialize)]
struct Due {
    offsets: u64,
    bytes: u64,
}

#[derive(Default, Serialize)]
pub(super) struct Expiring {
    /// What is due to expire in each topic, unless retention is on hold.
    expiring: BTreeMap<String, Due>,
    retention_held: bool,
    /// The topics whose policies have kept more since the source was taken, each with the field.
    outdated_policies: BTreeMap<String, &'static str>,
    /// The age of the oldest segment, if the application may have limits that are unknown here.
    #[serde(skip)]
    unchecked_age_ms: Option<u64>,
}

/// Prints a note if retention is on hold, because a hold hides the limits that will apply after it.
pub(super) fn note_hold(globals: &crate::cli::Globals) {
    let listing = globals.root().ok().and_then(|root| crate::metadata::read(root).ok());
    if listing.is_some_and(|listing| listing.state.policies.definitions.contains_key(RETENTION_HOLD)) {
        eprintln!(
            "note: retention is on hold. `strandline policy list` shows the limits that apply once the hold ends."
        );
    }
}

/// What became of a store after the snapshot that is being restored.
#[derive(Default)]
pub(super) struct Successor {
    /// Its manifest and its catalog in the bucket, as far as they are at hand.
    pub states: Vec<State>,
    /// The restore takes its bucket over, but cannot read its policies there.
    pub is_unreadable: bool,
}

impl Successor {
    /// The field by which a restored policy would delete what the successor's keeps.
    fn outdated_field(&self, restored: &TopicPolicy, defaults: DefaultRetention) -> Option<&'static str> {
        let topic = &restored.topic;
        let mut later = self.states.iter().filter(|state| state.has_topic(topic));
        later.find_map(|state| endangering_field(&state.policies.get(topic), restored, &Policy::default(), defaults))
    }

    /// Whether it may have kept all of its records.
    fn holds(&self) -> bool {
        self.is_unreadable || self.states.iter().any(|state| state.policies.definitions.contains_key(RETENTION_HOLD))
    }
}

impl Expiring {
    /// Lists what is due, and then holds retention if that is wanted, or if the restored policies may be outdated.
    pub(crate) fn check(
        service: &AdminService,
        successor: &Successor,
        wants_hold: bool,
        knows_defaults: bool,
    ) -> Result<Expiring, OpsError> {
        let now_ms = service.store.now().wall_ms;
        let policies = service.store.policies();
        let restored = policies.stored();
        let mut found = Expiring::default();
        for (info, log) in service.explain_all()? {
            let topic = &info.id.topic;
            if let Some(field) = successor.outdated_field(&restored.get(topic), policies.default_retention()) {
                found.outdated_policies.insert(show(topic), field);
            }
            let is_soon = |at_ms: u64| at_ms <= now_ms + HORIZON_MS;
            let due = log.segments.iter().take_while(|segment| {
                // A partition with a role is pinned only until it leads again.
                matches!(segment.fate, Fate::Expire(_) | Fate::Pinned { .. })
                    || segment.window.latest_ms.is_some_and(is_soon)
            });
            let last = due.last().map(|segment| segment.segment.seq);
            for segment in info.segments.iter().filter(|segment| Some(segment.seq) <= last) {
                let sum = found.expiring.entry(show(&info.id.topic)).or_default();
                sum.offsets += segment.end.0.saturating_sub(segment.base.max(info.bounds.start).0);
                sum.bytes += segment.byte_size;
            }
            let age_ms = info.segments.first().and_then(|oldest| now_ms.checked_sub(oldest.sealed_at_ms?));
            found.unchecked_age_ms = found.unchecked_age_ms.max(age_ms.filter(|_| !knows_defaults));
        }
        found.expiring.retain(|_, due| due.offsets > 0);
        let may_be_outdated = successor.holds() || !found.outdated_policies.is_empty();
        if may_be_outdated {
            policies.define(RETENTION_HOLD, hold_of_everything(), &actor("cli"))?;
        } else if wants_hold {
            policies.define(RETENTION_HOLD, Fields::new(), &actor("cli"))?;
        }
        found.retention_held = policies.stored().definitions.contains_key(RETENTION_HOLD);
        Ok(found)
    }
}

impl fmt::Display for Expiring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let when = if self.retention_held { "once the hold ends" } else { "at the start or within an hour" };
        for (topic, due) in self.expiring.iter().take(LISTED_MAX) {
            writeln!(
                f,
                "will expire {when}: {} ({}) of topic {topic}",
                count(due.offsets, "offset"),
                bytes(due.bytes)
            )?;
        }
        if self.expiring.len() > LISTED_MAX {
            writeln!(f, "and data of {}", count((self.expiring.len() - LISTED_MAX) as u64, "more topic"))?;
        }
        for (topic, field) in self.outdated_policies.iter().take(LISTED_MAX) {
            writeln!(
                f,
                "outdated policy: topic {topic} has had another {field} since, so set it before the hold ends"
            )?;
        }
        if self.retention_held {
            return writeln!(f, "retention is on hold until you run `strandline policy delete {RETENTION_HOLD}`");
        }
        if let Some(age_ms) = self.unchecked_age_ms {
            let age = duration(age_ms / 1_000 * 1_000);
            writeln!(f, "the oldest segment is {age} old; limits in a settings file are checked only with --config")?;
        }
        if self.unchecked_age_ms.is_some() || !self.expiring.is_empty() {
            writeln!(
                f,
                "retention is not on hold: to keep all data, run `strandline policy define {RETENTION_HOLD}` on the new store before it starts"
            )?;
        }
        Ok(())
    }
}
