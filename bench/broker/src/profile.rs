//! What a connection has shown about its client. Metadata depends on it, because no single description of a bad drive
//! suits every client.

use crate::frame::Frame;
use crate::shape;
use antidote::{Mutex, MutexGuard};
use bytes::Buf;
use kafka_protocol::messages::ApiKey;
use std::cell::Cell;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The first version of ApiVersions that names the client's software.
const NAMES_SOFTWARE: i16 = 3;
/// The version of Metadata that kafkajs sends.
const KAFKAJS_METADATA: i16 = 6;

/// A client library, as far as Metadata has to tell them apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Software {
    FranzGo,
    Sarama,
    /// Or another client that has no software name and sends the same version of Metadata.
    Kafkajs,
    /// Versions 2.4 to 2.6, which ignore a change of leader within a leader epoch.
    OldLibrdkafka,
    Other,
}

/// What a connection is used for. It can have both roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    Producer,
    /// It has sent a request that a producer does not need, so its client may have to read a full drive.
    Other,
}

/// A hash of an IP address and a client ID, which can be long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Application(u64);

/// The roles of franz-go's open connections. It sends Produce and Metadata on different ones, so they count together.
///
/// Unrelated applications can share an address and a client ID. A franz-go consumer recovers from that, since it
/// requests offsets even for a partition without a leader, and so gets [`Role::Other`]. Other consumers might wait
/// forever, so their connections count singly.
#[derive(Debug, Default)]
pub(crate) struct Applications {
    hasher: RandomState,
    /// Holds no count of zero.
    connections: Mutex<HashMap<(Application, Role), usize>>,
}

impl Applications {
    fn connections(&self) -> MutexGuard<'_, HashMap<(Application, Role), usize>> {
        self.connections.lock()
    }
}

/// The client ID and the software in an ApiVersions request.
struct Greeting<'a> {
    client: &'a [u8],
    name: &'a [u8],
    version: &'a [u8],
}

impl<'a> Greeting<'a> {
    /// Also reads versions that are too new, since franz-go does not repeat such a request. They start the same way.
    fn read(frame: &'a Frame) -> Option<Greeting<'a>> {
        if frame.version < NAMES_SOFTWARE {
            return None;
        }
        let mut client = frame.client.as_bytes();
        let mut rest = &frame.body[..];
        // The body of an unsupported request still starts with the end of its header.
        if shape::of(ApiKey::ApiVersions, frame.version).is_none() {
            let length = rest.try_get_i16().ok()?.max(0).unsigned_abs();
            client = rest.split_off(..usize::from(length))?;
            shape::skip_tags(&mut rest)?;
        }
        Some(Greeting { client, name: short_string(&mut rest)?, version: short_string(&mut rest)? })
    }

    fn software(&self) -> Software {
        let is_librdkafka = self.name == b"librdkafka" || self.name.starts_with(b"confluent-kafka-");
        let is_old = [b"2.4.", b"2.5.", b"2.6."].iter().any(|release| self.version.starts_with(*release));
        match self.name {
            b"kgo" => Software::FranzGo,
            b"sarama" => Software::Sarama,
            _ if is_librdkafka && is_old => Software::OldLibrdkafka,
            _ => Software::Other,
        }
    }
}

/// Reads a compact string whose length fits in one byte.
fn short_string<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_u8().ok().filter(|length| *length < 0x80)?.checked_sub(1)?;
    bytes.split_off(..usize::from(length))
}

/// One connection's software and roles.
#[derive(Default)]
pub(crate) struct Profile {
    applications: Arc<Applications>,
    address: Option<IpAddr>,
    /// Set only for franz-go, and only before the first role, so that `drop` removes exactly what `add_role` counted.
    application: Cell<Option<Application>>,
    named_software: Cell<Option<Software>>,
    producer_since: Cell<Option<Instant>>,
    other_since: Cell<Option<Instant>>,
}

impl Profile {
    pub(crate) fn new(applications: Arc<Applications>, address: IpAddr) -> Profile {
        let mut profile = Profile::default();
        profile.applications = applications;
        profile.address = Some(address);
        profile
    }

    /// Takes the software from an ApiVersions request. A request without a readable name changes nothing.
    pub(crate) fn identify(&self, frame: &Frame) {
        let Some(greeting) = Greeting::read(frame) else { return };
        let software = greeting.software();
        self.named_software.set(Some(software));
        if software == Software::FranzGo && !self.has_role(Role::Producer) && !self.has_role(Role::Other) {
            let hash = self.applications.hasher.hash_one((self.address, greeting.client));
            self.application.set(Some(Application(hash)));
        }
    }

    /// The sender of a Metadata request. If it has not named its software, this is a guess.
    pub(crate) fn software(&self, metadata: &Frame) -> Software {
        match self.named_software.get() {
            Some(software) => software,
            None if metadata.client == "sarama" => Software::Sarama,
            None if metadata.version == KAFKAJS_METADATA => Software::Kafkajs,
            None => Software::Other,
        }
    }

    pub(crate) fn add_role(&self, role: Role) {
        if self.has_role(role) {
            return;
        }
        self.since(role).set(Some(Instant::now()));
        if let Some(application) = self.application.get() {
            *self.applications.connections().entry((application, role)).or_default() += 1;
        }
    }

    /// Whether the client has produced and done nothing else, so that it does not need to read a full drive.
    pub(crate) fn only_produces(&self) -> bool {
        let Some(application) = self.application.get() else {
            return self.has_role(Role::Producer) && !self.has_role(Role::Other);
        };
        let connections = self.applications.connections();
        connections.contains_key(&(application, Role::Producer))
            && !connections.contains_key(&(application, Role::Other))
    }

    /// The time since this connection's first Produce, or zero.
    pub(crate) fn producing_for(&self) -> Duration {
        self.producer_since.get().map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn has_role(&self, role: Role) -> bool {
        self.since(role).get().is_some()
    }

    fn since(&self, role: Role) -> &Cell<Option<Instant>> {
        match role {
            Role::Producer => &self.producer_since,
            Role::Other => &self.other_since,
        }
    }
}

impl Drop for Profile {
    fn drop(&mut self) {
        let Some(application) = self.application.get() else { return };
        let mut connections = self.applications.connections();
        for role in [Role::Producer, Role::Other] {
            if self.has_role(role)
                && let Some(count) = connections.get_mut(&(application, role))
            {
                *count -= 1;
                if *count == 0 {
                    connections.remove(&(application, role));
                }
            }
        }
    }
}
