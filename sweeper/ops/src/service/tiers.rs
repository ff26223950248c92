//! The state of tiered storage, and its warnings.

use super::AdminService;
use crate::error::OpsError;
use crate::wire::{Applied, Explained, Field, Tiers};
use strandline::policy::{DefaultRetention, Policies, TIERING_FIELDS};
use strandline::{LogId, Topic};
use strandline_sweeper::tiering::TierStatus;

impl AdminService {
    /// The tiering state of all logs, or of the log `only`. `None` if the store has never had a bucket.
    pub(super) fn tiers(&self, topic: Option<&str>, only: Option<&LogId>) -> Result<Option<Tiers>, OpsError> {
        let (tiers, policies, bucket) = (self.store.tiers(), self.store.policies(), self.store.config().bucket());
        if !tiers.is_used() {
            return Ok(None);
        }
        let (_, mut state) = tiers.state_of(only.cloned()).wait()?;
        // A topic's segments are on all drives.
        if topic.is_some() && only.is_none() {
            let drives = self.node.all_drives();
            let others = drives.iter().filter(|drive| drive.number() != self.node.home().number());
            let all = others.map(|drive| drive.call(|drive| Ok(drive.store().tiers().state().wait()?.1.logs)));
            state.logs.extend(all.flatten().flatten());
        }
        let mut status = TierStatus::of(&state, &*self.node().policies()?, policies.default_retention());
        bucket.iter().for_each(|bucket| status.url = bucket.url().to_owned());
        if let Some(last) = self.last_tier_status() {
            (status.leftovers, status.error) = (last.leftovers, last.error);
        }
        Ok(Some(Tiers::new(status, self.store.now().wall_ms).with_segments(&state, topic)))
    }

    pub(crate) fn last_tier_status(&self) -> Option<TierStatus> {
        self.sweeper.as_ref()?.tier_status()
    }

    /// Adds the tiering fields and each segment's location.
    pub(super) fn explain_tiers(&self, id: &LogId, mut log: Explained) -> Result<Explained, OpsError> {
        let Some(tiers) = self.tiers(Some(&log.topic), Some(id))? else { return Ok(log) };
        log.fields.extend(fields(
            &*self.store.policies().list()?,
            &id.topic,
            self.store.policies().default_retention(),
        ));
        for segment in &mut log.segments {
            segment.says += match tiers.location(&segment.segment) {
                "remote" => "; in the bucket only",
                "both" => "; in the bucket and on the local disk",
                "uploading" => "; being uploaded",
                _ => "; on the local disk only",
            };
        }
        let backlog = tiers.topics.get(&log.topic).filter(|usage| usage.backlog_bytes > 0 && tiers.error.is_some());
        log.warnings.extend(backlog.map(|usage| format!("uploads are failing: the log has {usage}")));
        Ok(log)
    }
}

/// The effective tiering fields of a topic.
pub(super) fn fields(all: &Policies, topic: &Topic, defaults: DefaultRetention) -> Vec<Field> {
    let (tiering, own) = (all.tiering(topic, defaults), all.get(topic).fields);
    let values = [
        Some(Applied::Text(tiering.is_enabled.to_string())),
        tiering.local_max_age_ms.map(Applied::Number),
        tiering.local_max_bytes.map(Applied::Number),
    ];
    let field = |(name, value): (&str, _)| {
        let layer = [(&own, "policy"), (&all.global, "global")]
            .into_iter()
            .find(|(layer, _)| layer.text_fields().contains_key(name));
        Field { field: name.to_owned(), value, origin: layer.map_or("configuration", |(_, origin)| origin).to_owned() }
    };
    TIERING_FIELDS.into_iter().zip(values).map(field).collect()
}
