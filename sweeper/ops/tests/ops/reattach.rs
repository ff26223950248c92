//! `reattach`, after a root's entries went to `lost+found`.

use crate::common::{StoreDir, run};
use crate::journal::{assert_all_visible, crashed};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

fn names(directory: &Path) -> BTreeSet<String> {
    let entries = directory.read_dir().expect("a directory").flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

fn lost_and_found(dir: &StoreDir) -> PathBuf {
    let directory = dir.root().with_file_name("lost+found");
    fs::create_dir_all(&directory).expect("a directory");
    directory
}

/// Does what `e2fsck` does with entries that no directory lists.
fn lose(dir: &StoreDir, lost: &Path, names: impl IntoIterator<Item = impl AsRef<Path>>) {
    for path in names.into_iter().map(|name| dir.root().join(name)) {
        fs::rename(&path, lost.join(format!("#{}", path.metadata().expect("an entry").ino()))).expect("moved");
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("text")
}

#[test]
fn a_crashed_store_that_lost_every_name_gets_all_its_records_back() {
    let dir = crashed();
    let lost = lost_and_found(&dir);
    lose(&dir, &lost, names(&dir.root()));
    fs::write(lost.join("#1\x1b"), [7; 8_192]).expect("a foreign file");
    std::os::unix::fs::symlink("/nowhere", lost.join("#2")).expect("a link");

    let preview = dir.run(&["reattach", text(&lost)]);
    assert!(preview.out.contains(" -> journal\n") && preview.out.contains("would be moved"), "{}", preview.out);
    assert_eq!(names(&dir.root()), BTreeSet::new());

    assert_eq!(dir.json(&["reattach", text(&lost), "--apply"])["applied"], true);
    assert!(names(&lost).is_superset(&["#1\x1b".to_owned(), "#2".to_owned()].into()));
    assert_all_visible(&dir);
    let store = dir.open();
    assert_eq!(["a", "b"].map(|topic| crate::common::log(&store, topic).latest().0), [10, 10]);
}

#[test]
fn only_this_stores_missing_entries_are_moved() {
    let (dir, other) = (StoreDir::filled("clicks", 4), StoreDir::filled("clicks", 4));
    let (root, lost) = (dir.root(), lost_and_found(&dir));
    let copy = |segment: &str, to: &str| {
        fs::create_dir(lost.join(to)).expect("a directory");
        fs::copy(root.join(segment).join("data.0"), lost.join(to).join("data.0")).expect("copied");
    };
    copy("clicks-r0-s0", "#1");
    copy("clicks-r0-s2", "#2");
    lose(&dir, &lost, ["strandline.id", "clicks-r0-s1", "clicks-r0-s2", "clicks-r0-s3"]);
    lose(&other, &lost, ["clicks-r0-s1"]);
    fs::write(root.join("strandline.id"), "").expect("as a failed open leaves it");

    let output = dir.run(&["--json", "reattach", text(&lost), "--apply"]);
    let keys = |field: &str| Vec::from_iter(output.json()[field].as_object().expect("a map").keys().cloned());
    assert_eq!(keys("moves"), ["clicks-r0-s1", "clicks-r0-s3", "strandline.id"]);
    assert_eq!((output.code, keys("conflicts")), (1, vec!["clicks-r0-s0".to_owned(), "clicks-r0-s2".to_owned()]));
    assert_eq!(names(&lost).len(), 4);

    ["#1", "#2"].into_iter().try_for_each(|name| fs::remove_dir_all(lost.join(name))).expect("removed");
    dir.json(&["reattach", text(&lost), "--apply"]);
    assert!(dir.run(&["verify"]).out.contains("all is well"));
}

#[test]
fn a_locked_store_another_store_or_an_unclear_one_is_refused_and_nothing_moves() {
    let (dir, other) = (StoreDir::filled("clicks", 2), StoreDir::filled("views", 1));
    let lost = lost_and_found(&dir);
    lose(&dir, &lost, names(&dir.root()));
    let refused = |root: &Path, code: i32, why: &str| {
        let before = names(&lost);
        let output = run(&["--root", text(root), "reattach", text(&lost), "--apply"], &[]);
        assert_eq!((output.code, output.err.contains(why), names(&lost)), (code, true, before), "{}", output.err);
    };
    let store = other.open();
    refused(&other.root(), 4, &format!("(pid {}): stop it", std::process::id()));
    store.close().expect("closed");
    refused(&other.root(), 3, "use an empty directory");
    refused(&dir.root().join("missing"), 5, "cannot list");
    fs::create_dir(dir.root().join("strandline.id")).expect("a directory, which cannot be locked");
    refused(&dir.root(), 5, "strandline.id");
    fs::remove_dir(dir.root().join("strandline.id")).expect("removed");
    lose(&other, &lost, ["manifest"]);
    refused(&dir.root(), 3, "several stores");
}
