//! The table of open descriptors, and `poll`.

use super::drive::{self, Place};
use super::scheduler::{self, Event, Process};
use super::{Global, Result, epoll, net};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Higher than any real descriptor, so that Linux refuses to map one.
const FIRST: i32 = 100_000;

/// An open file or directory.
pub(crate) struct Open {
    pub place: Place,
    pub flags: i32,
    pub position: Cell<usize>,
    /// The last name that a listing has returned.
    pub listed: RefCell<String>,
    pub has_lock: Cell<bool>,
}

impl Drop for Open {
    fn drop(&mut self) {
        drive::release(self.place);
    }
}

#[derive(Clone)]
pub(crate) enum Object {
    Counter(u64),
    Timer(Option<Duration>),
    File(Rc<Open>),
    Socket(usize),
    Epoll(usize),
}

static TABLE: Global<BTreeMap<i32, (Process, Object)>> = Global::new(BTreeMap::new());

pub(crate) fn insert(object: Object) -> i64 {
    insert_for(Process::current(), object)
}

pub(crate) fn insert_for(owner: Process, object: Object) -> i64 {
    TABLE.with(|table| {
        let number = table.last_key_value().map_or(FIRST, |(last, _)| last + 1);
        table.insert(number, (owner, object));
        number.into()
    })
}

pub(crate) fn get(number: i32) -> Result<Object> {
    TABLE.with(|table| table.get(&number).map(|(_, object)| object.clone()).ok_or(libc::EBADF))
}

/// Do not keep the result across a wait, or a killed thread would keep the file open.
pub(crate) fn file(number: i32) -> Result<Rc<Open>> {
    if let Object::File(open) = get(number)? { Ok(open) } else { Err(libc::EINVAL) }
}

pub(crate) fn set(number: i32, object: Object) {
    TABLE.with(|table| table.get_mut(&number).expect("it is open").1 = object);
    scheduler::wake(Event::Descriptor(number), usize::MAX);
    epoll::notify(number);
}

pub(crate) fn close(number: i32) -> Result<()> {
    let (_, object) = TABLE.with(|table| table.remove(&number)).ok_or(libc::EBADF)?;
    epoll::forget(number);
    if let Object::Socket(socket) = object {
        net::close(socket);
    }
    Ok(())
}

pub(crate) fn of(process: Process) -> Vec<i32> {
    TABLE.with(|table| table.iter().filter(|(_, (owner, _))| *owner == process).map(|(number, _)| *number).collect())
}

/// Every lock is exclusive, and none is waited for.
pub(crate) fn lock(number: i32, operation: i32) -> Result<()> {
    let own = file(number)?;
    own.has_lock.set(false);
    if operation & libc::LOCK_UN != 0 {
        return Ok(());
    }
    let holds =
        |object: &Object| matches!(object, Object::File(open) if open.place == own.place && open.has_lock.get());
    if TABLE.with(|table| table.values().any(|(_, object)| holds(object))) {
        return Err(libc::EWOULDBLOCK);
    }
    own.has_lock.set(true);
    Ok(())
}

pub(crate) fn poll(watched: &mut [libc::pollfd], deadline: Option<Duration>) -> Result {
    loop {
        let now = scheduler::now();
        let mut until = deadline;
        let mut events = Vec::new();
        for entry in &mut *watched {
            entry.revents = 0;
            match get(entry.fd)? {
                Object::Counter(0) | Object::Timer(None) => events.push(Event::Descriptor(entry.fd)),
                Object::Timer(Some(due)) if due > now => until = Some(until.unwrap_or(due).min(due)),
                _ => entry.revents = entry.events,
            }
        }
        let ready = watched.iter().filter(|entry| entry.revents != 0).count();
        if ready > 0 || deadline.is_some_and(|deadline| deadline <= now) {
            return Ok(ready as i64);
        }
        scheduler::wait(&events, until);
    }
}
