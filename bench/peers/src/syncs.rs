//! Verifies durability by running each engine under strace with one producer.
//!
//! strace cannot see io_uring operations. For Strandline, the store's own commit count stands in for them, and the
//! POSIX backend is traced as well. As a negative control, an engine with syncing disabled must fail the check.

use crate::engine::{Kind, Setting};
use crate::part::{Part, Work};
use crate::workload::Layout;
use anyhow::{Context as _, Result, bail, ensure};
use serde::Serialize;
use std::path::Path;
use std::process::Stdio;
use strandline_measure::Interrupt;
use strandline_measure::strace::{self, Syncs};

/// Bytes of a record.
const RECORD_BYTES: usize = 1 << 10;

/// The result of the durability check for one engine.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CheckResult {
    /// The engine's name.
    pub engine: &'static str,
    /// What strace saw.
    pub syncs: Syncs,
    /// The engine's own commit count, if strace cannot see its operations.
    pub commits: Option<u64>,
    /// Whether every append was durable when it was acknowledged.
    pub is_durable: bool,
}

impl CheckResult {
    /// The negative control: an engine with syncing disabled must fail the check.
    pub fn ensure_not_durable(&self) -> Result<()> {
        ensure!(!self.is_durable, "the durability check is unreliable: {} passed with syncing disabled", self.engine);
        Ok(())
    }
}

/// Checks `kinds`, Strandline on the POSIX backend, and the negative control.
pub fn check(scratch: &Path, kinds: &[Kind], appends: u64, interrupt: &Interrupt) -> Result<Vec<CheckResult>> {
    check_engine(scratch, Kind::Naive, appends, false)?.ensure_not_durable()?;
    let mut kinds = kinds.to_vec();
    if kinds.contains(&Kind::Strandline) && !kinds.contains(&Kind::StrandlinePosix) {
        kinds.push(Kind::StrandlinePosix);
    }
    let each = kinds.into_iter().map(|kind| {
        interrupt.check()?;
        check_engine(scratch, kind, appends, true)
    });
    each.collect()
}

/// Runs one engine's appends under strace.
pub fn check_engine(scratch: &Path, kind: Kind, appends: u64, synced: bool) -> Result<CheckResult> {
    let temp_dir = tempfile::Builder::new().prefix(&format!("{}-syncs-", kind.name())).tempdir_in(scratch);
    let temp_dir = temp_dir.context("cannot create a directory")?;
    let (directory, written) = (temp_dir.path().join("engine"), temp_dir.path().join("strace"));
    std::fs::create_dir(&directory).context("cannot create a directory")?;
    let setting = Setting {
        producers: 1,
        layout: Layout::Native,
        mode: Default::default(),
        small: true,
        synced,
        route: Default::default(),
    };
    let work = Work::Marked(appends);
    let part = Part { kind, directory: directory.clone(), setting, record_bytes: RECORD_BYTES, work };
    let output = part.command(strace::trace_self(&written)?)?.stderr(Stdio::inherit()).output();
    let output = output.context("cannot run strace (install it, or pass --unchecked)")?;
    let last =
        String::from_utf8_lossy(&output.stdout).lines().last().map(serde_json::from_str::<Option<u64>>).transpose();
    let (true, Ok(Some(commits))) = (output.status.success(), last) else {
        bail!("{} failed under strace: {}", kind.name(), output.status);
    };
    let syncs = strace::read(&written, &directory, RECORD_BYTES)?;
    let is_durable = match (kind.has_ring(), synced) {
        (true, true) => syncs.appends > 0 && commits.is_some_and(|commits| commits >= syncs.appends),
        _ => syncs.is_durable(),
    };
    temp_dir.close().context("cannot remove a directory")?;
    Ok(CheckResult { engine: kind.name(), syncs, commits: commits.filter(|_| kind.has_ring()), is_durable })
}
