//! Segments that are only in the bucket: backups copy them, and no new store takes their offsets.
#![cfg(feature = "remote")]

use crate::common::{assert_output, run};
use crate::tiering::Tiered;
use serde_json::Value;
use std::path::Path;
use strandline::{OpenError, Store};
use strandline_ops::settings::Settings;

fn back_up(tiered: &Tiered, more: &[&str]) -> (i32, Value) {
    let destination = tiered.dir.root().with_file_name("backups");
    let arguments = ["--json", "backup", "--rate=0", destination.to_str().expect("text")];
    let output = tiered.run(&tiered.dir.root(), &[&arguments, more].concat());
    (output.code, output.json())
}

#[test]
fn a_backup_copies_each_evicted_segment_once_and_restores_without_the_bucket() {
    let tiered = Tiered::new();
    let (code, first) = back_up(&tiered, &[]);
    assert_eq!((code, &first["segments"], &first["remote"]), (0, &4.into(), &Value::Null), "{first}");
    // The second backup has nothing to download.
    for object in tiered.objects() {
        std::fs::remove_file(object).expect("removed");
    }
    let (code, second) = back_up(&tiered, &[]);
    assert_eq!((code, &second["segments"]), (0, &4.into()), "{second}");

    let restored = tiered.dir.root().with_file_name("restored");
    let path = second["path"].as_str().expect("a path");
    assert_output(run(&["restore", path, "--to", restored.to_str().expect("text")], &[]), 0, "restored");
    assert_eq!(tiered.records(&restored), 40);
    assert_output(run(&["--root", restored.to_str().expect("text"), "verify"], &[]), 0, "all is well");
}

#[test]
fn a_damaged_copy_of_an_evicted_segment_is_downloaded_again() {
    let tiered = Tiered::new();
    let file = Path::new(back_up(&tiered, &[]).1["path"].as_str().expect("a path")).join("t-r0-s1/data.0");
    let mut bytes = std::fs::read(&file).expect("read");
    bytes[4096 + 70] ^= 1;
    std::fs::write(&file, bytes).expect("written");
    let (code, second) = back_up(&tiered, &[]);
    assert_eq!((code, &second["is_complete"]), (0, &true.into()), "{second}");
}

#[test]
fn a_backup_without_its_evicted_segments_is_incomplete_unless_that_was_chosen() {
    let tiered = Tiered::new();
    let elsewhere = tiered.dir.root().with_file_name("elsewhere");
    assert_output(tiered.dir.run(&["backup", elsewhere.to_str().expect("text")]), 1, "--leave-in-bucket");
    std::fs::remove_file(tiered.objects().remove(0)).expect("removed");
    let (code, report) = back_up(&tiered, &[]);
    assert!(code == 1 && report["problems"][0].as_str().is_some_and(|text| text.contains("downloaded")), "{report}");
    let (code, report) = back_up(&tiered, &["--leave-in-bucket"]);
    assert_eq!((code, &report["remote"]["segments"]), (0, &3.into()), "{report}");
}

#[test]
fn no_store_is_created_beside_a_bucket_that_has_an_owner() {
    let tiered = Tiered::new();
    let mount_point = tempfile::tempdir().expect("a directory");
    let settings = Settings::new(mount_point.path()).with("remote.url", &tiered.url).expect("settings");
    let error = Store::open(settings.options()).expect_err("it would assign the owner's offsets again");
    assert!(matches!(error, OpenError::BucketInUse { .. }) && error.to_string().contains("another store"), "{error}");
    assert_eq!(mount_point.path().read_dir().expect("listed").count(), 0);
}
