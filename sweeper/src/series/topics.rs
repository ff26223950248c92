//! Topics as labels: so many have one of their own, and the rest share one. A store may have a million topics, and no Prometheus wants a million series.

use crate::topic_text;
use std::collections::BTreeMap;
use strandline::Topic;

/// Maximum topics with their own label value.
pub const TOPICS_MAX: usize = 100;

/// The label value shared by all other topics.
pub const OTHERS: &str = "(others)";

/// Which topics have one. Whoever has one keeps it until the process ends: a counter that changed its label would seem to jump.
#[derive(Debug, Default)]
pub(super) struct TopicLabels(BTreeMap<Topic, String>);

impl TopicLabels {
    /// Gives out what labels are left, in this order.
    pub(super) fn give<'a>(&mut self, topics: impl IntoIterator<Item = &'a Topic>) {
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

    /// The sums of each label, where several topics share one.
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
        labels.give(&topics[..TOPICS_MAX]);
        labels.give(topics.iter().rev());
        let sums = labels.sums(topics.iter().map(|topic| (topic, [1, 10])));
        assert_eq!((sums.len(), sums[OTHERS], sums["t0"]), (TOPICS_MAX + 1, [3, 30], [1, 10]));
    }
}
