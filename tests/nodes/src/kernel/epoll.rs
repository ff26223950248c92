//! Edge-triggered `epoll`, for sockets and eventfds.

use super::calls::Argument;
use super::descriptors::{self, Object};
use super::scheduler::{self, Event};
use super::{Global, Result, net};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Default)]
struct State {
    count: usize,
    /// By descriptor and instance: the data of its events.
    watches: BTreeMap<(i32, usize), u64>,
    /// By instance: the descriptors that have changed since its last wait.
    changed: BTreeSet<(usize, i32)>,
}

static STATE: Global<State> = Global::new(State { count: 0, watches: BTreeMap::new(), changed: BTreeSet::new() });

pub(super) fn create() -> i64 {
    descriptors::insert(Object::Epoll(STATE.with(|state| {
        state.count += 1;
        state.count
    })))
}

fn instance(descriptor: Argument) -> Result<usize> {
    if let Object::Epoll(instance) = descriptors::get(descriptor.int())? { Ok(instance) } else { Err(libc::EINVAL) }
}

pub(super) fn control(epoll: Argument, operation: i32, descriptor: i32, event: Argument) -> Result<()> {
    let instance = instance(epoll)?;
    if operation == libc::EPOLL_CTL_DEL {
        STATE.with(|state| state.watches.remove(&(descriptor, instance)));
        return Ok(());
    }
    let data = event.read::<libc::epoll_event>().ok_or(libc::EFAULT)?.u64;
    STATE.with(|state| state.watches.insert((descriptor, instance), data));
    notify(descriptor);
    Ok(())
}

/// Call it when a descriptor may have become ready.
pub(super) fn notify(descriptor: i32) {
    let instances = STATE.with(|State { watches, changed, .. }| {
        let instances =
            Vec::from_iter(watches.range((descriptor, 0)..(descriptor + 1, 0)).map(|((_, instance), _)| *instance));
        changed.extend(instances.iter().map(|instance| (*instance, descriptor)));
        instances
    });
    for instance in instances {
        scheduler::wake(Event::Epoll(instance), usize::MAX);
    }
}

/// Call it when a descriptor is closed, since its number is used again.
pub(super) fn forget(descriptor: i32) {
    STATE.with(|state| state.watches.extract_if((descriptor, 0)..(descriptor + 1, 0), |_, _| true).count());
}

fn events_of(descriptor: i32) -> i32 {
    match descriptors::get(descriptor) {
        Ok(Object::Counter(1..)) => libc::EPOLLIN,
        Ok(Object::Socket(socket)) => net::events(socket),
        _ => 0,
    }
}

pub(super) fn wait(epoll: Argument, output: &mut [libc::epoll_event], timeout_ms: i32) -> Result {
    let instance = instance(epoll)?;
    let deadline = u64::try_from(timeout_ms).ok().map(|ms| scheduler::now() + Duration::from_millis(ms));
    loop {
        let mut count = 0;
        let own = (instance, 0)..(instance + 1, 0);
        while count < output.len()
            && let Some((_, descriptor)) = STATE.with(|state| state.changed.extract_if(own.clone(), |_| true).next())
        {
            let events = events_of(descriptor) as u32;
            if let Some(data) =
                STATE.with(|state| state.watches.get(&(descriptor, instance)).copied()).filter(|_| events != 0)
            {
                output[count] = libc::epoll_event { events, u64: data };
                count += 1;
            }
        }
        if count > 0 || deadline.is_some_and(|deadline| deadline <= scheduler::now()) {
            return Ok(count as i64);
        }
        scheduler::wait(&[Event::Epoll(instance)], deadline);
    }
}
