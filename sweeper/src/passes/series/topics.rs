//! Limits the cardinality of the topic label, since a store may have a million topics. Topics over the limit share one
//! label value.

use crate::topic_text;
use std::collections::{BTreeMap, HashMap};
use strandline::Topic;

/// Maximum topics with their own label value.
pub const TOPICS_MAX: usize = 100;

/// The label value shared by all other topics.
pub const OTHERS: &str = "(others)";

/// The topics that have a label of their own. Each keeps it until it is deleted.
#[derive(Debug, Default)]
pub(super) struct TopicLabels(HashMap<Topic, String>);

/// Counters per label. Past counts stay with the label that the topic had at the time, so no counter jumps.
#[derive(Debug, Default)]
pub(super) struct TopicCounts {
    last: HashMap<Topic, [u64; 2]>,
    sums: BTreeMap<String, [u64; 2]>,
}

impl TopicCounts {
    /// Takes the totals of each topic, and returns those of each label.
    pub(super) fn update<'a>(
        &mut self,
        labels: &TopicLabels,
        totals: impl Iterator<Item = (&'a Topic, [u64; 2])>,
    ) -> &BTreeMap<String, [u64; 2]> {
        let before = std::mem::take(&mut self.last);
        let rises = totals.map(|(topic, now)| {
            self.last.insert(topic.clone(), now);
            let old = before.get(topic).copied().unwrap_or_default();
            (topic, [0, 1].map(|at| now[at].checked_sub(old[at]).unwrap_or(now[at])))
        });
        for (label, rise) in labels.sums(rises) {
            let sum = self.sums.entry(label.to_owned()).or_default();
            *sum = [0, 1].map(|at| sum[at].saturating_add(rise[at]));
        }
        self.sums.retain(|label, _| label == OTHERS || labels.0.values().any(|assigned| assigned == label));
        &self.sums
    }
}

impl TopicLabels {
    /// Frees the labels of deleted topics.
    pub(super) fn retain(&mut self, exists: impl Fn(&Topic) -> bool) {
        self.0.retain(|topic, _| exists(topic));
    }

    /// Assigns the remaining labels to `topics`, in order.
    pub(super) fn assign<'a>(&mut self, topics: impl IntoIterator<Item = &'a Topic>) {
        for topic in topics {
            if self.0.len() >= TOPICS_MAX {
                return;
            }
            self.0.entry(topic.clone()).or_insert_with(|| match topic_text::label(topic.as_bytes()) {
                label if label == OTHERS => label.replace('(', "\\x28"),
                label => label,
            });
        }
    }

    /// Sums the values by label.
    pub(super) fn sums<'a>(&self, values: impl IntoIterator<Item = (&'a Topic, [u64; 2])>) -> BTreeMap<&str, [u64; 2]> {
        let mut sums = BTreeMap::<&str, [u64; 2]>::new();
        for (topic, [one, other]) in values {
            let sum = sums.entry(self.0.get(topic).map_or(OTHERS, String::as_str)).or_default();
            *sum = [sum[0].saturating_add(one), sum[1].saturating_add(other)];
        }
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_past_the_cap_are_summed_and_none_ever_changes_its_label() {
        let topics: Vec<Topic> =
            (0..TOPICS_MAX + 3).map(|number| Topic::new(format!("t{number}")).expect("short")).collect();
        let mut labels = TopicLabels::default();
        labels.assign(&topics[..TOPICS_MAX]);
        labels.assign(topics.iter().rev());
        let sums = labels.sums(topics.iter().map(|topic| (topic, [1, 10])));
        assert_eq!((sums.len(), sums[OTHERS], sums["t0"]), (TOPICS_MAX + 1, [3, 30], [1, 10]));
    }

    #[test]
    fn a_deleted_topic_frees_its_label_and_no_counter_jumps() {
        let topics = Vec::from_iter((0..=TOPICS_MAX).map(|number| Topic::new(format!("t{number}")).expect("short")));
        let (mut labels, mut counts) = (TopicLabels::default(), TopicCounts::default());
        labels.assign(&topics);
        assert_eq!(counts.update(&labels, topics.iter().map(|topic| (topic, [5, 0])))[OTHERS], [5, 0]);
        labels.retain(|topic| *topic != topics[0]);
        labels.assign(&topics[1..]);
        let sums = counts.update(&labels, topics[1..].iter().map(|topic| (topic, [7, 0])));
        assert_eq!((sums.get("t0"), sums["t1"], sums["t100"], sums[OTHERS]), (None, [7, 0], [2, 0], [5, 0]));
    }
}
