//! `debug-bundle`: writes what a bug report needs to one file. It never reads records, keys, tokens or credentials.

use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::request::AdminRequest;
use crate::store_handle::{StoreHandle, check_store, offline_settings};
use crate::wire::Done;
use clap::Args;
use serde_json::{Value, json};
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use strandline::view::View;

#[derive(Clone, Debug, Args)]
pub(crate) struct DebugBundle {
    /// The JSON file to create.
    file: PathBuf,
}

/// A store that needs a bundle may fail any request, so an error takes the place of its section.
fn section(result: Result<Value, OpsError>) -> Value {
    result.unwrap_or_else(|error| json!(error.refusal()))
}

fn collect(globals: &Globals) -> Value {
    let listing = || {
        let view = View::open(globals.root()?)?;
        Ok(json!(crate::offline_inventory::topics(&view, &view.read()?)?))
    };
    let handle = StoreHandle::open(globals);
    let request = |request| handle.as_ref().map_err(OpsError::clone)?.request(request);
    let mut bundle = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "at_ms": strandline_sweeper::clock::read().wall_ms,
        "is_running": matches!(handle, Ok(StoreHandle::Socket(_))),
        "capabilities": section(request(AdminRequest::Capabilities {})),
        "warnings": section(request(AdminRequest::Warnings {})),
        "policies": section(request(AdminRequest::Policies {})),
        "orphans": section(request(AdminRequest::Orphans {})),
        "topics": section(request(AdminRequest::Topics {}).or_else(|_| listing())),
    });
    if let Ok(StoreHandle::Socket(client)) = &handle {
        for route in ["config", "consumers", "overview"] {
            bundle[route] = section(client.call(&format!("GET /{route}"), &()));
        }
        bundle["metrics"] = section(client.text("GET /metrics", &()).map(|text| text.lines().collect()));
    } else {
        bundle["config"] = section(offline_settings(globals).map(|settings| json!(settings.shown())));
    }
    bundle
}

impl DebugBundle {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        check_store(globals.root()?)?;
        // Its error may quote a line of the settings file, which must not go into the bundle.
        if crate::client::Client::find(globals.root()?).is_none() {
            globals.settings()?;
        }
        let path = self.file.display();
        let failed = |exit, error| OpsError::new(exit, "not_written", format!("cannot write {path}: {error}"));
        let text = format!("{:#}\n", collect(globals));
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&self.file);
        if let Err(error) = file.map_err(|error| failed(Exit::Refused, error))?.write_all(text.as_bytes()) {
            let _ = std::fs::remove_file(&self.file);
            return Err(failed(Exit::Failed, error));
        }
        let done = format!("wrote {path}: it has the names of topics, groups and paths, but no records or secrets");
        print(globals, &Done { done, unaudited: None }).map(|()| Exit::Well)
    }
}
