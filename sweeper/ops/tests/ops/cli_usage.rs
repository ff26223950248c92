//! Help, configuration, completions, the man page, and the client of the admin socket.

use crate::common::{StoreDir, run};
use std::io::{Read, Write};
use std::os::unix::net::UnixListener;
use strandline_ops::settings::{KNOBS, Settings};
use strandline_sweeper::series::SERIES;

#[test]
fn every_help_has_an_example() {
    fn check(command: &clap::Command) {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(command.is_hide_set() || help.contains("Example:\n"), "{} has none", command.get_name());
        command.get_subcommands().filter(|below| below.get_name() != "help").for_each(check);
    }
    let cli = strandline_ops::commands::syntax();
    cli.clone().debug_assert();
    check(&cli);
}

#[test]
fn completions_and_the_manual_page_name_the_commands() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(run(&["completions", shell], &[]).out.contains("doctor"), "{shell}");
    }
    assert!(run(&["man"], &[]).out.contains("doctor"));
    assert!(run(&["man", "verify"], &[]).out.contains("\\-\\-jobs"));
}

#[test]
fn the_environment_overrides_the_file_and_each_origin_is_shown() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("store.toml");
    std::fs::write(&file, "shards = 2\nsegment_bytes = \"16MiB\"\n[retention]\ninterval = \"30s\"\n").expect("written");
    let file = file.to_str().expect("text");
    let shown = run(&["--config", file, "--json", "config", "show"], &[("STRANDLINE_SHARDS", "3")]).json();
    let of =
        |name: &str| shown.as_array().expect("a list").iter().find(|one| one["name"] == name).expect("there").clone();
    assert_eq!((&of("shards")["value"], &of("shards")["origin"]), (&"3".into(), &"STRANDLINE_SHARDS".into()));
    assert_eq!((&of("segment_bytes")["value"], &of("segment_bytes")["origin"]), (&"16MiB".into(), &file.into()));
    assert_eq!((&of("retention.interval")["value"], &of("linger")["origin"]), (&"30s".into(), &"default".into()));
}

#[test]
fn invalid_and_unknown_settings_are_rejected_with_a_hint() {
    for (text, variables, wanted) in [
        ("segment_byts = 4096", [("", ""); 0].as_slice(), "did you mean `segment_bytes`?"),
        ("[retention]\nintervall = \"30s\"", &[], "did you mean `retention.interval`?"),
        ("segment_bytes = \"10G\"", &[], "10GiB"),
        ("linger = 5", &[], "missing unit"),
        ("segment_bytes = 1", &[], "segment_bytes = 1 is out of range"),
        ("retention.interval = \"0\"", &[], "retention.interval"),
        ("[orphans]\nmode = \"of\"", &[], "delete, report, off"),
        ("shards", &[], "cannot be read"),
        ("segment_bytes = 16MiB", &[], "in quotes"),
        ("\u{feff}shards = 2\rretention.ms = 5", &[], "did you mean `retention.max_age_ms`?"),
        ("cleanup.policy = \"compact\"", &[], "`cleanup` is a policy field"),
        ("", &[("STRANDLINE_SHARD", "2")], "did you mean `STRANDLINE_SHARDS`?"),
        ("", &[("STRANDLINE_SHARDS", "-1")], "a whole number"),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("store.toml");
        std::fs::write(&file, text).expect("written");
        let output = run(&["--config", file.to_str().expect("text"), "config", "check"], variables);
        assert_eq!((output.code, output.err.contains(wanted)), (2, true), "{text} {variables:?}: {}", output.err);
    }
}

#[test]
fn every_knob_reads_back_what_it_shows() {
    let root = std::path::Path::new("store");
    let defaults = Settings::new(root);
    for knob in KNOBS {
        let value = knob.value(&defaults);
        let environment = [(knob.variable().into(), value.clone().into())];
        let again = Settings::load(root, None, environment).unwrap_or_else(|error| panic!("{}: {error}", knob.name));
        assert_eq!(knob.value(&again), value, "{}", knob.name);
        assert_eq!(again.config, defaults.config, "{}", knob.name);
        assert_eq!(again.schedule(), defaults.schedule(), "{}", knob.name);
    }
}

#[test]
fn every_knob_is_documented_once_with_its_default() {
    let text = include_str!("../../../../docs/reference/settings.md");
    let defaults = Settings::new(std::path::Path::new("store"));
    for knob in KNOBS {
        let default = match knob.name {
            // Loading the settings replaces the engine's default.
            "shards" => "[follows the host](#automatic-values)".to_owned(),
            _ => knob.value(&defaults),
        };
        let row = format!("\n| `{}` | {default} |", knob.name);
        assert_eq!(text.matches(&row).count(), 1, "{row}");
        let rest = text.split(&row).nth(1).and_then(|rest| rest.lines().next()).unwrap_or_default();
        assert!(rest.contains(&format!(" | {} | ", knob.about)), "{} is {}: {rest}", knob.name, knob.about);
        assert_eq!(text.matches(&format!("\n| `{}` |", knob.name)).count(), 1, "{}", knob.name);
    }
}

#[test]
fn every_series_that_a_knob_points_to_is_published() {
    let text = include_str!("../../../../docs/reference/settings.md");
    let rows = text.lines().filter(|line| line.starts_with("| `"));
    let named: Vec<&str> = rows.flat_map(|row| row.split('`')).filter(|word| word.starts_with("strandline_")).collect();
    assert!(named.len() > KNOBS.len() / 2, "they were found: {named:?}");
    for name in named {
        assert!(SERIES.iter().any(|series| series.name == name), "{name}");
    }
}

#[test]
fn requests_to_a_running_store_use_its_socket() {
    let dir = StoreDir::filled("clicks", 1);
    let _store = dir.open();
    let listener = UnixListener::bind(dir.root().join("strandline.sock")).expect("bound");
    let served = std::thread::spawn(move || {
        let _probe = listener.accept().expect("the probe for a listener");
        let (mut stream, _) = listener.accept().expect("the request");
        let mut request = [0; 4_096];
        let length = stream.read(&mut request).expect("read");
        let mut request = String::from_utf8_lossy(&request[..length]).into_owned();
        while !request.ends_with('}') {
            let mut more = [0; 4_096];
            let length = stream.read(&mut more).expect("read");
            request.push_str(&String::from_utf8_lossy(&more[..length]));
        }
        let body = r#"{"error":"policy_in_use","message":"policy_in_use: clicks"}"#;
        write!(stream, "HTTP/1.0 409 Conflict\r\ncontent-length: {}\r\n\r\n{body}", body.len()).expect("responded");
        request
    });
    let output = dir.run(&["policy", "delete", "short"]);
    let request = served.join().expect("served");
    assert!(request.starts_with("POST /ask HTTP/1.1\r\n") && request.contains("strandline-actor: cli@"), "{request}");
    assert!(request.ends_with(r#"{"ask":"delete_policy","name":"short","force":false}"#), "{request}");
    assert_eq!((output.code, output.err.as_str()), (3, "strandline: policy_in_use: clicks\n"));
}

#[test]
fn the_doctor_reports_on_a_host_and_leaves_nothing_behind() {
    let dir = StoreDir::filled("clicks", 2);
    let before = std::fs::read_dir(dir.root()).expect("listed").count();
    let output = dir.run(&["--json", "doctor"]);
    assert!([0, 1].contains(&output.code), "{}", output.err);
    let report = output.json();
    assert!(report["flushes"]["p50_us"].as_u64().is_some() && report["capabilities"]["kernel"].is_string(), "{report}");
    assert_eq!(std::fs::read_dir(dir.root()).expect("listed").count(), before);
}

#[test]
fn the_budget_for_threads_is_a_setting() {
    let defaults = || Settings::new(std::path::Path::new("unused"));
    let check = |value| defaults().with("io_threads_max", value).map(|settings| settings.options().check());
    assert_eq!(defaults().options().check().expect("valid").io_threads_max(), None);
    assert_eq!(check("1024").expect("a count").expect("valid").io_threads_max(), Some(1024));
    assert!(!matches!(check("0"), Ok(Ok(_))));
}

#[test]
fn a_setting_without_effect_is_refused_with_the_advice_to_remove_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("store.toml");
    for (name, value) in [("spare_files_min", "2"), ("sync", "barrier")] {
        std::fs::write(&file, format!("{name} = {value:?}")).expect("written");
        let in_file = run(&["--config", file.to_str().expect("text"), "config", "check"], &[]);
        let in_environment = run(&["config", "check"], &[(&format!("STRANDLINE_{}", name.to_uppercase()), value)]);
        for output in [in_file, in_environment] {
            let error = output.err.to_lowercase();
            assert!(output.code == 2 && error.contains(name) && error.contains("remove it"), "{error}");
        }
    }
}
