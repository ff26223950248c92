//! The parts of scenarios that run in a child process. It reports its figures and is then killed.

use super::replay::{self, KilledStore};
use super::ten_thousand::{self, Many};
use super::{recovery, segments};
use crate::metrics::Figures;
use anyhow::Result;
use std::io::Read;
use std::path::PathBuf;
use std::process::Command;
use strandline_measure::child::{Child, send};

#[derive(serde::Serialize, serde::Deserialize)]
pub enum Part {
    RecoveryWriter(PathBuf, u64),
    RecoveryOpener(PathBuf, u64),
    ManyFiller(Many),
    ManyUser(Many),
    ManySoiler(Many),
    ManyOpener(Many),
    ReplayWriter(KilledStore),
    ReplayOpener(KilledStore),
    SegmentsOpener(PathBuf),
}

impl Part {
    pub fn run_in_child(&self) -> Result<Figures> {
        let part = serde_json::to_string(self)?;
        Child::spawn("a child process", Command::new(std::env::current_exe()?).args(["--part", &part]))?.receive()
    }

    pub fn run(json: &str) -> Result<()> {
        match serde_json::from_str(json)? {
            Part::RecoveryWriter(root, bytes) => recovery::write(&root, bytes),
            Part::RecoveryOpener(root, bytes) => recovery::reopen(&root, bytes),
            Part::ManyFiller(store) => ten_thousand::fill(&store),
            Part::ManyUser(store) => ten_thousand::put_to_use(&store),
            Part::ManySoiler(store) => ten_thousand::soil(&store),
            Part::ManyOpener(store) => ten_thousand::open_again(&store),
            Part::ReplayWriter(store) => replay::write(&store),
            Part::ReplayOpener(store) => replay::reopen(&store),
            Part::SegmentsOpener(root) => segments::open(&root),
        }
    }
}

/// Reports to the parent, and waits to be killed. No store is closed, even if the parent is gone.
pub fn report(figures: &Figures) -> Result<()> {
    send(std::io::stdout(), figures)?;
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    std::process::exit(0);
}
