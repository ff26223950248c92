//! The dashboard's limits, counts and lists agree with the store and with each other.

use crate::served::{AGE, DAY_MS, MIB, SIZE, Served};
use serde_json::{Value, json};
use strandline_ops::text::{read_bytes, read_duration};

#[test]
fn a_limit_is_never_rounded() {
    let served = Served::new(1);
    served.ok("PUT /policies/logs", json!({ "fields": { AGE: 21 * DAY_MS / 2, SIZE: 21 * MIB / 2 } }));
    served.topic("clicks", 1, 1);
    let Some(mut browser) = served.page("") else { return };
    browser.wait_for_text("topics", "10.5 d, or 10.5 MiB per partition");
    browser.evaluate("location.hash = 'topic=clicks'");
    browser.wait_for_text("settings", "Retention time\t10.5 d\tpolicy logs");

    let round =
        [0, 1, 999, 1_000, 1_024, 100_000, 5_400_000, DAY_MS, 10_000_000_000, 1_181_116_006, 1 << 50, u64::MAX - 1];
    for limit in round.into_iter().flat_map(|limit| [limit, limit + 1]) {
        let shown = browser.evaluate(&format!("['time', 'bytes'].map((kind) => exact('{limit}', kind))"));
        let [time, size] = [0, 1].map(|index| shown[index].as_str().expect("text"));
        assert_eq!((read_duration(time), read_bytes(size)), (Ok(limit), Ok(limit)), "{shown}");
    }
    browser.assert_no_errors();
}

#[test]
fn a_group_counts_every_partition_with_lag_and_internal_topics_are_counted_apart() {
    let served = Served::new(1);
    let clicks = served.topic("clicks", 3, 1);
    served.node.commit("billing", &clicks[0], 4).expect("committed");
    let group = &served.ok("GET /groups", Value::Null)[0];
    assert_eq!((&group["partitions"], &group["lag"]), (&json!(3), &json!(26)));
    let Some(mut browser) = served.page("") else { return };
    browser.wait_for_texts("#groups td", &["billing", "—", "3", "26"]);
    browser.wait_for_text("figures", "1 topic,");
    browser.wait_for_texts("#topics .pager a", &["Show all: 1 topic and 1 internal"]);
    browser.activate("$('topics').querySelector('.pager a')");
    browser.wait_for_text("topic-count", "1 topic and 1 internal");
    browser.assert_no_errors();
}

#[test]
fn the_filter_covers_both_tables_of_groups_and_going_back_keeps_the_page() {
    let served = Served::new(1);
    let clicks = served.topic("clicks", 1, 3);
    for number in 0..25 {
        served.node.commit(&format!("group-{number:02}"), &clicks[0], number).expect("committed");
    }
    let Some(mut browser) = served.page("groups") else { return };
    browser.set_viewport(1_200, 400, "dark");
    browser.activate("$('groups').querySelectorAll('.pager button')[1]");
    browser.wait_for_text("groups", "21 to 25 of 25");
    browser.evaluate("scrollTo(0, 150)");
    browser.activate("$('groups').querySelector('a')");
    browser.wait_for_text("subject", "Group group-20");
    browser.evaluate("history.back()");
    browser.wait_for_text("groups", "21 to 25 of 25");
    browser.wait_for("scrollY === 150");

    browser.evaluate("location.hash = 'policies'");
    browser.wait_for_text("policies", "global values");
    browser.type_into("policy-filter", "x");
    browser.evaluate("history.back()");
    browser.wait_for("page === 'groups' && details.data");
    browser.wait_for_text("groups", "21 to 25 of 25");

    // This group's lag is not among the largest.
    browser.type_into("group-filter", "P-24");
    browser.wait_for_texts("#groups td:first-child, #consumers td:first-child", &["group-24", "group-24"]);
    browser.screenshot("groups");
    assert_eq!(served.ok("GET /overview/groups?filter=P-24", Value::Null)["partitions_in_all"], 1);
    browser.assert_no_errors();
}

#[test]
fn a_hold_is_named_in_place_of_the_limits_that_it_suspends() {
    let served = Served::new(1);
    served.topic("clicks", 1, 1);
    served.ok("PUT /policies/strandline:hold", json!({ "fields": {} }));
    let Some(mut browser) = served.page("topics") else { return };
    browser.wait_for_text("topics", "expiry is on hold");
    browser.evaluate("location.hash = 'topic=clicks'");
    browser.wait_for_text("binding", "Retention is on hold");
    browser.wait_for_text("settings", "Retention size per partition\toff\tthe retention hold");
    served.ok("PUT /policies/logs?force=true", json!({ "fields": { AGE: null, SIZE: 100 * MIB } }));
    browser.wait_for_text("settings", "Retention time\toff\tpolicy logs");
    served.ok("DELETE /policies/strandline:hold", Value::Null);
    browser.wait_for_text("settings", "Retention size per partition\t100 MiB\tpolicy logs");
    browser.assert_no_errors();
}

#[test]
fn the_filter_of_topics_matches_the_policy_as_it_is_shown() {
    let served = Served::new(1);
    served.topic("clicks", 1, 1);
    served.topic("orders", 1, 1);
    served.ok("DELETE /topics/orders/policy?force=true", Value::Null);
    let Some(mut browser) = served.page("topics") else { return };
    browser.wait_for_text("topics", "clicks");
    browser.type_into("filter", "orders global values");
    browser.wait_for_texts("#topics td:first-child", &["orders"]);
    browser.assert_no_errors();
}
