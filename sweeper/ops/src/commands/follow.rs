//! `dump --follow`: polls the running store through its admin socket, or else its files.

use super::dump::{Dump, Output};
use crate::cli::Globals;
use crate::client::Client;
use crate::error::OpsError;
use crate::offline_inventory::view_of_records;
use crate::request::{AdminRequest, ReadRecords};
use crate::service::{RecordsRead, no_such_topic};
use crate::store_handle::StoreHandle;
use crate::target::{Target, at};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;
use strandline::view::{ListedLog, SegmentItem, View};

const SOCKET_INTERVAL: Duration = Duration::from_millis(200);
/// Longer, because each poll reads the manifest, the journal and the active segments.
const FILES_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the record limit is reached, standard output is closed or the topic is deleted.
pub(super) fn run(dump: &Dump, globals: &Globals, view: View, output: &mut Output) -> Result<(), OpsError> {
    let root = globals.root()?;
    let mut views = vec![view];
    logs(dump, &views)?;
    if dump.range.is_none() {
        views.extend(other_drives(globals)?);
    }
    let (mut next, mut from) = (BTreeMap::new(), (!dump.from_end).then_some(dump.from));
    let mut followed = None;
    while output.left > 0 {
        let request = ReadRecords {
            topic: dump.what.clone(),
            range: dump.range,
            next: Vec::from_iter(next.clone()),
            from,
            forms: dump.forms,
        };
        let live = Client::find(root)
            .and_then(|client| StoreHandle::Socket(client).request(AdminRequest::ReadRecords(request)).ok());
        let pause = if let Some(RecordsRead { batches, topic_id, next: reached }) = live {
            if followed.replace(topic_id.clone()).is_some_and(|old| old != topic_id) {
                eprintln!("The topic was recreated; following it from its start.");
                next.clear();
                continue;
            }
            let pause = if batches.is_empty() { SOCKET_INTERVAL } else { Duration::ZERO };
            for batch in batches {
                if output.left > 0 {
                    output.batch(batch)?;
                }
            }
            next = reached;
            pause
        } else {
            // Reading the files also skips corruption, and works while the server restarts.
            for (view, log) in logs(dump, &views)? {
                let reached = match next.get(&log.id.partition.get()).copied().or(from) {
                    Some(from) if output.left > 0 => dump.print(view, &log.segments, from.max(log.start.0), output)?,
                    Some(from) => from,
                    None => end(view, &log)?,
                };
                next.insert(log.id.partition.get(), reached);
            }
            FILES_INTERVAL
        };
        // Partitions that are added later start at their beginning.
        from = Some(0);
        if output.left > 0 && is_output_closed_within(pause) {
            break;
        }
    }
    Ok(())
}

/// The files of the node's other drives.
fn other_drives(globals: &Globals) -> Result<Vec<View>, OpsError> {
    let mut views = Vec::new();
    if let Target::Drive { number, node } = Target::resolve(globals)? {
        for drive in node.drives.iter().filter(|drive| drive.number != number) {
            match drive.require() {
                Ok(path) => views.push(view_of_records(&at(globals, path))?),
                Err(error) => eprintln!("warning: {error}"),
            }
        }
    }
    Ok(views)
}

fn logs<'a>(dump: &Dump, views: &'a [View]) -> Result<Vec<(&'a View, ListedLog)>, OpsError> {
    let mut logs = Vec::new();
    for view in views {
        logs.extend(dump.logs(&view.read()?.logs, dump.range)?.into_iter().map(|log| (view, log)));
    }
    if logs.is_empty() { Err(no_such_topic(&dump.what)) } else { Ok(logs) }
}

fn end(view: &View, log: &ListedLog) -> Result<u64, OpsError> {
    let Some(last) = log.segments.last() else { return Ok(log.start.0) };
    let mut end = last.end.unwrap_or(last.base);
    view.batches(last, end, |item| {
        if let SegmentItem::Batch(batch) = item {
            end = batch.end();
        }
        ControlFlow::Continue(())
    })?;
    Ok(end.0)
}

/// Waits for `pause`, unless the reader of a pipe such as `| head` is gone.
fn is_output_closed_within(pause: Duration) -> bool {
    let (stdout, timeout) = (std::io::stdout(), Timespec::try_from(pause).unwrap_or_default());
    poll(&mut [PollFd::new(&stdout, PollFlags::empty())], Some(&timeout)).is_ok_and(|ready| ready > 0)
}
