//! Checks completed responses against the model, and applies them to it.

use super::checker;
use super::machine::Machine;
use super::model::Model;
use super::running::{PendingAppend, PendingRead};
use super::violation::{Checked, broken, ensure};
use strandline::Level;
use strandline::{AppendError, LogError, ReadError, ReadResponse, Receipt};

impl Machine {
    /// Processes all completed responses. Appends come first, since an operation completes after all earlier appends.
    pub(super) fn collect(&mut self) -> Checked {
        self.collect_appends()?;
        self.collect_operations()?;
        self.collect_compactions()?;
        self.collect_logs()?;
        self.collect_waits()?;
        self.collect_reads()
    }

    fn collect_appends(&mut self) -> Checked {
        let (tolerant, model) = (self.tolerant, &mut self.model);
        let Some(running) = self.running.as_mut() else { return Ok(()) };
        let (mut outcome, receipts) = (Ok(()), &mut running.receipts);
        let mut just_failed = Vec::new();
        running.appends.retain_mut(|request| match request.reply.try_take() {
            None => true,
            Some(reply) => {
                if let Ok(receipt) = &reply {
                    receipts.insert(request.log, *receipt);
                }
                // The log accepted this batch, so it had resumed, and its end shows what survived the earlier failure.
                if let (Err(AppendError::Failed { .. }), Some(earlier), Some((_, opened))) =
                    (&reply, request.after_failed, running.opened.get(&request.log))
                {
                    model.log(request.log).resolve_failed_before(earlier + 1, opened.shared.bounds().end);
                }
                // A `Written` response overtakes earlier `Durable` ones, which may then fail in the same turn.
                let overtook = just_failed.contains(&request.log)
                    && matches!(&reply, Ok(receipt) if receipt.level == Level::Written);
                let had_failed = model.log(request.log).failed;
                model.log(request.log).failed &= !overtook;
                let checked = check_append_response(model, request, reply, tolerant);
                model.log(request.log).failed |= had_failed;
                just_failed.extend((!had_failed && model.log(request.log).failed).then_some(request.log));
                outcome = std::mem::replace(&mut outcome, Ok(())).and(checked);
                false
            }
        });
        outcome
    }

    fn collect_logs(&mut self) -> Checked {
        let (tolerant, model) = (self.tolerant, &mut self.model);
        let Some(running) = self.running.as_mut() else { return Ok(()) };
        let (mut outcome, opened, shards) = (Ok(()), &mut running.opened, running.queues.len());
        running.opening.retain_mut(|request| match request.reply.try_take() {
            None => true,
            Some(Ok(log)) => {
                // If the log was deleted after this request, the handle is stale.
                if !model.log(request.log).is_being_deleted() && !model.log(request.log).gone {
                    let shard = super::running::shard_of(&log.shared.id, shards);
                    opened.insert(request.log, (shard, log));
                    model.log(request.log).made = true;
                }
                false
            }
            Some(Err(error)) => {
                outcome = std::mem::replace(&mut outcome, Ok(())).and(check_log_error(&error, tolerant));
                false
            }
        });
        outcome
    }

    fn collect_waits(&mut self) -> Checked {
        let (tolerant, model) = (self.tolerant, &mut self.model);
        let Some(running) = self.running.as_mut() else { return Ok(()) };
        let mut outcome = Ok(());
        running.durable.retain_mut(|request| match request.reply.try_take() {
            None => true,
            Some(Ok(())) => {
                if model.log(request.log).version == request.version {
                    model.durable_through(request.log, request.end);
                }
                false
            }
            Some(Err(error)) => {
                // A truncation may fail the wait before its own response, which waits for a durable fence and footer.
                let log = model.log(request.log);
                let was_removed =
                    log.version != request.version || log.changes.iter().any(|request| request.change.drops());
                let fits = ensure(tolerant || was_removed, "what was answered becomes durable", || error.to_string());
                outcome = std::mem::replace(&mut outcome, Ok(())).and(fits);
                false
            }
        });
        outcome
    }

    fn collect_reads(&mut self) -> Checked {
        let (tolerant, model) = (self.tolerant, &mut self.model);
        let Some(running) = self.running.as_mut() else { return Ok(()) };
        let mut outcome = Ok(());
        running.reads.retain_mut(|request| match request.reply.try_take() {
            None => true,
            Some(reply) => {
                let checked = check_read_response(model, request, &reply, tolerant);
                outcome = std::mem::replace(&mut outcome, Ok(())).and(checked);
                false
            }
        });
        outcome
    }
}

fn check_append_response(
    model: &mut Model,
    request: &PendingAppend,
    reply: Result<Receipt, AppendError>,
    tolerant: bool,
) -> Checked {
    let error = match reply {
        Ok(receipt) => {
            ensure(!request.must_be_refused, "a fenced log takes no appends", || format!("{receipt:?}"))?;
            let follows = request.expected.is_none_or(|expected| expected == receipt.first);
            ensure(follows, "what follows gets the offset that it was given", || {
                format!("{receipt:?} for {:?}", request.expected)
            })?;
            return model.acknowledge(request.log, request.serial, &receipt, tolerant);
        }
        Err(error) => error,
    };
    let log = model.log(request.log);
    let refused = match &error {
        AppendError::Truncating { .. } | AppendError::Fenced { .. } => request.may_be_refused || log.fence.is_some(),
        AppendError::Deleted { .. } => log.gone || log.is_being_deleted(),
        // Earlier batches have responses by now, so the end is known, unless one of them was rejected.
        AppendError::OutOfSync { expected, end, .. } => {
            let right = log.offset_of(request.serial) == Some(*expected) && !request.may_be_refused;
            request.expected == Some(*expected) && expected != end && !right
        }
        _ => false,
    };
    ensure(tolerant || refused, "an append fails only when something failed", || error.to_string())?;
    match error {
        AppendError::Failed { failure, .. } => {
            model.fail(request.log, request.serial, failure.source.is_without_room())
        }
        AppendError::ShardGone => model.fail(request.log, request.serial, false),
        _ => model.refuse(request.log, request.serial),
    }
    Ok(())
}

fn check_log_error(error: &LogError, tolerant: bool) -> Checked {
    ensure(tolerant, "a log can be made", || error.to_string())
}

fn check_read_response(model: &mut Model, request: &PendingRead, reply: &ReadResponse, tolerant: bool) -> Checked {
    let log = model.log(request.log);
    let is_cut = log.changes.iter().any(|request| request.change.removes_data());
    if is_cut || log.version != request.version {
        // Data was removed during the read. It may see the log before or after that, but never corruption.
        let is_valid = matches!(reply, Ok(_) | Err(ReadError::OutOfRange { .. } | ReadError::Deleted { .. }));
        return ensure(tolerant || is_valid, "bytes read equal bytes appended", || format!("{reply:?}"));
    }
    match reply {
        Ok(read) => {
            let log = &model.logs[request.log];
            if request.past_durable {
                return checker::bytes_read_past_the_end_equal_bytes_sent(log, request.offset, &read.batches);
            }
            // A written batch may have become durable without a notification. Once read, it must stay.
            checker::bytes_read_past_the_end_equal_bytes_sent(log, request.offset, &read.batches)?;
            if let Some(last) = read.batches.last() {
                model.durable_through(request.log, last.end());
            }
            let log = &model.logs[request.log];
            checker::bytes_read_equal_bytes_appended(log, request.offset, &read.batches)?;
            ensure(!read.batches.is_empty() || request.offset >= request.end, "what is durable can be read", || {
                format!("log {}: a read from {} gave nothing", log.id, request.offset)
            })
        }
        Err(ReadError::Disk { .. } | ReadError::TooManyOpen { .. }) if tolerant => Ok(()),
        // A failure may have rolled back the data.
        Err(ReadError::OutOfRange { .. }) if tolerant && request.past_durable => Ok(()),
        Err(ReadError::Corrupt { from, .. })
            if model.may_lose_written && request.past_durable && *from >= request.end =>
        {
            Ok(())
        }
        Err(error) => broken("bytes read equal bytes appended", error.to_string()),
    }
}
