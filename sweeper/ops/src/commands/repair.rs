//! `repair`: rebuilds corrupt segments and keeps the original files in `aside/`.

use super::key_usage;
use super::repair_from::{self, Copies};
use super::verify_segments::{ScanReport, verify_segments};
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::metadata::is_about_journal;
use crate::print::print;
use crate::request::AdminRequest;
use crate::store_handle::StoreHandle;
use crate::text::count;
use crate::wire::{Damage, DamageKind, Refusal, Repaired};
use clap::Args;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use strandline::layout::directory_name;
use strandline::manifest::state::State;
use strandline::remote::Location;

/// Arguments of `repair`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Repair {
    /// Topics to check (default: all).
    topics: Vec<String>,
    #[command(flatten)]
    mode: RepairMode,
    /// Segments to read in parallel, 1 to 64 (default: 4 per core).
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Take damaged segments from this backup if it has them intact. With --apply, the store must be stopped.
    #[arg(long, value_name = "BACKUP")]
    from: Option<std::path::PathBuf>,
    /// Let the store open although its journal is missing or damaged. The offsets of lost records are assigned again.
    #[arg(long, requires = "apply")]
    accept_journal_loss: bool,
}

#[derive(Clone, Copy, Debug, Args)]
#[group(required = true, multiple = false)]
struct RepairMode {
    /// Report damage and planned repairs without changing anything.
    #[arg(long)]
    plan: bool,
    /// Perform the repairs.
    #[arg(long)]
    apply: bool,
}

/// The repair action for a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Step {
    /// Rebuild it from its valid batches, and move the original file to `aside/`.
    Replace,
    /// Fetch the damaged parts from its copy in the bucket.
    Download,
    /// It cannot be repaired, because its file is unreadable.
    Nothing,
}

/// A damaged segment.
#[derive(Clone, Debug, Serialize)]
struct Planned {
    step: Step,
    damage: Vec<Damage>,
    /// The result of the repair, with `--apply`.
    repaired: Option<Repaired>,
    /// Why the repair was rejected.
    refused: Option<Refusal>,
}

#[derive(Clone, Debug, Default, Serialize)]
struct Plan {
    applied: bool,
    segments: BTreeMap<String, Planned>,
    /// The damaged segments that `--from` has intact. They are not in `segments`.
    from_backup: Vec<String>,
    /// Damage to a manifest copy. Opening the store rewrites it from the other copy.
    manifest: Vec<String>,
    /// False for a running store, which `--apply` does not reopen.
    manifest_rewritten: bool,
    journal: Vec<String>,
    /// Whether `--apply` opened the store and recovery finished with every journal.
    journal_replayed: bool,
    /// Whether the store has given up the records that it could not replay.
    journal_loss_accepted: bool,
    /// Problems with topic keys that remain. Opening the store repairs only a file with one good copy.
    keys: Vec<String>,
    /// Topics whose key `--apply` took from the bucket.
    keys_restored: Vec<String>,
}

impl Repair {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        if self.mode.apply {
            crate::store_handle::check_store(globals.root()?)?;
        }
        let (found, from_backup) = self.find_damage(globals)?;
        let mut plan = plan(found, &crate::metadata::read(globals.root()?)?.state);
        (plan.applied, plan.from_backup) = (self.mode.apply && !from_backup.is_empty(), from_backup);
        let bucket = globals.settings().ok().and_then(|settings| settings.bucket().cloned());
        let lost_keys = bucket.map(|bucket| super::bucket::lost_keys(&*bucket, globals.root()?));
        // Local repairs go on without the bucket.
        let lost_keys = lost_keys.and_then(|keys| keys.inspect_err(|error| eprintln!("warning: {error}")).ok());
        plan.keys.extend(lost_keys.iter().flatten().cloned());
        // Rebuilding loses records, which another backup may have.
        for planned in plan.segments.values_mut().filter(|planned| self.from.is_some() && planned.step == Step::Replace)
        {
            let why = "the backup has no intact copy of it; try another, or rebuild it without --from";
            planned.refused = Some(OpsError::new(Exit::Refused, "no_snapshot", why).refusal());
        }
        if self.mode.apply && !plan.is_empty() {
            if self.accept_journal_loss && !plan.journal.is_empty() {
                StoreHandle::accept_journal_loss(globals)?;
                plan.journal_loss_accepted = true;
            }
            plan.apply(globals, lost_keys.is_some())?;
            plan.keys = key_usage::problems(globals, globals.root()?, &self.topics)?;
        }
        print(globals, &plan)?;
        Ok(if plan.has_remaining_problems() { Exit::Found } else { Exit::Well })
    }

    /// Finds the damage. Also returns the damaged segments that the backup has intact, and with `--apply` copies them.
    fn find_damage(&self, globals: &Globals) -> Result<(ScanReport, Vec<String>), OpsError> {
        let root = globals.root()?;
        let _lock = (self.from.is_some() && self.mode.apply).then(|| repair_from::lock(root)).transpose()?;
        let mut found = verify_segments(globals, root, &self.topics, self.jobs, None)?;
        let Some(backup) = &self.from else { return Ok((found, Vec::new())) };
        let copies = Copies::find(root, backup, &found.damage.iter().map(|damage| &*damage.segment).collect())?;
        let names = copies.names();
        if self.mode.apply && !names.is_empty() {
            copies.apply(root)?;
            return Ok((verify_segments(globals, root, &self.topics, self.jobs, None)?, names));
        }
        found.damage.retain(|damage| !names.contains(&damage.segment));
        Ok((found, names))
    }
}

fn plan(found: ScanReport, state: &State) -> Plan {
    let uploaded = state.records().filter(|(_, record)| record.tier.location == Location::Both);
    let uploaded = BTreeSet::from_iter(uploaded.map(|(segment, _)| directory_name(&segment).to_string()));
    let mut plan = Plan { manifest: found.manifest, journal: found.journal, keys: found.keys, ..Plan::default() };
    for damage in found.damage {
        let step = match damage.kind {
            _ if uploaded.contains(&damage.segment) => Step::Download,
            DamageKind::File => Step::Nothing,
            _ => Step::Replace,
        };
        let new = || Planned { step, damage: Vec::new(), repaired: None, refused: None };
        plan.segments.entry(damage.segment.clone()).or_insert_with(new).damage.push(damage);
    }
    plan
}

impl Plan {
    fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.manifest.is_empty() && self.journal.is_empty() && self.keys.is_empty()
    }

    fn has_remaining_problems(&self) -> bool {
        let is_left = |planned: &Planned| planned.repaired.is_none();
        self.segments.values().any(is_left)
            || !(self.applied || self.from_backup.is_empty())
            || !self.keys.is_empty()
            || (!self.manifest_rewritten && !self.manifest.is_empty())
            || (!self.journal_replayed && !self.journal.is_empty())
    }

    /// Requests the repairs one at a time. The store verifies each segment again, since only it knows about concurrent
    /// changes.
    fn apply(&mut self, globals: &Globals, has_bucket: bool) -> Result<(), OpsError> {
        let handle = StoreHandle::open_for_writing(globals)?;
        if has_bucket && !self.keys.is_empty() {
            self.keys_restored = handle.request(AdminRequest::RestoreKeys {})?;
        }
        for (name, planned) in
            self.segments.iter_mut().filter(|(_, planned)| planned.step != Step::Nothing && planned.refused.is_none())
        {
            match handle.request::<Repaired>(AdminRequest::Repair { segment: name.clone() }) {
                Ok(repaired) => planned.repaired = Some(repaired),
                // A rejected repair does not stop the others.
                Err(error) if error.exit == Exit::Refused || planned.step == Step::Download => {
                    planned.refused = Some(error.refusal())
                }
                Err(error) => return Err(error),
            }
        }
        handle.wait_for_removal();
        self.applied = true;
        self.manifest_rewritten = matches!(handle, StoreHandle::Local(_));
        if let StoreHandle::Local(service) = &handle {
            self.journal_replayed = !service.store.report().warnings.iter().any(|line| is_about_journal(line));
        }
        handle.close()?;
        // A node also opens without a drive that has lost its journal.
        self.journal_replayed &= crate::metadata::journal_damage(globals.root()?)?.is_empty();
        Ok(())
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tense = if self.applied { "was" } else { "would be" };
        self.from_backup
            .iter()
            .try_for_each(|name| writeln!(f, "{name}: {tense} replaced by its copy in the backup"))?;
        for (name, Planned { step, damage, repaired, refused }) in &self.segments {
            damage.iter().try_for_each(|damage| writeln!(f, "{damage}"))?;
            match (repaired, refused, step) {
                (Some(repaired), ..) => write!(f, "{repaired}")?,
                (None, Some(Refusal { message, .. }), _) => writeln!(f, "cannot repair {name}: {message}")?,
                (None, None, Step::Replace) => {
                    writeln!(
                        f,
                        "{name}: would be rebuilt from its valid batches, keeping the original in aside/{name}/"
                    )?;
                }
                (None, None, Step::Download) => writeln!(f, "{name}: would be rebuilt with its copy in the bucket")?,
                (None, None, Step::Nothing) => writeln!(
                    f,
                    "{name}: cannot be repaired; add --from BACKUP, copy it from a replica, or trim the log past it"
                )?,
            }
        }
        let loses_offsets = |(name, planned): (&String, &Planned)| {
            name.starts_with("__consumer_offsets-") && planned.step == Step::Replace && planned.refused.is_none()
        };
        if self.segments.iter().any(loses_offsets) {
            writeln!(
                f,
                "if consumer offsets are lost, queues keep their records until you release them: see `strandline doctor`"
            )?;
        }
        for damage in &self.manifest {
            let when = if self.manifest_rewritten {
                "has been rewritten"
            } else {
                "will be rewritten the next time the store opens"
            };
            writeln!(f, "{damage}; it {when}")?;
        }
        for damage in &self.journal {
            let outcome = match (self.journal_replayed, self.manifest_rewritten) {
                (true, _) if self.journal_loss_accepted => {
                    "the records that it cannot supply are lost, and their offsets are assigned again"
                }
                (true, _) => "its valid batches have been replayed",
                (false, true) => {
                    "replay was incomplete, so recent appends may be missing: put the file back, or add --accept-journal-loss"
                }
                (false, false) => {
                    "a running store still has its batches in memory; after a crash, only valid ones survive"
                }
            };
            writeln!(f, "{damage}; {outcome}")?;
        }
        self.keys_restored
            .iter()
            .try_for_each(|topic| writeln!(f, "restored a key of topic {topic} from the bucket"))?;
        self.keys.iter().try_for_each(|problem| writeln!(f, "{problem}"))?;
        let segments = self.segments.len() as u64;
        match self.segments.values().filter(|planned| planned.repaired.is_some()).count() as u64 {
            _ if segments == 0 && !self.from_backup.is_empty() => writeln!(f, "no other segment is damaged"),
            _ if self.is_empty() => writeln!(f, "nothing is damaged"),
            _ if segments == 0 => writeln!(f, "no segment is damaged"),
            repaired if self.applied => writeln!(f, "{repaired} of {} repaired", count(segments, "damaged segment")),
            _ => writeln!(f, "{}; nothing was changed", count(segments, "damaged segment")),
        }
    }
}
