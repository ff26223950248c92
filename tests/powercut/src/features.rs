//! The features that a power-cut workload has on, chosen by its seed.

use crate::shape::Shape;
use std::sync::Arc;
use std::time::Duration;
use strandline::Config;
use strandline::encryption::MasterKey;
use strandline_testkit::Random;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Feature {
    /// Encryption with a master key.
    Key,
    Bucket,
    BucketFaults,
    /// A deadline for erasing deleted data, set with `erase_within`.
    Erasure,
    Snapshots,
    Replica,
    /// Repair of uploaded segments that the workload corrupts.
    Repair,
    /// Recovery runs with other settings than the workload.
    ChangedSettings,
    /// A [consumer group and a table](crate::consumer).
    Node,
}

impl Shape {
    /// Every fourth seed has all features. A run with an injected defect has none, so that nothing hides it.
    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.mixes_features && (self.seed.is_multiple_of(4) || Random::salted(self.seed, 20 + feature as u64).one_in(2))
    }

    /// Adds the options for this seed's features, except the bucket.
    pub(crate) fn with_features(&self, mut options: Config, is_recovery: bool) -> Config {
        let has_changed = is_recovery && self.has(Feature::ChangedSettings);
        if has_changed {
            options = options.configure(|config| config.shards = 3 - config.shards);
        }
        if self.has(Feature::Erasure) != has_changed {
            options = options.erase_within(Duration::from_secs(1));
        }
        if self.has(Feature::Key) || has_changed {
            options = options.encryption(Arc::new(MasterKey::new([7; 32])));
        }
        options
    }
}
