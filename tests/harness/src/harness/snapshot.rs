//! Takes snapshots of a simulated store with the same steps as a real one, and restores them.

use super::machine::Machine;
use super::running::TURNS_MAX;
use super::violation::{Checked, broken};
use std::collections::BTreeMap;
use strandline::layout::{FORMAT_FILE, SNAPSHOT_FILE, SNAPSHOTS_DIRECTORY};
use strandline::manifest::segment_map::SegmentMap;
use strandline::pending::{Answer, NoResponse, Pending, pair};
use strandline::simulation::{Class, Command, Linked, Operation, OperationResult, SnapshotRequest, SnapshotResponse};
use strandline::{Offset, OperationError, Sealed, SnapshotError};
use strandline_disk::sim::{SimWorld, drive};
use strandline_disk::{Disk as _, Name, transfer};

/// A log that a snapshot holds only a prefix of, with the first missing offset and the cause.
pub type PartialLog = (usize, Offset, OperationError);

impl Machine {
    /// Takes a snapshot of these logs. Returns those that it holds only a prefix of.
    ///
    /// # Errors
    /// The first violation while it waited.
    pub fn snapshot(&mut self, name: &str, logs: &[usize]) -> Checked<Result<Vec<PartialLog>, SnapshotError>> {
        let name = Name::new(name).expect("a plain name");
        let begun = self.snapshot_request(|reply| SnapshotRequest::Begin { name: name.clone(), reply })?;
        if let Err(error) = begun {
            return Ok(Err(error));
        }
        let (mut records, mut partial_logs) = (BTreeMap::new(), Vec::new());
        for log in logs {
            let sealed: OperationResult<Sealed> =
                self.log_request(*log, |reply| Operation::Seal { at: None, reply })?;
            let linked: OperationResult<Linked> = self.log_request(*log, |reply| Operation::Link {
                snapshot: name.clone(),
                earlier: SegmentMap::default(),
                reply,
            })?;
            match linked {
                Ok(linked) => {
                    partial_logs.extend(linked.incomplete_reason(sealed).map(|why| (*log, linked.end, why)));
                    records.insert(self.model.logs[*log].id.clone(), linked.record);
                }
                Err(error) => return Ok(Err(SnapshotError::Operation(error))),
            }
        }
        let ended = self.snapshot_request(|reply| SnapshotRequest::End {
            name: name.clone(),
            logs: records,
            stale: Vec::new(),
            reply,
        })?;
        Ok(ended.map(|()| partial_logs))
    }

    fn snapshot_request(
        &mut self,
        request: impl FnOnce(Answer<SnapshotResponse>) -> SnapshotRequest,
    ) -> Checked<SnapshotResponse> {
        let (reply, pending) = pair();
        let queue = self.running().queues[0].clone();
        let admitted = queue.admit(Class::Control).unwrap_or_else(|_| panic!("the queue is full"));
        queue.push(Command::Snapshot { request: request(reply), admitted });
        self.until(pending)
    }

    fn log_request<T: NoResponse>(&mut self, log: usize, operation: impl FnOnce(Answer<T>) -> Operation) -> Checked<T> {
        let (reply, pending) = pair();
        assert!(self.running().try_submit(log, operation(reply)), "the queue is full");
        self.until(pending)
    }

    fn until<T: NoResponse>(&mut self, mut pending: Pending<T>) -> Checked<T> {
        for _ in 0..TURNS_MAX {
            if let Some(reply) = pending.try_take() {
                return Ok(reply);
            }
            self.turn()?;
        }
        broken("every command is answered", "a step of a snapshot")
    }
}

/// Restores a snapshot into a new world. Returns `None` if the snapshot is incomplete.
#[must_use]
pub fn restored(world: &SimWorld, name: &str) -> Option<SimWorld> {
    let prefix = format!("{SNAPSHOTS_DIRECTORY}/{name}/");
    world.read_file(&format!("{prefix}{SNAPSHOT_FILE}"))?;
    let own = SimWorld::new(1);
    for (path, _) in world.files() {
        let Some(below) = path.strip_prefix(&prefix) else { continue };
        let below = if below == SNAPSHOT_FILE { FORMAT_FILE } else { below };
        own.put_file(below, &world.read_file(&path).unwrap_or_default());
    }
    Some(own)
}

/// Creates a hard link to a segment's data file, as an external program might.
///
/// # Panics
/// If the file is missing, or this was called before.
pub fn hard_link_segment(world: &SimWorld, segment: &str) {
    let disk = world.open();
    let (root, name) = (disk.root(), |text: &str| Name::new(text).expect("a plain name"));
    let linked = drive(&disk, async {
        let from = transfer::open_directory(&disk, &root, &name(segment)).await?;
        let to = transfer::open_or_create_directory(&disk, &root, &name("aside")).await?;
        transfer::link(&disk, (&from, &name("data.0")), (&to, &name("another"))).await
    });
    linked.expect("linked");
}
