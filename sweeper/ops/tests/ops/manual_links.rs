//! Checks that the relative links of the Markdown pages lead to a file, and their anchors to a heading.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The directories with pages, apart from those below `docs`.
const DIRECTORIES: [&str; 6] = [".", "bench", "docs", "engine", "sweeper", "tests"];

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path()).collect()
}

fn pages() -> Vec<PathBuf> {
    // Cargo runs tests in their package's directory.
    let root = Path::new("../..");
    let mut directories = Vec::from(DIRECTORIES.map(|name| root.join(name)));
    directories.extend(entries(&root.join("docs")).into_iter().filter(|path| path.is_dir()));
    let mut pages = Vec::new();
    for directory in &directories {
        pages.extend(entries(directory));
    }
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages
}

/// The text of a page without its fenced code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).expect("a page").split("```").step_by(2).collect()
}

/// The anchors that GitHub gives to a page's headings. Repeated headings are numbered from 1.
fn anchors(page: &Path) -> BTreeSet<String> {
    let text = prose(page);
    let mut anchors = BTreeSet::new();
    for heading in text.lines().filter(|line| line.starts_with('#')) {
        let mut name = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        name.retain(|letter| letter.is_alphanumeric() || letter == '-' || letter == '_');
        let mut anchor = name.clone();
        let mut repeats = 0;
        while anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
        anchors.insert(anchor);
    }
    anchors
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_path_buf() } else { page.with_file_name(file) };
    if anchor.is_empty() {
        return target.exists();
    }
    target.is_file() && anchors(&target).contains(anchor)
}

fn dead_links(page: &Path) -> Vec<String> {
    let text = prose(page);
    let mut dead = Vec::new();
    for rest in text.split("](").skip(1) {
        let (link, _) = rest.split_once(')').expect("a closing parenthesis");
        if !link.contains("://") && !resolves(page, link) {
            dead.push(link.to_owned());
        }
    }
    dead
}

#[test]
fn every_link_and_anchor_resolves() {
    let pages = pages();
    assert!(pages.len() > 30, "too few pages were found: {pages:?}");
    let mut dead = Vec::new();
    for page in &pages {
        for link in dead_links(page) {
            dead.push(format!("{}: {link}", page.display()));
        }
    }
    assert!(dead.is_empty(), "dead links:\n{}", dead.join("\n"));
}

#[test]
fn a_missing_file_or_heading_is_reported() {
    let directory = tempfile::tempdir().expect("a directory");
    let page = directory.path().join("page.md");
    let lines = [
        "# Kafka's `max_bytes`",
        "## Limits",
        "## Limits",
        "```sh\n# comment [a](ignored.md)\n```",
        "[a](#kafkas-max_bytes) [b](page.md#limits-1) [c](page.md) [d](https://example.com/#top)",
        "[e](missing.md) [f](page.md#limits-2) [g](#comment-aignoredmd)",
    ];
    fs::write(&page, lines.join("\n")).expect("written");
    assert_eq!(dead_links(&page), ["missing.md", "page.md#limits-2", "#comment-aignoredmd"]);
}
