//! Layering and other rules for the source: modules import only from their own layer or a lower one, without cycles.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The layers of the engine, lowest first.
const ENGINE: [&[&str]; 11] = [
    &["claimant", "id", "layout", "outlined", "pending", "policy", "remote", "role", "semaphore", "sync", "text"],
    &["format"],
    &["batch", "config", "encryption", "error", "host"],
    &["route", "scheduler"],
    &["segment"],
    &["audit", "log", "manifest"],
    &["journal"],
    &["removal"],
    &["shard"],
    &["store", "view"],
    &["simulation"],
];

/// The layers of the admin crate, lowest first.
const OPS: [&[&str]; 5] = [
    &["admin", "advice", "backups", "metadata", "render", "request", "restoring", "wire"],
    &["service"],
    &["dashboard", "http"],
    &["startup"],
    &["cli", "client", "commands", "offline_inventory", "print", "serve", "store_handle", "target"],
];

/// The layers of the cluster, lowest first.
const CLUSTER: [&[&str]; 10] = [
    &["error"],
    &["address", "caller"],
    &["metadata"],
    &["rules"],
    &["net"],
    &["client", "member"],
    &["cli", "cluster"],
    &["service"],
    &["server"],
    &["builder"],
];

type Names = &'static [&'static str];

/// Components, lowest layer first. Those in the same layer may not import each other.
const COMPONENTS: [(&str, Names, &[Names]); 6] = [
    (
        "bench/broker/src",
        &[],
        &[
            &["limits", "runtime"],
            &[
                "errors",
                "inert_configs",
                "internal",
                "old_data",
                "fairness",
                "output",
                "produce_rules",
                "producers",
                "record",
                "secrets",
                "shape",
                "users",
            ],
            &["frame", "groups", "memory", "partition", "settings"],
            &["producer_state", "profile", "topics"],
            &["broker"],
            &["api"],
            &["net"],
            &["admin"],
            &["fuzzing", "main"],
        ],
    ),
    (
        "engine/src",
        &["shard"],
        &[
            &["protocol"],
            &["context"],
            &["log_table", "recovery"],
            &["failures", "file_cache"],
            &["core"],
            &["catalog", "reader", "segments"],
            &["writer"],
            &["control"],
            &["event_loop"],
        ],
    ),
    ("engine/src", &["removal"], &[&["pool", "space"], &["reclaim"], &["workers"]]),
    (
        "sweeper/src",
        &[],
        &[&["count", "defect", "internal", "sync", "thread", "topic_text", "units"], &["passes"], &["node"]],
    ),
    (
        "sweeper/src",
        &["passes"],
        &[
            &["decide"],
            &["inputs"],
            &["runtime"],
            &["compaction", "orphans", "retention", "scrub"],
            &["explain", "metrics", "preview", "tiering", "triggers"],
            &["schedule"],
            &["series"],
        ],
    ),
    (
        "sweeper/src",
        &["node"],
        &[
            &["claims", "clock", "jobs", "markers"],
            &["members"],
            &["background"],
            &["atomic", "catalog", "error", "layout", "problem", "root"],
            &["endangering", "materialized", "rows", "topic"],
            &["drive"],
            &["replication"],
            &["controller"],
            &["api"],
        ],
    ),
];

/// The backends of the disk crate. Only tests and the selector import them, and they do not import each other.
const DISK_BACKENDS: [&str; 6] = ["uring", "posix", "sim", "bare", "reader", DISK_SELECTOR];

/// The module that selects a backend.
const DISK_SELECTOR: &str = "real";

/// Where `unsafe` is allowed: the disk crate, and test code that counts allocations or filters system calls.
const UNSAFE_ALLOWED: [&str; 5] =
    ["engine/disk/", "tests/nodes/src/kernel/", "tests/nodes/src/main.rs", "tests/kit/", "tests/tests/allocations.rs"];

const LINES_MAX: usize = 600;
const FUNCTION_LINES_MAX: usize = 70;

/// This function has no logic. It is one struct literal, with a line for each setting.
const DEFAULTS: (&str, &str) = ("engine/src/config/mod.rs", "fn from(root: P) -> Config {");

/// A source file of this repository.
struct Source {
    /// Its path from the root of the repository.
    path: String,
    text: String,
}

impl Source {
    /// The text without its test module and without comments.
    fn code(&self) -> String {
        let code = self.text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code = code.split("#[cfg(test)]\npub(super) mod tests {").next().unwrap_or_default();
        let lines = code.lines().map(|line| if line.trim_start().starts_with("//") { "" } else { line });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// The path of its module from `src`, as `shard::read`; empty for the crate's root.
    fn module(&self, src: &str) -> Vec<String> {
        let below = self.path.strip_prefix(src).and_then(|path| path.strip_suffix(".rs")).expect("a file below src");
        let mut parts: Vec<String> = below.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect();
        if parts.last().is_some_and(|last| ["mod", "lib", "main"].contains(&last.as_str())) {
            parts.pop();
        }
        parts
    }
}

fn root() -> PathBuf {
    let from = std::env::current_dir().expect("a current directory");
    let is_root =
        |directory: &&Path| directory.join("engine/disk/src").is_dir() && directory.join("Cargo.lock").is_file();
    from.ancestors().find(is_root).expect("cargo runs tests in their package's directory").to_owned()
}

/// Every Rust file below `under`, in the order of names.
fn sources(under: &str) -> Vec<Source> {
    let root = root();
    let (mut left, mut found) = (vec![root.join(under)], Vec::new());
    while let Some(path) = left.pop() {
        if path.is_dir() {
            let entries = std::fs::read_dir(&path).expect("listed").map(|entry| entry.expect("an entry").path());
            left.extend(entries.filter(|path| !path.ends_with("target")));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).expect("text");
            let path = path.strip_prefix(&root).expect("below the root").to_string_lossy().into_owned();
            found.push(Source { path, text });
        }
    }
    found.sort_by(|one, other| one.path.cmp(&other.path));
    found
}

fn all_sources() -> Vec<Source> {
    ["engine", "sweeper", "bench", "fuzz", "tests"]
        .into_iter()
        .filter(|folder| root().join(folder).is_dir())
        .flat_map(sources)
        .collect()
}

/// All `crate::` and `super::` paths in a file, in `use` lines and elsewhere, relative to the crate's root. Groups are
/// expanded: `crate::{a, b::c}` gives `a` and `b::c`.
fn named_paths(source: &Source, src: &str) -> Vec<Vec<String>> {
    let (code, module) = (source.code(), source.module(src));
    let mut found = Vec::new();
    for (at, word) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        let before = code[..at].chars().next_back().unwrap_or(' ');
        if before.is_alphanumeric() || before == '_' || code[..at].ends_with("super::") {
            continue;
        }
        let mut base = if word == "crate::" { Vec::new() } else { module.clone() };
        let mut rest = &code[at..];
        while let Some(behind) = rest.strip_prefix("super::") {
            base.pop();
            rest = behind;
        }
        let rest = rest.strip_prefix("crate::").unwrap_or(rest);
        found.extend(expand(rest).into_iter().map(|path| [base.clone(), path].concat()));
    }
    found
}

/// The path at the start of `rest`, or all paths if it ends in a group.
fn expand(rest: &str) -> Vec<Vec<String>> {
    let Some(group) = rest.strip_prefix('{') else {
        let (name, rest) = rest.split_at(rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len()));
        let tails = rest.strip_prefix("::").map_or(vec![Vec::new()], expand);
        return tails.into_iter().map(|tail| [vec![name.to_owned()], tail].concat()).collect();
    };
    let (mut depth, mut part, mut names) = (0, String::new(), Vec::new());
    for letter in group.chars() {
        match letter {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => names.push(std::mem::take(&mut part)),
            _ => {}
        }
        part.push(letter);
    }
    names.push(part);
    names
        .iter()
        .map(|part| part.trim_start_matches(',').trim())
        .filter(|part| !part.is_empty())
        .flat_map(expand)
        .collect()
}

/// The imports between a crate's top-level modules, each with the files in which it occurs.
fn imports(src: &str) -> BTreeMap<(String, String), BTreeSet<String>> {
    let mut edges: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
    let sources = sources(src);
    let modules: BTreeSet<String> = sources.iter().filter_map(|source| source.module(src).first().cloned()).collect();
    for source in &sources {
        // The crate's root only declares and re-exports.
        let Some(from) = source.module(src).first().cloned() else { continue };
        for path in named_paths(source, src) {
            let to = path.first().filter(|to| **to != from && modules.contains(*to));
            if let Some(to) = to {
                edges.entry((from.clone(), to.clone())).or_default().insert(source.path.clone());
            }
        }
    }
    edges
}

/// The edges that form cycles, if there are any.
fn cycle<'a>(edges: impl Iterator<Item = &'a (String, String)>) -> Option<Vec<String>> {
    let mut left: BTreeSet<(String, String)> = edges.cloned().collect();
    loop {
        let sources: BTreeSet<String> = left.iter().map(|(from, _)| from.clone()).collect();
        let targets: BTreeSet<String> = left.iter().map(|(_, to)| to.clone()).collect();
        let before = left.len();
        // A module without incoming or without outgoing edges is not part of a cycle.
        left.retain(|(from, to)| targets.contains(from) && sources.contains(to));
        match (left.len(), before) {
            (0, _) => return None,
            (now, before) if now == before => {
                return Some(left.into_iter().map(|(from, to)| format!("{from} -> {to}")).collect());
            }
            _ => {}
        }
    }
}

#[test]
fn the_engine_imports_downward_only() {
    check_layers("engine/src", &ENGINE);
    assert_eq!(cycle(imports("engine/src").keys()), None);
}

#[test]
fn the_admin_crate_imports_downward_only() {
    check_layers("sweeper/ops/src", &OPS);
}

#[test]
fn the_cluster_imports_downward_only_and_decides_without_io() {
    check_layers("sweeper/cluster/src", &CLUSTER);
    assert_eq!(cycle(imports("sweeper/cluster/src").keys()), None);
    for source in ["sweeper/cluster/src/metadata", "sweeper/cluster/src/rules"].into_iter().flat_map(sources) {
        // Versions of the metadata share their unchanged parts, which needs no lock.
        let code = source.code().replace("use std::sync::Arc;", "");
        assert_eq!(NOT_FOR_DECISIONS.iter().find(|word| code.contains(**word)), None, "{}", source.path);
    }
}

#[test]
fn front_ends_get_logs_and_settings_from_the_node() {
    let bypasses = ["store.find", "store.log(", "store.log_", "store.topics", "store.inventory", "sweeper::in_force"];
    for source in ["bench/broker/src", "sweeper/embed/src", "sweeper/ops/src"].into_iter().flat_map(sources) {
        let code = source.code().replace("store()", "store");
        // `policy show` also reads the files of a stopped store, which has no node.
        let is_exempt = |call: &str| call == "sweeper::in_force" && source.path.ends_with("service/policies.rs");
        assert_eq!(bypasses.iter().find(|call| code.contains(**call) && !is_exempt(call)), None, "{}", source.path);
    }
}

#[test]
fn only_the_controller_depends_on_the_number_of_drives() {
    let patterns = [
        "several",
        "has_layout",
        ".only()",
        "drives().len() >",
        "drives().len() ==",
        "drives.len() >",
        "drives.len() ==",
    ];
    let counts_drives = |source: &Source| {
        // Messages may speak of several drives.
        let code = String::from_iter(source.code().split('"').step_by(2));
        patterns.iter().any(|pattern| code.contains(pattern))
    };
    let all = ["bench/broker/src", "sweeper/embed/src", "sweeper/ops/src", "sweeper/src"].into_iter().flat_map(sources);
    let (inside, outside): (Vec<_>, Vec<_>) =
        all.filter(counts_drives).map(|source| source.path).partition(|path| path.contains("node/controller/"));
    assert!(!inside.is_empty() && outside.is_empty(), "{outside:?}");
}

#[test]
fn no_assertion_is_turned_off_by_the_test_profile() {
    for source in ["engine/src", "sweeper/src", "tests/harness/src"].into_iter().flat_map(sources) {
        assert!(
            !source.code().contains("debug_assert"),
            "{}: use assert!, or strandline_disk::DEBUG_CHECKS",
            source.path
        );
    }
}

#[test]
fn the_node_has_one_clock_and_one_supervisor() {
    let owners = [
        ("clock.rs", ["Instant::now", "SystemTime::now", ".elapsed()", "thread::sleep"]),
        ("background.rs", ["Thread::start", "thread::spawn", "thread::Builder", "outlined::spawn"]),
    ];
    for source in sources("sweeper/src/node") {
        let code = source.code();
        for (_, calls) in owners.iter().filter(|(owner, _)| !source.path.ends_with(owner)) {
            assert_eq!(calls.iter().find(|call| code.contains(**call)), None, "{}", source.path);
        }
    }
}

#[test]
fn the_drive_layout_rules_are_pure() {
    for source in sources("sweeper/src/node/layout") {
        let code = source.code().replace("std::sync::Arc", "");
        assert_eq!(NOT_FOR_DECISIONS.iter().find(|word| code.contains(**word)), None, "{}", source.path);
    }
}

fn check_layers(src: &str, layers: &[&[&str]]) {
    let layer = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let edges = imports(src);
    assert!(edges.len() > 20, "the imports were found: {edges:?}");
    let mut wrong = Vec::new();
    for ((from, to), files) in &edges {
        match (layer(from), layer(to)) {
            (Some(below), Some(above)) if above > below => {
                wrong.push(format!("{from} imports {to}, a higher layer, in {files:?}"))
            }
            (None, _) => wrong.push(format!("{from} is in no layer: {files:?}")),
            (_, None) => wrong.push(format!("{to} is in no layer: {files:?}")),
            _ => {}
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The imports of `source` from components that are not below its own. A path through a re-export of the parent module
/// counts too, since it could hide a cycle.
fn upward_imports(source: &Source, (src, parent, layers): (&str, &[&str], &[&[&str]])) -> Vec<String> {
    let component = |path: &[String]| path.get(parent.len()).filter(|_| path[..parent.len()] == *parent).cloned();
    let layer = |name: &str| layers.iter().position(|layer| layer.contains(&name));
    let Some(from) = component(&source.module(src)) else { return Vec::new() };
    let imported = named_paths(source, src).into_iter().filter_map(|path| component(&path));
    imported.filter(|to| *to != from && (layer(to).is_none() || layer(to) >= layer(&from))).collect()
}

#[test]
fn components_import_only_from_lower_layers() {
    for components in COMPONENTS {
        for source in sources(components.0) {
            assert_eq!(upward_imports(&source, components), [""; 0], "{}", source.path);
        }
    }
    let text = "use crate::shard::{Shard, core::Core, segments::Segments};\nuse super::super::writer::Writer;".into();
    let cyclic = Source { path: "engine/src/shard/reader/x.rs".into(), text };
    assert_eq!(upward_imports(&cyclic, COMPONENTS[1]), ["Shard", "segments", "writer"]);
}

#[test]
fn the_disk_crate_knows_no_engine_and_its_disks_do_not_know_each_other() {
    for ((from, to), files) in imports("engine/disk/src") {
        let into_backend = DISK_BACKENDS.contains(&to.as_str()) && from != DISK_SELECTOR;
        assert!(!into_backend, "{from} imports {to} in {files:?}");
    }
    for source in sources("engine/disk") {
        assert!(!source.code().contains("strandline::"), "{} imports the engine", source.path);
    }
}

#[test]
fn the_bench_has_no_import_cycle_and_nothing_imports_it() {
    if root().join("bench/src").is_dir() {
        assert_eq!(cycle(imports("bench/src").keys()), None);
    }
    for source in ["engine", "tests"].into_iter().flat_map(sources) {
        assert!(!source.code().contains(concat!("strandline_", "bench")), "{} imports the bench", source.path);
    }
}

#[test]
fn the_parts_of_the_engine_do_not_name_the_ring() {
    // The shard is generic over its disk. Only the store, which starts it, and the setup error name the real one.
    for source in sources("engine/src").iter().filter(|source| source.code().contains("strandline_disk::real")) {
        assert!(
            source.path.starts_with("engine/src/store/") || source.path == "engine/src/error/mod.rs",
            "{}",
            source.path
        );
    }
}

/// Pure decision code must not use the clock, the disk, threads, the environment or the store.
const NOT_FOR_DECISIONS: [&str; 10] = [
    "std::time",
    "std::fs",
    "std::io",
    "std::env",
    "std::thread",
    "std::sync",
    "async ",
    "rustix",
    "strandline::Store",
    "strandline::Config",
];

#[test]
fn decisions_are_pure_and_have_no_import_cycle() {
    let decisions = sources("sweeper/src/passes/decide");
    let mut edges = BTreeSet::new();
    for source in &decisions {
        let code = source.code();
        let found = NOT_FOR_DECISIONS.iter().find(|word| code.contains(**word));
        assert_eq!(found, None, "{}", source.path);
        let [_, _, from] = source.module("sweeper/src").try_into().unwrap_or_default();
        let named =
            named_paths(source, "sweeper/src").into_iter().filter(|path| path.len() >= 3 && path[1] == "decide");
        edges.extend(
            named.map(|path| (from.clone(), path[2].clone())).filter(|(from, to)| from != to && !from.is_empty()),
        );
    }
    assert!(edges.len() > 20, "the imports were found: {edges:?}");
    assert_eq!(cycle(edges.iter()), None);
}

#[test]
fn imports_are_found_in_every_spelling() {
    let text = "use crate::{a, b::{c, d}};\nuse super::super::e::f;\nuse super::g;\nfn h() { crate::i::j() }\n\
                // crate::k\n#[cfg(test)]\nmod tests {\n    use crate::l;\n}\n";
    let source = Source { path: "x/src/m/n/o.rs".into(), text: text.into() };
    let mut found: Vec<_> = named_paths(&source, "x/src").into_iter().map(|path| path.join("::")).collect();
    found.sort();
    assert_eq!(found, ["a", "b::c", "b::d", "i::j", "m::e::f", "m::n::g"]);
    let edges = [("a", "b"), ("b", "c"), ("c", "b"), ("c", "d")].map(|(from, to)| (from.to_owned(), to.to_owned()));
    assert_eq!(
        cycle(edges.iter()),
        Some(vec!["b -> c".to_owned(), "c -> b".to_owned()].into_iter().chain([]).collect())
    );
}

#[test]
fn every_file_begins_with_a_module_comment() {
    for source in all_sources() {
        assert!(source.text.starts_with("//! "), "{} does not begin with a `//!` line", source.path);
    }
}

#[test]
fn no_file_and_no_function_is_too_long() {
    let mut wrong = Vec::new();
    for source in all_sources() {
        let code = source.code();
        let lines: Vec<&str> = code.lines().collect();
        if lines.len() > LINES_MAX {
            wrong.push(format!("{} has {} lines without its tests", source.path, lines.len()));
        }
        for (name, length) in functions(&lines) {
            if length > FUNCTION_LINES_MAX && (source.path.as_str(), name) != DEFAULTS {
                wrong.push(format!("{}: {name} has {length} lines", source.path));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The functions and their lengths in lines. This relies on rustfmt aligning the closing brace with the signature.
fn functions<'a>(lines: &[&'a str]) -> Vec<(&'a str, usize)> {
    let mut found = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let indent = line.len() - line.trim_start().len();
        let before_fn = line.trim_start().split("fn ").next().unwrap_or_default();
        let is_function = line.contains("fn ")
            && before_fn
                .split(' ')
                .all(|word| ["", "pub", "pub(super)", "pub(crate)", "async", "const", "unsafe"].contains(&word));
        if !is_function || line.trim_end().ends_with('}') {
            continue;
        }
        let closing = format!("{}}}", " ".repeat(indent));
        let ends = |line: &str| {
            let is_as_far_in = line.starts_with(&closing[..indent]) && !line[indent..].starts_with(' ');
            line == closing || (is_as_far_in && line.ends_with(';'))
        };
        if let Some(length) = lines[start..].iter().position(|line| ends(line)) {
            found.push((line.trim(), length + 1));
        }
    }
    found
}

#[test]
fn unsafe_code_lives_in_the_disk_crate_only() {
    for source in all_sources() {
        let is_allowed = UNSAFE_ALLOWED.iter().any(|prefix| source.path.starts_with(prefix));
        let words =
            [" {", " fn", " impl", " trait", " extern"].map(|behind| format!("{}{behind}", concat!("un", "safe")));
        let code = source.code();
        assert!(
            is_allowed || !words.iter().any(|word| code.contains(word.as_str())),
            "{} holds unsafe code",
            source.path
        );
        let crate_root = ["/src/lib.rs", "/src/main.rs"].iter().any(|end| source.path.ends_with(end));
        if crate_root && !is_allowed {
            assert!(source.text.contains("#![forbid(unsafe_code)]"), "{} does not forbid unsafe code", source.path);
        }
    }
}

#[test]
fn the_source_contains_no_machine_specific_path() {
    let paths =
        ["ho", "ro", "wo", "Us"].into_iter().zip(["me", "ot", "rk", "ers"]).map(|(one, two)| format!("/{one}{two}/"));
    let paths: Vec<String> = paths.collect();
    for source in all_sources() {
        let found = paths.iter().find(|path| source.text.contains(path.as_str()));
        assert_eq!(found, None, "{}", source.path);
    }
}
