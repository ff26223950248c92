//! Finds, creates and deletes streams. A stream exists while it has a row, so that is written last and removed first.

use crate::state::{Fork, State};
use crate::stream::{PRODUCER_PREFIX, STATE_PREFIX, Stream, decode, storage_error};
use bytes::Bytes;
use durable_streams_server::protocol::error::{Error, Result};
use durable_streams_server::protocol::offset::Offset;
use durable_streams_server::storage::{CreateStreamResult, StreamConfig};
use parking_lot::{Mutex, MutexGuard, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use strandline_embed::{AtomicWrite, Strandline, Table};

const TOPIC_PREFIX: &str = "stream-";
const MESSAGE_BYTES_MAX: usize = 10 << 20;

/// Held while streams are created or deleted, and taken before the lock of any stream. It has the next ID.
type Changing<'a> = MutexGuard<'a, u64>;

pub struct Streams {
    store: Strandline,
    table: Table,
    open: RwLock<BTreeMap<String, Arc<Mutex<Stream>>>>,
    changing: Mutex<u64>,
}

fn topic(id: u64) -> String {
    format!("{TOPIC_PREFIX}{id}")
}

impl Streams {
    pub fn open(directory: &Path) -> anyhow::Result<Streams> {
        let store = Strandline::builder(directory).message_bytes_max(MESSAGE_BYTES_MAX).open()?;
        let table = store.table("streams")?;
        let mut unused: BTreeSet<u64> =
            store.topics()?.keys().filter_map(|name| name.strip_prefix(TOPIC_PREFIX)?.parse().ok()).collect();
        let changing = Mutex::new(unused.last().map_or(0, |last| last + 1));
        let streams = Streams { store, table, open: RwLock::default(), changing };
        let mut rows = Vec::new();
        for (key, row) in streams.table.prefix(STATE_PREFIX)? {
            rows.push((String::from_utf8(key[STATE_PREFIX.len()..].to_vec())?, decode::<State>(&row)?));
        }
        // A source comes before its forks.
        rows.sort_by_key(|(_, state)| state.id);
        for (name, mut state) in rows {
            unused.remove(&state.id);
            // Reads renew it only in memory.
            state.renew();
            let log = streams.store.existing_log(&topic(state.id), 0)?;
            streams.insert(&name, Stream::new(&streams.store, &streams.table, &name, state, log))?;
        }
        for id in unused {
            streams.delete_data(id)?;
        }
        Ok(streams)
    }

    fn find(&self, name: &str) -> Result<Arc<Mutex<Stream>>> {
        self.open.read().get(name).cloned().ok_or_else(|| Error::NotFound(name.to_owned()))
    }

    fn insert(&self, name: &str, mut stream: Stream) -> Result<()> {
        if let Some(fork) = &stream.state.fork {
            let source = self.find(&fork.source)?;
            stream.inherit(&mut source.lock());
        }
        self.open.write().insert(name.to_owned(), Arc::new(Mutex::new(stream)));
        Ok(())
    }

    pub fn names(&self) -> Vec<String> {
        self.open.read().keys().cloned().collect()
    }

    /// Runs `call` on a stream that is neither deleted nor expired.
    pub fn with<T>(&self, name: &str, call: impl FnOnce(&mut Stream) -> Result<T>) -> Result<T> {
        if let Some(result) = self.if_live(name, call)? {
            return Ok(result);
        }
        Err(if self.collect(name)? { Error::NotFound(name.to_owned()) } else { Error::StreamGone(name.to_owned()) })
    }

    fn if_live<T>(&self, name: &str, call: impl FnOnce(&mut Stream) -> Result<T>) -> Result<Option<T>> {
        let stream = self.find(name)?;
        let mut stream = stream.lock();
        stream.settle()?;
        if stream.state.is_live() { call(&mut stream).map(Some) } else { Ok(None) }
    }

    /// Removes a stream that is deleted or expired and has no forks. Returns whether its name is free.
    pub fn collect(&self, name: &str) -> Result<bool> {
        self.collect_locked(&self.changing.lock(), name)
    }

    fn collect_locked(&self, _: &Changing<'_>, name: &str) -> Result<bool> {
        let mut next = name.to_owned();
        while let Ok(stream) = self.find(&next) {
            let mut stream = stream.lock();
            stream.settle()?;
            if stream.state.is_live() || stream.forks > 0 {
                break;
            }
            stream.erase()?;
            self.open.write().remove(&next);
            // Its source may have been waiting for this.
            if let Some(fork) = &stream.state.fork {
                self.find(&fork.source)?.lock().forks -= 1;
                next.clone_from(&fork.source);
            }
            self.delete_data(stream.state.id).map_err(storage_error)?;
        }
        Ok(self.find(name).is_err())
    }

    /// The topic goes last, so that the next start finds what a crash has left.
    fn delete_data(&self, id: u64) -> strandline_embed::Result<()> {
        let keys = Vec::from_iter(self.table.prefix(format!("{PRODUCER_PREFIX}{id}/"))?.into_keys());
        for some in keys.chunks(64) {
            let mut write = AtomicWrite::default();
            for key in some {
                write.delete(&self.table, key);
            }
            self.store.write(write)?;
        }
        self.store.delete_topic(&topic(id))
    }

    pub fn create(
        &self,
        name: &str,
        config: StreamConfig,
        messages: &[Bytes],
        closes: bool,
    ) -> Result<(CreateStreamResult, State)> {
        let mut state = State::new(0, config, None);
        state.is_closed |= closes;
        self.create_locked(self.changing.lock(), name, state, messages)
    }

    pub fn fork(
        &self,
        name: &str,
        source: &str,
        at: Option<&Offset>,
        mut config: StreamConfig,
    ) -> Result<CreateStreamResult> {
        let changing = self.changing.lock();
        self.collect_locked(&changing, source)?;
        let parent = self.if_live(source, |stream| Ok(stream.state.clone()))?;
        let parent = parent.ok_or_else(|| Error::ForkFromTombstone(source.to_owned()))?;
        let at = at.map_or(parent.end, |at| parent.position_of(at));
        if at.messages > parent.end.messages || at.bytes > parent.end.bytes {
            return Err(Error::ForkOffsetBeyondTail);
        }
        parent.check_type(&config.content_type)?;
        if config.ttl_seconds.is_none() && config.expires_at.is_none() {
            config.ttl_seconds = parent.config.ttl_seconds;
            config.expires_at = parent.config.expires_at;
        }
        let state = State::new(0, config, Some(Fork { source: source.to_owned(), at }));
        Ok(self.create_locked(changing, name, state, &[])?.0)
    }

    fn create_locked(
        &self,
        mut changing: Changing<'_>,
        name: &str,
        mut state: State,
        messages: &[Bytes],
    ) -> Result<(CreateStreamResult, State)> {
        if !self.collect_locked(&changing, name)? {
            return match self.if_live(name, |stream| Ok(stream.state.clone()))? {
                Some(old) if old.config == state.config && old.fork == state.fork => {
                    Ok((CreateStreamResult::AlreadyExists, old))
                }
                Some(_) => Err(Error::ConfigMismatch),
                None => Err(Error::StreamPathBlocked(name.to_owned())),
            };
        }
        // It may have expired, and gone with an earlier fork of this name.
        if let Some(fork) = &state.fork {
            self.find(&fork.source)?;
        }
        state.id = *changing;
        *changing += 1;
        let log = self.store.log(&topic(state.id), 0).map_err(storage_error)?;
        // If the write fails, the stream stays deleted, and is collected like any other.
        let mut stream = Stream::new(&self.store, &self.table, name, State { is_deleted: true, ..state.clone() }, log);
        let written = stream.write(state, messages, None).map(|()| (CreateStreamResult::Created, stream.state.clone()));
        self.insert(name, stream)?;
        written
    }
}
