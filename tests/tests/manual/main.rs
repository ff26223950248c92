//! Checks that every Rust name in the prose and tables of the user pages compiles. Their code blocks are doctests.

#[expect(dead_code, reason = "it only has to compile")]
mod names;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Words of the pages that only look like names of this project.
const FOREIGN: [&str; 17] = [
    // Other crates and the examples' own types
    "Bytes::from_owner",
    "Client::write",
    "None",
    "anyhow::Error",
    "Raft::new",
    "Stream",
    "Stream::settle",
    "Stream::write",
    "Vec",
    // Kafka
    "CreateAcls",
    "CreateTime",
    "ElectLeaders",
    // systemd
    "LimitFSIZE",
    "LimitMEMLOCK",
    "LimitNOFILE",
    "MemoryMax",
    "TasksMax",
];

fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|own| own == extension) {
            found.push(path);
        }
    }
    found
}

fn is_in_path(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_' || letter == ':'
}

/// The paths in Rust code, with each run of their segments: `a::b` also gives `a` and `b`.
fn paths_in(code: &str) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
        for path in line.split(|letter| !is_in_path(letter)) {
            let segments = Vec::from_iter(path.trim_matches(':').split("::"));
            for length in 1..=segments.len() {
                paths.extend(segments.windows(length).map(|run| run.join("::")));
            }
        }
    }
    paths
}

/// The names of the facade's methods.
fn facade_methods(root: &Path) -> BTreeSet<String> {
    let mut methods = BTreeSet::new();
    for file in files(&root.join("sweeper/embed/src"), "rs") {
        for line in fs::read_to_string(file).expect("a source file").lines() {
            if let Some(rest) = line.strip_prefix("    pub fn ").or(line.strip_prefix("    pub async fn ")) {
                methods.extend(rest.split(['(', '<']).next().map(str::to_owned));
            }
        }
    }
    methods
}

/// The Rust name that a span of inline code starts with. A word in lower case may also be a setting or a JSON field, so
/// it counts only as a call or as one of `methods`.
fn rust_name<'a>(span: &'a str, methods: &BTreeSet<String>) -> Option<&'a str> {
    let (name, is_call) = span.split_once('(').map_or((span, false), |(name, _)| (name, true));
    if name.is_empty() || !name.chars().all(is_in_path) {
        return None;
    }
    if name.contains("::") || is_call || methods.contains(name) {
        return Some(name);
    }
    let is_type = name.starts_with(char::is_uppercase) && name.contains(char::is_lowercase) && !name.contains(':');
    let is_alert = name.strip_prefix("Strandline").is_some_and(|rest| !rest.is_empty());
    let is_unit = name.ends_with("iB");
    (is_type && !is_alert && !is_unit).then_some(name)
}

/// The Rust names of a page that `code` does not use.
fn missing_names(page: &str, code: &str, methods: &BTreeSet<String>) -> BTreeSet<String> {
    let used = paths_in(code);
    let prose: String = page.split("```").step_by(2).collect();
    let names = prose.split('`').skip(1).step_by(2).filter_map(|span| rust_name(span, methods));
    names.filter(|name| !used.contains(*name) && !FOREIGN.contains(name)).map(str::to_owned).collect()
}

#[test]
fn every_rust_name_of_the_user_pages_is_compiled() {
    // Cargo runs tests in their package's directory.
    let root = Path::new("..");
    let methods = facade_methods(root);
    assert!(methods.contains("append_replicated"), "the facade's methods were not found");
    let mut pages = files(&root.join("docs"), "md");
    pages.retain(|page| !page.starts_with(root.join("docs/internals")));
    pages.push(root.join("README.md"));

    let mut missing = Vec::new();
    for page in pages {
        let text = fs::read_to_string(&page).expect("a page");
        for name in missing_names(&text, include_str!("names.rs"), &methods) {
            missing.push(format!("{}: {name}", page.display()));
        }
    }
    assert!(missing.is_empty(), "use these names in names.rs:\n{}", missing.join("\n"));
}

#[test]
fn a_name_that_the_code_lacks_is_reported() {
    let page = "`Log::append`, `Log::vanish`, `Ghost`, `haunt(1)`, `rewind`, `segment_bytes`\n```\n`Fenced`\n```";
    let code = "let _ = strandline_embed::Log::append;\n// Ghost";
    let missing = missing_names(page, code, &BTreeSet::from(["rewind".to_owned()]));
    assert_eq!(Vec::from_iter(missing), ["Ghost", "Log::vanish", "haunt", "rewind"]);
}
