//! TCP between processes, with sockets that do not block. An address is just a port, and a send always has space.
//!
//! Each process has a [`Link`]. What it sends or receives while that is cut arrives once the link is back, as after a
//! retransmission.

use super::calls::Argument;
use super::descriptors::{self, Object};
use super::scheduler::{self, Event, Process};
use super::{Global, Result, epoll};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

const RETRANSMISSION_TIME: Duration = Duration::from_millis(200);

/// How a process is connected to the others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    /// Both ends add theirs to the time of a segment.
    pub delay: Duration,
    pub is_cut: bool,
}

impl Default for Link {
    fn default() -> Link {
        Link { delay: Duration::from_micros(50), is_cut: false }
    }
}

enum Segment {
    /// The socket that connects.
    Open(usize),
    /// The socket that has accepted.
    Accepted(usize),
    Data(Vec<u8>),
    End,
    Reset,
}

struct Socket {
    process: Process,
    /// `None` until it is accepted, and once it is closed.
    descriptor: Option<i32>,
    peer: Option<usize>,
    /// When the last segment that it has sent arrives.
    sent_until: Duration,
    backlog: VecDeque<usize>,
    received: VecDeque<u8>,
    has_ended: bool,
    error: i32,
}

struct Flight {
    from: usize,
    sender: Process,
    to: usize,
    segment: Segment,
}

struct Network {
    sockets: BTreeMap<usize, Socket>,
    listeners: BTreeMap<u16, usize>,
    links: BTreeMap<Process, Link>,
    /// By their time of arrival, and then in the order in which they were sent.
    flights: BTreeMap<(Duration, usize), Flight>,
    /// The segments that a cut link holds up, in order.
    held: Vec<Flight>,
    count: usize,
    connections: usize,
}

static NETWORK: Global<Network> = Global::new(Network {
    sockets: BTreeMap::new(),
    listeners: BTreeMap::new(),
    links: BTreeMap::new(),
    flights: BTreeMap::new(),
    held: Vec::new(),
    count: 0,
    connections: 0,
});

/// Starts the thread that delivers the segments.
pub(crate) fn start() {
    Process::HOST.spawn(|| {
        loop {
            let now = scheduler::now();
            let (changed, next) = NETWORK.with(|network| network.deliver(now));
            for descriptor in changed {
                epoll::notify(descriptor);
            }
            scheduler::wait(&[Event::Network], next);
        }
    });
}

pub(crate) fn set_link(process: Process, link: Link) {
    NETWORK.with(|network| network.links.insert(process, link));
}

/// How many connections were ever accepted.
pub(crate) fn connections() -> usize {
    NETWORK.with(|network| network.connections)
}

impl Network {
    fn create(&mut self, process: Process) -> usize {
        self.count += 1;
        let socket = Socket {
            process,
            descriptor: None,
            peer: None,
            sent_until: Duration::ZERO,
            backlog: VecDeque::new(),
            received: VecDeque::new(),
            has_ended: false,
            error: 0,
        };
        self.sockets.insert(self.count, socket);
        self.count
    }

    fn socket(&mut self, id: usize) -> &mut Socket {
        self.sockets.get_mut(&id).expect("it is open")
    }

    fn link(&self, process: Process) -> Link {
        self.links.get(&process).copied().unwrap_or_default()
    }

    fn send(&mut self, now: Duration, from: usize, to: usize, segment: Segment) {
        let sender = self.socket(from).process;
        let receiver = self.sockets.get(&to).map_or(sender, |socket| socket.process);
        let arrival = (now + self.link(sender).delay + self.link(receiver).delay).max(self.socket(from).sent_until);
        self.socket(from).sent_until = arrival;
        self.count += 1;
        self.flights.insert((arrival, self.count), Flight { from, sender, to, segment });
    }

    /// Returns the descriptors that have changed, and when to call again.
    fn deliver(&mut self, now: Duration) -> (Vec<i32>, Option<Duration>) {
        let mut due = std::mem::take(&mut self.held);
        due.extend(self.flights.extract_if(..=(now, usize::MAX), |_, _| true).map(|(_, flight)| flight));
        let mut changed = Vec::new();
        for flight in due {
            let receiver = self.sockets.get(&flight.to).map(|socket| socket.process);
            if self.link(flight.sender).is_cut || receiver.is_some_and(|process| self.link(process).is_cut) {
                self.held.push(flight);
            } else {
                changed.extend(self.receive(now, flight));
            }
        }
        let retry = (!self.held.is_empty()).then(|| now + RETRANSMISSION_TIME);
        (changed, self.flights.keys().next().map(|(arrival, _)| *arrival).into_iter().chain(retry).min())
    }

    fn receive(&mut self, now: Duration, Flight { from, to, segment, .. }: Flight) -> Option<i32> {
        let Some(socket) = self.sockets.get_mut(&to) else {
            let sender = self.sockets.get_mut(&from).filter(|_| !matches!(segment, Segment::End | Segment::Reset))?;
            sender.error = if matches!(segment, Segment::Open(_)) { libc::ECONNREFUSED } else { libc::ECONNRESET };
            return sender.descriptor;
        };
        let descriptor = socket.descriptor;
        match segment {
            Segment::Open(client) => {
                let process = socket.process;
                let server = self.create(process);
                self.socket(server).peer = Some(client);
                self.socket(to).backlog.push_back(server);
                self.send(now, server, client, Segment::Accepted(server));
                self.connections += 1;
            }
            Segment::Accepted(server) => socket.peer = Some(server),
            Segment::Data(bytes) => socket.received.extend(bytes),
            Segment::End => socket.has_ended = true,
            Segment::Reset => socket.error = libc::ECONNRESET,
        }
        descriptor
    }

    fn close(&mut self, now: Duration, id: usize, last: Segment) {
        if let Some(peer) = self.socket(id).peer {
            self.send(now, id, peer, last);
        }
        self.listeners.retain(|_, listener| *listener != id);
        for waiting in self.sockets.remove(&id).expect("it is open").backlog {
            self.close(now, waiting, Segment::Reset);
        }
    }
}

/// Runs a call that may send, and wakes the thread that delivers.
fn with<R>(access: impl FnOnce(&mut Network, Duration) -> R) -> R {
    let now = scheduler::now();
    let result = NETWORK.with(|network| access(network, now));
    scheduler::wake(Event::Network, 1);
    result
}

fn open(id: usize) -> i64 {
    let descriptor = descriptors::insert(Object::Socket(id));
    NETWORK.with(|network| network.socket(id).descriptor = Some(descriptor as i32));
    descriptor
}

pub(super) fn create() -> i64 {
    let process = Process::current();
    open(NETWORK.with(|network| network.create(process)))
}

pub(super) fn close(id: usize) {
    with(|network, now| network.close(now, id, Segment::End));
}

pub(super) fn events(id: usize) -> i32 {
    NETWORK.with(|network| {
        let socket = network.socket(id);
        let flags = [
            (!socket.received.is_empty() || !socket.backlog.is_empty(), libc::EPOLLIN),
            (socket.peer.is_some(), libc::EPOLLOUT),
            (socket.has_ended, libc::EPOLLIN | libc::EPOLLRDHUP),
            (socket.error != 0, libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLERR | libc::EPOLLHUP),
        ];
        flags.iter().filter(|(applies, _)| *applies).fold(0, |all, (_, flag)| all | flag)
    })
}

fn send(id: usize, bytes: Vec<u8>) -> Result {
    with(|network, now| {
        let Socket { peer: Some(peer), error: 0, .. } = *network.socket(id) else { return Err(libc::EPIPE) };
        let count = bytes.len() as i64;
        network.send(now, id, peer, Segment::Data(bytes));
        Ok(count)
    })
}

fn receive(id: usize, buffer: &mut [u8]) -> Result {
    NETWORK.with(|network| {
        let socket = network.socket(id);
        let count = buffer.len().min(socket.received.len());
        match count {
            0 if socket.error != 0 => Err(socket.error),
            0 if !socket.has_ended => Err(libc::EAGAIN),
            _ => std::io::Read::read_exact(&mut socket.received, &mut buffer[..count])
                .map(|()| count as i64)
                .or(Err(libc::EIO)),
        }
    })
}

/// A system call on the socket `id`.
pub(super) fn simulate(id: usize, number: i64, [_, b, c, d, ..]: [Argument; 6]) -> Result {
    let port = || b.read::<libc::sockaddr_in>().map(|address| u16::from_be(address.sin_port)).ok_or(libc::EFAULT);
    let write_address = || {
        b.output::<libc::sockaddr_in>().sin_family = libc::AF_INET as u16;
        *c.output() = size_of::<libc::sockaddr_in>() as u32;
    };
    match number {
        libc::SYS_bind => {
            let port = port()?;
            let earlier = NETWORK.with(|network| network.listeners.insert(port, id));
            assert!(earlier.is_none(), "port {port} is in use");
        }
        libc::SYS_connect => {
            let port = port()?;
            // No socket has the ID 0, so that refuses.
            with(|network, now| {
                network.send(now, id, network.listeners.get(&port).copied().unwrap_or(0), Segment::Open(id))
            });
            return Err(libc::EINPROGRESS);
        }
        libc::SYS_accept4 => {
            let accepted = NETWORK.with(|network| network.socket(id).backlog.pop_front()).ok_or(libc::EAGAIN)?;
            write_address();
            return Ok(open(accepted));
        }
        libc::SYS_getsockopt if c.int() == libc::SO_ERROR => {
            *d.output() = NETWORK.with(|network| network.socket(id).error)
        }
        libc::SYS_read | libc::SYS_recvfrom => return receive(id, b.items_mut(c.size())),
        libc::SYS_write | libc::SYS_sendto => return send(id, b.bytes(c.size()).to_vec()),
        libc::SYS_writev => return send(id, b.buffers(c.size()).concat()),
        libc::SYS_sendmsg => return send(id, b.message().concat()),
        libc::SYS_listen | libc::SYS_setsockopt | libc::SYS_shutdown => {}
        _ => panic!("system call {number} is not simulated for sockets"),
    }
    Ok(0)
}
