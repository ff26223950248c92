//! A replica starts from a backup of a node that has run without a role, and has compacted since.

use crate::common::until;
use crate::host::Host;
use crate::replication::{assign, compact, exchange, forgetful, topic};
use crate::replication_rules::Pair;
use strandline::format::provenance::ProvenanceChange;
use strandline::pending::block_on;
use strandline_embed::{Cleanup, Table};

/// Node 1 is restored from a backup of node 0 that has the rows `deleted` and `kept`. `change` then runs on node 0.
fn seeded(change: impl Fn(&Pair, &Table)) -> Pair {
    let hosts = [Host::new(), Host::new()];
    let node = hosts[0].open(&["a"]);
    let logs = node.create_topic("t", 1, &forgetful().with_cleanup(Cleanup::Compact)).expect("created");
    let table = node.table("t").expect("opened");
    for key in ["deleted", "kept"] {
        table.put(key, "v").expect("stored");
    }
    node.commit("deleted", &logs[0], 1).expect("committed");
    let backup = hosts[0].back_up("a", &[]);
    hosts[1].succeed("a", &["restore", &backup, "--to", &hosts[1].text("a")]);
    let nodes = [node, hosts[1].open(&["a"])];
    let pair = Pair { logs: [logs, topic(&nodes[1], 1)], nodes, hosts };
    assert_eq!(pair.logs[1][0].offsets(), 0..2);
    change(&pair, &table);
    pair
}

fn compact_to(pair: &Pair, records: usize) {
    let log = &pair.logs[0][0];
    until(|| compact(&pair.nodes[0], log).is_ok() && log.local().records(0).count() == records);
}

#[test]
fn a_row_that_was_deleted_before_the_first_role_does_not_return() {
    for is_earlier_release in [false, true] {
        for compacts_again in [false, true] {
            let pair = seeded(|pair, table| {
                table.delete("deleted").expect("deleted");
                table.put("later", "v").expect("stored");
                pair.nodes[0].delete_consumer_group("deleted").expect("deleted");
                compact_to(pair, 2);
                if is_earlier_release {
                    // Up to 0.1.6, a log without a role recorded no tombstone floor.
                    block_on(table.log().engine().change_provenance(ProvenanceChange::Clear)).expect("cleared");
                }
                if compacts_again {
                    table.put("later", "w").expect("stored");
                    compact_to(pair, 2);
                }
            });
            pair.logs[0][0].become_leader(5, &[]).expect("promoted");
            pair.logs[1][0].become_replica(5, 0).expect("demoted");
            until(|| {
                exchange(&pair.nodes, 0, 1);
                pair.logs[1][0].offsets().end == pair.logs[0][0].offsets().end
            });
            assign(5, 0, &pair.logs[0], &[]);
            pair.converge(0);
            pair.logs[1][0].become_leader(6, &[]).expect("promoted");
            let rows =
                pair.nodes.each_ref().map(|node| node.table("t").and_then(|table| table.local().rows()).expect("read"));
            assert_eq!(rows[1], rows[0]);
            assert_eq!(pair.nodes[1].committed("deleted", &pair.logs[1][0].local()).expect("known"), None);
        }
    }
}

#[test]
fn a_backup_that_has_missed_no_tombstone_may_join_the_in_sync_set_at_once() {
    let pair = seeded(|pair, table| {
        for value in ["w", "x"] {
            table.put("kept", value).expect("stored");
            compact_to(pair, 2);
        }
    });
    assign(5, 0, &pair.logs[0], &pair.logs[1]);
    pair.converge(0);
}
