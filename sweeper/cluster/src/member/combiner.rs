//! Combines concurrent calls of `append_once` into one atomic write for each placement group.
//!
//! Most of the cost of a replicated atomic write is its links and its decision, whatever its size. Calls that wait while
//! earlier writes are in flight therefore share the next one.

use crate::error::unavailable;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeMap, HashSet};
use std::convert::Infallible;
use strandline_embed::{AtomicWrite, Batch, Error, ErrorReport, Log, Strandline, Table};
use tokio::sync::{mpsc, oneshot};

/// With a second write, a call need not wait for the replicas' round trips of the first. More would make each smaller.
const WRITES_IN_FLIGHT_MAX: usize = 2;
/// The receipts of a write are one batch, which this keeps at about 16 KiB.
const CALLS_PER_WRITE_MAX: usize = 256;
/// The member's own task compresses and encrypts a combined write, so a larger call is written by its caller.
const CALL_BYTES_MAX: usize = 64 << 10;
const WRITE_BYTES_MAX: usize = 1 << 20;

/// The appends of one producer, with their receipt.
pub(crate) struct Call {
    pub table: Table,
    /// The table's epoch when the call began. It may lack the receipts of a later leader.
    pub epoch: u64,
    pub key: Vec<u8>,
    /// The producer's previous receipt, which the table must still have.
    pub row: Option<Vec<u8>>,
    /// The start of the new one.
    pub receipt: Vec<u8>,
    pub appends: Vec<(Log, Batch)>,
}

impl Call {
    fn bytes(&self) -> usize {
        self.appends.iter().map(|(_, batch)| batch.payload_bytes()).sum()
    }
}

struct Waiting {
    call: Call,
    /// Gets the first offset of each append.
    reply: oneshot::Sender<Result<Vec<u64>, Error>>,
}

/// The calls of one placement group.
#[derive(Default)]
struct Queue {
    waiting: Vec<Waiting>,
    in_flight: usize,
}

impl Queue {
    /// The calls of the next write. Two attempts of one producer would both pass its condition, so they never share one.
    fn take(&mut self) -> Vec<Waiting> {
        self.waiting.retain(|waiting| !waiting.reply.is_closed());
        let mut keys = HashSet::new();
        let mut bytes = 0;
        let taken = self.waiting.extract_if(.., |Waiting { call, .. }| {
            bytes += call.bytes();
            bytes <= WRITE_BYTES_MAX && keys.insert(call.key.clone())
        });
        taken.take(CALLS_PER_WRITE_MAX).collect()
    }
}

pub(crate) struct Combiner(mpsc::UnboundedSender<Waiting>);

/// The calls that [`Calls::serve`] has yet to take. They fail once this is dropped.
pub(crate) struct Calls(mpsc::UnboundedReceiver<Waiting>);

impl Combiner {
    pub(crate) fn new() -> (Combiner, Calls) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Combiner(sender), Calls(receiver))
    }

    pub(crate) async fn write(&self, store: &Strandline, call: Call) -> Result<Vec<u64>, Error> {
        if call.bytes() > CALL_BYTES_MAX {
            return write(store, [&call]).await;
        }
        let (reply, response) = oneshot::channel();
        self.0.send(Waiting { call, reply }).map_err(|_| unavailable("it has stopped"))?;
        response.await.map_err(|_| unavailable("it has stopped during the write").in_doubt())?
    }
}

impl Calls {
    pub(crate) async fn serve(mut self, store: &Strandline) -> Infallible {
        // By the name of the group's table.
        let mut queues = BTreeMap::<String, Queue>::new();
        let mut writes = FuturesUnordered::new();
        let mut arrived = Vec::new();
        loop {
            tokio::select! {
                biased;
                Some(name) = writes.next() => queues.get_mut(&name).expect("it has a write").in_flight -= 1,
                1.. = self.0.recv_many(&mut arrived, usize::MAX) => {}
                else => std::future::pending().await,
            }
            for waiting in arrived.drain(..) {
                queues.entry(waiting.call.table.log().topic()).or_default().waiting.push(waiting);
            }
            queues.retain(|name, queue| {
                while queue.in_flight < WRITES_IN_FLIGHT_MAX && !queue.waiting.is_empty() {
                    let (name, calls) = (name.clone(), queue.take());
                    queue.in_flight += 1;
                    writes.push(async move {
                        write_together(store, calls).await;
                        name
                    });
                }
                queue.in_flight > 0
            });
        }
    }
}

async fn write_together(store: &Strandline, calls: Vec<Waiting>) {
    let Some(first) = calls.first() else { return };
    // A placement group may have been deleted and created again.
    let is_one_table =
        calls.iter().all(|other| other.call.table.log().engine().is_same(first.call.table.log().engine()));
    if calls.len() > 1 && is_one_table {
        match write(store, calls.iter().map(|waiting| &waiting.call)).await {
            Ok(offsets) => {
                let mut offsets = offsets.into_iter();
                for Waiting { call, reply } in calls {
                    _ = reply.send(Ok(offsets.by_ref().take(call.appends.len()).collect()));
                }
                return;
            }
            Err(error) if error.may_have_taken_effect() => {
                for waiting in calls {
                    _ = waiting.reply.send(Err(ErrorReport::from(&error).into()));
                }
                return;
            }
            // Nothing was written. The cause may concern only one of the calls, so each gets its own outcome.
            Err(_) => {}
        }
    }
    let alone = calls.into_iter().map(async |Waiting { call, reply }| _ = reply.send(write(store, [&call]).await));
    join_all(alone).await;
}

fn write<'a>(
    store: &Strandline,
    calls: impl IntoIterator<Item = &'a Call>,
) -> impl Future<Output = Result<Vec<u64>, Error>> {
    let mut write = AtomicWrite::default();
    for Call { table, epoch, key, row, receipt, appends } in calls {
        for (log, batch) in appends {
            write.append(log, batch.clone());
        }
        write.expect_epoch(table, *epoch).expect_row(table, key, row.as_deref()).put_receipt(table, key, receipt);
    }
    async { Ok(store.write_async(write).await?.into_iter().map(|offsets| offsets.start).collect()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_embed::{ErrorKind, Policy, Record};

    #[tokio::test]
    async fn concurrent_calls_share_writes_and_each_has_its_own_outcome() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = Strandline::builder(directory.path().join("data")).open_async().await.expect("opened");
        let table = store.table_async("receipts").await.expect("opened");
        let log = store.log_async("jobs", 0).await.expect("created");
        store.become_leader_of_async(&[(&table.log(), 2, &[][..]), (&log, 2, &[])]).await.expect("promoted");
        let call = |producer: u8, row: Option<&str>| {
            let mut batch = log.batch();
            batch.push(&Record::new(&[producer])).expect("it fits");
            let (key, row) = (vec![producer], row.map(Vec::from));
            Call {
                table: table.clone(),
                epoch: 2,
                key,
                row,
                receipt: Vec::new(),
                appends: vec![(log.clone(), batch); 2],
            }
        };
        let (combiner, calls) = Combiner::new();
        let write_all =
            async |calls: Vec<Call>| join_all(calls.into_iter().map(|call| combiner.write(&store, call))).await;
        let test = async {
            // Producer 7 repeats its call while the first attempt is waiting.
            let mut results = write_all((0..50).chain([7]).map(|producer| call(producer, None)).collect()).await;
            assert_eq!(results.pop().expect("a result").expect_err("it is a repetition").kind(), ErrorKind::Conflict);
            for (producer, offsets) in (0..).zip(results) {
                let offsets = offsets.expect("it is stored");
                let receipt = Vec::from_iter(offsets.iter().flat_map(|offset| offset.to_be_bytes()));
                assert_eq!(table.get_async([producer]).await.expect("read"), Some(receipt));
                for offset in offsets {
                    assert_eq!(log.read_async(offset, 1, 1).await.expect("read")[0].value(), Some(&[producer][..]));
                }
            }
            let receipts = table.log().engine().read(strandline::Offset(0), 1 << 20).await.expect("read");
            assert_eq!(receipts.batches.len(), 1, "the calls have shared one write");

            // It has waited while another member led, which may have stored it.
            let error = combiner.write(&store, Call { epoch: 1, ..call(59, None) }).await.expect_err("it is outdated");
            assert!(error.kind() == ErrorKind::NotLeader && !error.may_have_taken_effect(), "{error}");

            let results = write_all(vec![call(60, None), call(61, Some("outdated")), call(62, None)]).await;
            let kinds = Vec::from_iter(results.iter().map(|result| result.as_ref().err().map(Error::kind)));
            assert_eq!(kinds, [None, Some(ErrorKind::Conflict), None]);
            assert_eq!(log.offsets().end, 2 * 52);

            let policy = Policy::default().with_backlog_max_bytes(64 << 10);
            let queue = store.create_queue_async("queue", 1, &policy, &["workers"]).await.expect("created").remove(0);
            let mut batch = queue.batch();
            batch.push(&Record::new(&[0; 40 << 10])).expect("it fits");
            let job = |producer| Call { appends: vec![(queue.clone(), batch.clone())], ..call(producer, None) };
            let results = write_all((70..80).map(job).collect()).await;
            let refused = results.iter().filter_map(|result| result.as_ref().err());
            assert_eq!(Vec::from_iter(refused.map(Error::kind)), [ErrorKind::BacklogFull; 8]);
        };
        tokio::select! {
            never = calls.serve(&store) => match never {},
            () = test => {}
        }
        let error = combiner.write(&store, call(63, None)).await.expect_err("nothing serves it");
        assert!(error.kind() == ErrorKind::Unavailable && !error.may_have_taken_effect());
    }
}
