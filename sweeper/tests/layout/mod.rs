//! A seeded model of a node whose drives leave, return, are cloned, are restored from old copies and are retired.
//!
//! `node` runs the rules of the drive layout, which assigns partitions to drives, on drives in memory. `operator` acts
//! on that node, and independently checks what it serves against what it has acknowledged.

mod node;
mod operator;

use node::Fault;
use operator::run;

#[test]
fn a_node_keeps_what_it_has_acknowledged_whatever_its_drives_do() {
    let failed =
        Vec::from_iter(strandline_testkit::seeds(500).filter_map(|seed| Some((seed, run(seed, None).err()?))).take(10));
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn the_model_notices_a_node_that_skips_a_rule() {
    for (fault, violation) in [
        (Fault::OpensOlderCopies, "lacks acknowledged records"),
        (Fault::ForgetsDeletions, "was deleted"),
        (Fault::ForcesWithoutHold, "outdated"),
        (Fault::ChangesMembersAtOnce, ""),
        (Fault::BeginsNoEpoch, "without an epoch"),
    ] {
        let is_noticed = (0..20_000).any(|seed| run(seed, Some(fault)).is_err_and(|error| error.contains(violation)));
        assert!(is_noticed, "{fault:?}");
    }
}
