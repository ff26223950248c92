//! Tier T6 applies every bit flip and every truncation to every file of a small store, one per case.
//!
//! Intact data must stay readable. Damaged data is either read correctly or reported with its position. It is never
//! repaired by guessing or overwritten, and it causes no segment to be removed.

use super::tally::Tally;
use crate::harness::files::{Disk, SegmentFile};
use crate::harness::machine::{Machine, small};
use crate::harness::model::{Held, Model};
use crate::harness::step::{At, LogOp, Step};
use crate::harness::violation::{Checked, broken, ensure};
use std::collections::BTreeMap;
use std::ops::Range;
use strandline::config::{Config, Preallocate, Sabotage};
use strandline::format::batch::{BatchHeader, HEADER_BYTES};
use strandline::format::journal::{ENTRY_BYTES, FRAME_HEADER_BYTES, Frame, JournalHeader};
use strandline::manifest::state::Stage;
use strandline::{Offset, ReadError, layout};
use strandline_disk::Position;
use strandline_disk::sim::{SECTOR, SimWorld};

/// Files up to this size are truncated to every length, and larger ones to every multiple of a sector.
const EVERY_LENGTH_UP_TO: u64 = 32 << 10;

/// How the store was shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// Closed cleanly, so the manifest records where each log ends.
    Closed,
    /// Killed while idle, so each log ends in a durable marker that proves all earlier data durable.
    KilledAtRest,
    /// Killed right after its last acknowledgement.
    KilledBusy,
    /// Killed with all batches in the journal, and some in their segment too. The other stores have no journal.
    Journalled,
}

const SHUTDOWNS: [Shutdown; 4] = [Shutdown::Closed, Shutdown::KilledAtRest, Shutdown::KilledBusy, Shutdown::Journalled];

/// What happens to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// One bit, counted from the start of the file.
    Flip(u64),
    /// The file is truncated to this length.
    Cut(u64),
}

/// A case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    /// How the store was shut down.
    pub left: Shutdown,
    /// Which file is damaged.
    pub path: String,
    /// The damage.
    pub damage: Damage,
}

/// A batch or durable marker, with its position.
struct Placed {
    at: Position,
    header: BatchHeader,
}

impl Placed {
    /// The end of its payload. No checksum covers the padding after that.
    fn content_end(&self) -> u64 {
        self.at.0 + HEADER_BYTES as u64 + u64::from(self.header.payload_bytes)
    }

    fn is_touched(&self, damage: Damage) -> bool {
        match damage {
            Damage::Flip(bit) => (self.at.0..self.at.plus(self.header.total_length()).0).contains(&(bit / 8)),
            Damage::Cut(length) => self.content_end() > length,
        }
    }
}

/// A batch in the journal.
struct Framed {
    log: usize,
    end: Offset,
    /// The byte ranges without which it cannot be replayed: its frame's header, itself, and the table of entries.
    needs: [Range<u64>; 3],
    /// Damage anywhere in the last frame looks like a torn write.
    in_last_frame: bool,
}

impl Framed {
    fn is_touched(&self, damage: Damage) -> bool {
        let frame = self.needs[0].start..self.needs[2].end;
        match damage {
            Damage::Flip(bit) if self.in_last_frame => frame.contains(&(bit / 8)),
            Damage::Flip(bit) => self.needs.iter().any(|range| range.contains(&(bit / 8))),
            Damage::Cut(length) => frame.end > length,
        }
    }
}

/// A store before it is damaged.
struct Intact {
    left: Shutdown,
    world: SimWorld,
    model: Model,
    disk: Disk,
    /// The batches of each segment's file, durable markers included.
    placed: BTreeMap<String, Vec<Placed>>,
    framed: Vec<Framed>,
}

impl Intact {
    fn live(&self) -> impl Iterator<Item = &SegmentFile> {
        self.disk.segments().iter().filter(|segment| segment.record.opening().is_some())
    }
}

impl Case {
    /// A copy of a store with this damage.
    fn damaged(&self, intact: &Intact) -> SimWorld {
        let world = intact.world.snapshot();
        match self.damage {
            Damage::Flip(bit) => world.corrupt(&self.path, bit / 8, 1 << (bit % 8)),
            Damage::Cut(length) => world.truncate_file(&self.path, length),
        }
        world
    }

    fn damages_journal(&self) -> bool {
        self.path.starts_with("journal/")
    }

    /// Whether the file has only one copy. A store with an unreadable identity must fail to open, and stay unchanged.
    fn has_one_copy(&self) -> bool {
        [layout::FORMAT_FILE, layout::ID_FILE].contains(&&*self.path)
    }
}

/// The source stores. Each case damages a copy of one.
pub struct Stores {
    sabotage: Option<Sabotage>,
    intact: Vec<Intact>,
    files: Vec<Target>,
}

/// The files of a damaged store, for writing to a real directory.
#[derive(Debug)]
pub struct DamagedStore {
    /// What is damaged.
    pub case: Case,
    /// The configuration that it was created with.
    pub config: Config,
    /// The directories of the store itself.
    pub directories: Vec<&'static str>,
    /// Its files.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The directories of its live segments.
    pub live: Vec<String>,
    /// The wall time at its shutdown, in milliseconds.
    pub changed_ms: u64,
    /// The damaged file has only one copy, so the store may fail to open.
    pub may_be_refused: bool,
}

/// A file that is damaged.
struct Target {
    store: usize,
    path: String,
    length: u64,
}

impl std::fmt::Debug for Stores {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Stores({} cases)", self.cases())
    }
}

const fn append(log: usize, batches: usize) -> Step {
    Step::Append { log, batches, records: 2, bytes: 500 }
}

fn config(left: Shutdown, sabotage: Option<Sabotage>) -> Config {
    // Without preallocation, files hold little but written data.
    let preallocate = if left == Shutdown::Journalled { Preallocate::Allocated } else { Preallocate::Off };
    // The loss of a journal is refused until it is accepted. These cases are about what remains then.
    Config { preallocate, batch_bytes_max: 2 << 10, accepts_journal_loss: true, sabotage, ..small() }
}

impl Stores {
    /// Builds the stores.
    ///
    /// # Errors
    /// If building one violates a guarantee.
    pub fn new(sabotage: Option<Sabotage>) -> Checked<Stores> {
        let intact = SHUTDOWNS.iter().map(|left| intact(*left)).collect::<Checked<Vec<_>>>()?;
        Ok(Stores { sabotage, files: targets(&intact), intact })
    }

    /// How many cases there are.
    #[must_use]
    pub fn cases(&self) -> u64 {
        self.files.iter().map(Target::cases).sum()
    }

    /// How many cases do not damage the manifest. They come first.
    #[must_use]
    pub fn non_manifest_cases(&self) -> u64 {
        self.files.iter().filter(|file| !file.is_manifest()).map(Target::cases).sum()
    }

    fn find(&self, mut number: u64) -> (&Intact, Case) {
        for file in &self.files {
            if number < file.cases() {
                let intact = &self.intact[file.store];
                return (intact, Case { left: intact.left, path: file.path.clone(), damage: file.damage(number) });
            }
            number -= file.cases();
        }
        panic!("there is no case {number} past the last");
    }

    /// The case of a number.
    ///
    /// # Panics
    /// When there is none.
    #[must_use]
    pub fn case(&self, number: u64) -> Case {
        self.find(number).1
    }

    /// The damaged files of a case.
    ///
    /// # Panics
    /// When there is none.
    #[must_use]
    pub fn image(&self, number: u64) -> DamagedStore {
        let (intact, case) = self.find(number);
        let world = case.damaged(intact);
        let live = intact.live().map(|segment| segment.path.split('/').next().unwrap_or_default().to_owned());
        DamagedStore {
            may_be_refused: case.has_one_copy(),
            config: config(intact.left, None),
            directories: vec![
                layout::MANIFEST_DIRECTORY,
                layout::SPARE_DIRECTORY,
                layout::TRASH_DIRECTORY,
                layout::AUDIT_DIRECTORY,
            ],
            files: contents(&world),
            live: live.collect(),
            changed_ms: intact.world.now().wall_ms,
            case,
        }
    }

    /// Runs a case.
    ///
    /// # Errors
    /// The first violation, with the case.
    pub fn run(&self, number: u64) -> Checked<Tally> {
        let (intact, case) = self.find(number);
        Attempt { intact, case: &case, config: config(intact.left, self.sabotage) }.run().map_err(|violation| {
            let seen = format!("{} (case {number}: {case:?})", violation.seen);
            crate::harness::Violation { seen, ..violation }
        })?;
        Ok(Tally { crashes: 0, dropped: 0, faults: 1 })
    }
}

/// Builds a store with a sealed segment, an active one, and a second log. In the cleanly closed store, the sealed
/// segment is the result of a merge.
fn intact(left: Shutdown) -> Checked<Intact> {
    // Build it without the injected defect.
    let mut machine = Machine::new(7, config(left, None));
    machine.open()?;
    if left == Shutdown::Journalled {
        return journalled(machine);
    }
    let seal = Step::Operation { log: 0, op: LogOp::Seal };
    machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond, append(0, 3), append(1, 1), Step::Respond])?;
    machine.run(&[seal, Step::Respond, Step::Idle])?;
    if left == Shutdown::Closed {
        let merge = Step::Merge { log: 0, place: 0, count: 2 };
        machine.run(&[
            append(0, 2),
            Step::Respond,
            seal,
            Step::Respond,
            Step::Idle,
            merge,
            Step::Respond,
            Step::Idle,
        ])?;
        ensure(machine.running().compacted.len() == 1, "two segments become one", String::new)?;
    }
    for _ in 0..3 {
        machine.run(&[append(0, 1), append(1, 1), Step::Respond])?;
    }
    match left {
        Shutdown::Closed => machine.run(&[Step::Idle]).and_then(|()| machine.close())?,
        Shutdown::KilledAtRest => machine.run(&[Step::Idle]).and_then(|()| machine.kill())?,
        Shutdown::KilledBusy | Shutdown::Journalled => machine.kill()?,
    }
    machine.world.land_strays();
    let disk = Disk::inspect(&machine.world, &machine.config)?;
    let placed = disk.segments().iter().map(|segment| {
        let found = crate::harness::checker::walk(disk.bytes(&segment.path).unwrap_or_default(), segment.record.uid);
        (segment.path.clone(), found.into_iter().map(|(at, header)| Placed { at, header }).collect())
    });
    let placed = placed.collect();
    Ok(Intact { left, world: machine.world, model: machine.model, disk, placed, framed: Vec::new() })
}

/// Two logs that share four frames. `placed` stays empty, since replay must repair any damage to the segments.
fn journalled(mut machine: Machine) -> Checked<Intact> {
    let round = [append(0, 1), append(1, 1), Step::Respond];
    let write_back = [Step::Operation { log: 0, op: LogOp::Verify }, Step::Respond];
    machine.run(
        &[&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond][..], &round, &round, &write_back, &round, &round]
            .concat(),
    )?;
    machine.kill()?;
    machine.world.land_strays();
    let disk = Disk::inspect(&machine.world, &machine.config)?;
    let framed = framed(&disk, &machine.model).unwrap_or_default();
    ensure(framed.len() == machine.model.held(), "each batch has a journal entry", || framed.len().to_string())?;
    Ok(Intact {
        left: Shutdown::Journalled,
        world: machine.world,
        model: machine.model,
        disk,
        placed: BTreeMap::new(),
        framed,
    })
}

fn framed(disk: &Disk, model: &Model) -> Option<Vec<Framed>> {
    let bytes = disk.bytes(disk.paths().find(|path| path.starts_with("journal/"))?)?;
    let header = JournalHeader::decode(bytes)?;
    let frame_at = |lsn| Frame::decode(&bytes[header.position(lsn).0 as usize..], header.salt, lsn);
    let (mut lsn, mut framed) = (header.tail, Vec::new());
    while let Some(frame) = frame_at(lsn) {
        let front = header.position(lsn).0..header.position(lsn).plus(FRAME_HEADER_BYTES).0;
        let data_end = front.end + frame.entries().map(|(entry, _)| entry.length as u64).sum::<u64>();
        let (mut at, table) = (front.end, data_end..data_end + (frame.entries().count() * ENTRY_BYTES) as u64);
        lsn += frame.bytes() as u64;
        for (entry, _) in frame.entries().filter(|(entry, _)| entry.length > 0) {
            let segment = disk.segments().iter().find(|segment| segment.record.uid == entry.uid)?;
            let log = model.logs.iter().position(|log| log.id == segment.id.log)?;
            let needs = [front.clone(), at..at + entry.length as u64, table.clone()];
            at = needs[1].end;
            framed.push(Framed { log, end: entry.end, needs, in_last_frame: frame_at(lsn).is_none() });
        }
    }
    Some(framed)
}

/// The files to damage. The manifest's come last, and from one store only, since they hardly differ between stores.
fn targets(intact: &[Intact]) -> Vec<Target> {
    let of_store = |(store, intact): (usize, &Intact)| {
        // Preallocated space that was never written is left out.
        let used = |path: &str| {
            let bytes = intact.disk.bytes(path).filter(|_| intact.left == Shutdown::Journalled)?;
            Some(bytes.iter().rposition(|byte| *byte != 0)? as u64 + 1)
        };
        let files = intact.world.files().into_iter();
        files.map(|(path, length)| Target { store, length: used(&path).unwrap_or(length), path }).collect::<Vec<_>>()
    };
    let mut files: Vec<Target> = intact.iter().enumerate().flat_map(of_store).collect();
    files.retain(|file| !file.is_manifest() || intact[file.store].left == Shutdown::KilledAtRest);
    files.sort_by_key(Target::is_manifest);
    files
}

impl Target {
    fn is_manifest(&self) -> bool {
        self.path.starts_with("manifest/")
    }

    /// The distance between truncation lengths.
    fn stride(&self) -> u64 {
        if self.length <= EVERY_LENGTH_UP_TO { 1 } else { SECTOR as u64 }
    }

    fn cases(&self) -> u64 {
        self.length * 8 + self.length.div_ceil(self.stride())
    }

    fn damage(&self, number: u64) -> Damage {
        let flips = self.length * 8;
        if number < flips { Damage::Flip(number) } else { Damage::Cut((number - flips) * self.stride()) }
    }
}

/// One damaged copy.
struct Attempt<'a> {
    intact: &'a Intact,
    case: &'a Case,
    config: Config,
}

impl Attempt<'_> {
    fn run(&self) -> Checked {
        let world = self.case.damaged(self.intact);
        let damaged = world.read_file(&self.case.path).unwrap_or_default();
        let mut machine =
            Machine::on(world, self.config.clone().check().expect("a valid configuration"), self.intact.model.clone());
        // A store with an unreadable identity must fail to open, and stay unchanged.
        machine.tolerant = self.case.has_one_copy();
        let before = machine.tolerant.then(|| contents(&machine.world));
        if !machine.start(None)? {
            let same = before.is_some_and(|before| contents(&machine.world) == before);
            return ensure(same, "a store that is refused is left as it was", || "files differ".to_owned());
        }
        machine.tolerant = false;
        let is_reported = !machine.running().report.damaged.is_empty();
        machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond])?;
        for log in 0..machine.model.logs.len() {
            self.read_each(&mut machine, log)?;
        }
        let is_cut = self.case.damages_journal() && matches!(self.case.damage, Damage::Cut(_));
        ensure(is_reported || !is_cut, "a truncated journal is reported", String::new)?;
        self.resume(&mut machine)?;
        for log in 0..machine.model.logs.len() {
            self.read_each(&mut machine, log)?;
        }
        self.nothing_is_removed(&machine)?;
        self.what_is_damaged_is_kept(&machine, &damaged)
    }

    /// Reads every batch by itself.
    fn read_each(&self, machine: &mut Machine, log: usize) -> Checked {
        for held in machine.model.logs[log].held.clone() {
            let touched = self.is_touched(machine, log, &held);
            match machine.read(log, held.first, 1)? {
                // A damaged batch with no later proof of its durability looks torn, so the log may end before it.
                Ok(read) if read.batches.is_empty() && touched && !self.is_proven(log, &held) => {
                    machine.model.log(log).held.retain(|kept| kept.first < held.first);
                    return Ok(());
                }
                Ok(read) => {
                    let promise = "nothing is cut off below what is proven to be durable";
                    ensure(!read.batches.is_empty(), promise, || format!("log {log} ends at {}", held.first))?;
                    let got = read.batches.first();
                    let right =
                        got.is_some_and(|got| (got.first(), got.payload()) == (held.first, &*held.sent.payload));
                    ensure(right, "bytes read equal bytes appended", || format!("log {log}, {}", held.first))?;
                }
                Err(ReadError::Corrupt { position, from, to, .. }) if touched => {
                    let named = from <= held.first
                        && held.first < to
                        && (self.case.damages_journal() || self.may_be_reported(position));
                    ensure(named, "what is damaged is reported with its place", || {
                        format!("log {log}, {}: {from} to {to} at {position}", held.first)
                    })?;
                }
                Err(error) => {
                    let promise = if touched { "damage is reported" } else { "what is intact can be read" };
                    return broken(promise, format!("log {log}, {}: {error}", held.first));
                }
            }
        }
        Ok(())
    }

    /// Whether the damage is in this batch.
    fn is_touched(&self, machine: &Machine, log: usize, held: &Held) -> bool {
        if let Some(framed) = self.framed(log, held) {
            return framed.is_touched(self.case.damage);
        }
        let directory = machine.model.logs[log].id.to_string();
        let is_of_log = self.case.path.starts_with(&format!("{directory}-s"));
        is_of_log && self.placed().iter().any(|placed| is_at(placed, held) && placed.is_touched(self.case.damage))
    }

    /// The batch's journal entry, if the journal is what is damaged.
    fn framed(&self, log: usize, held: &Held) -> Option<&Framed> {
        self.intact
            .framed
            .iter()
            .find(|framed| self.case.damages_journal() && (framed.log, framed.end) == (log, held.end()))
    }

    fn placed(&self) -> &[Placed] {
        self.intact.placed.get(&self.case.path).map_or(&[], Vec::as_slice)
    }

    /// Whether an error may report this position, which must be that of a damaged batch.
    fn may_be_reported(&self, position: Position) -> bool {
        self.placed().iter().any(|placed| placed.at == position && placed.is_touched(self.case.damage))
    }

    /// Whether undamaged data proves that this batch was durable.
    fn is_proven(&self, log: usize, held: &Held) -> bool {
        if let Some(framed) = self.framed(log, held) {
            return !framed.in_last_frame && matches!(self.case.damage, Damage::Flip(_));
        }
        let segments = self.intact.disk.segments();
        let record = segments.iter().find(|segment| segment.path == self.case.path).map(|segment| segment.record);
        if self.intact.left == Shutdown::Closed || !matches!(record.map(|record| record.stage), Some(Stage::Live(_))) {
            return true;
        }
        let left = self.placed().iter().filter(|placed| !placed.is_touched(self.case.damage));
        let later = left.filter(|placed| placed.header.first >= held.end());
        later.map(|placed| placed.header.durable_to).max() >= Some(held.end())
    }

    /// Gives removal a chance to run: appends, trims to the current start, idles, and reopens.
    fn resume(&self, machine: &mut Machine) -> Checked {
        let trim = |log| Step::Operation { log, op: LogOp::Trim(At::Start) };
        machine.run(&[append(0, 1), append(1, 1), Step::Respond, trim(0), trim(1), Step::Respond, Step::Idle])?;
        machine.close()?;
        ensure(machine.start(None)?, "the store opens again", || "it was refused".to_owned())?;
        machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond, Step::Idle])
    }

    fn nothing_is_removed(&self, machine: &Machine) -> Checked {
        let after = Disk::inspect(&machine.world, &machine.config)?;
        for segment in self.intact.live() {
            let known = after.segments().iter().any(|known| known.id == segment.id && known.path == segment.path);
            ensure(known && after.bytes(&segment.path).is_some(), "no live segment goes because of damage", || {
                segment.path.clone()
            })?;
        }
        Ok(())
    }

    /// Checks that a file with a damaged, provably durable batch is preserved byte for byte.
    fn what_is_damaged_is_kept(&self, machine: &Machine, damaged: &[u8]) -> Checked {
        let held = self.intact.model.logs.iter().enumerate();
        let mut held = held.flat_map(|(log, of_log)| of_log.held.iter().map(move |held| (log, held)));
        if !held.any(|(log, held)| self.is_touched(machine, log, held) && self.is_proven(log, held)) {
            return Ok(());
        }
        let end = self.placed().iter().map(Placed::content_end).max().unwrap_or(0) as usize;
        let now = machine.world.read_file(&self.case.path).unwrap_or_default();
        let end = end.min(damaged.len());
        ensure(now.get(..end) == damaged.get(..end), "what is damaged is kept as it is", || "bytes differ".to_owned())
    }
}

fn is_at(placed: &Placed, held: &Held) -> bool {
    !placed.header.is_mark() && placed.header.first == held.first
}

fn contents(world: &SimWorld) -> BTreeMap<String, Vec<u8>> {
    let files = world.files().into_iter();
    files.map(|(path, _)| (path.clone(), world.read_file(&path).unwrap_or_default())).collect()
}
