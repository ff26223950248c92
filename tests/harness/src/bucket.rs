//! An object store in memory with seeded delays and faults.

use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use strandline::remote::{Bucket, Bytes, Condition, Object, ObjectInfo, RemoteError, RemoteErrorKind, Request};
use strandline_testkit::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The request has no effect, and fails as if the service were unavailable.
    Refused,
    /// The request fails with this kind of error.
    Rejected(RemoteErrorKind),
    /// The request takes effect, but returns an error.
    ResponseLost,
    /// The request returns an error, and takes effect during a later request.
    Late,
    /// The request takes effect twice, as when a client retries, and returns the second result.
    Repeated,
    /// The request hangs until [`SimBucket::fail`] is called again.
    Hangs,
}

type Effect = Box<dyn FnOnce(&mut Objects) + Send>;
type Observer = Box<dyn FnMut(&Objects) + Send>;
/// The bytes and the version of each key.
pub type Objects = BTreeMap<String, (Arc<[u8]>, u64)>;

pub struct Contents {
    pub objects: Objects,
    /// Requests as `VERB key`.
    pub requests: Vec<String>,
    /// One request in this many fails at random. 0 disables random failures.
    pub fails_one_in: u64,
    /// Exempts segment reads from random failures.
    pub has_reliable_reads: bool,
    /// Treats conditional writes as unconditional.
    pub ignores_conditions: bool,
    /// Writes and deletions fail if they include a key that contains this.
    pub locked: Option<String>,
    /// The total length of all requested byte ranges.
    pub bytes_read: u64,
    /// Sees the objects after each request, before its response.
    pub observer: Option<Observer>,
    /// A failure for all requests that start with this prefix.
    rule: Option<(&'static str, Failure)>,
    random: Random,
    late: Vec<Effect>,
    hung: Vec<Waker>,
}

#[derive(Clone)]
pub struct SimBucket(Arc<Mutex<Contents>>);

impl std::fmt::Debug for SimBucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SimBucket")
    }
}

fn error(kind: RemoteErrorKind) -> RemoteError {
    RemoteError::new(kind, format!("sim://bucket: {kind:?}"))
}

impl SimBucket {
    pub fn new(seed: u64, objects: Objects) -> SimBucket {
        let (requests, late, hung) = Default::default();
        let random = Random::new(seed);
        SimBucket(Arc::new(Mutex::new(Contents {
            objects,
            requests,
            fails_one_in: 0,
            has_reliable_reads: false,
            ignores_conditions: false,
            locked: None,
            bytes_read: 0,
            observer: None,
            rule: None,
            random,
            late,
            hung,
        })))
    }

    pub fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().expect("no panic")
    }

    /// A copy without faults.
    pub fn fork(&self) -> SimBucket {
        SimBucket::new(1, self.lock().objects.clone())
    }

    /// Fails all requests that start with a prefix, such as `PUT segments`. `None` ends that.
    pub fn fail(&self, rule: impl Into<Option<(&'static str, Failure)>>) {
        let mut contents = self.lock();
        contents.rule = rule.into();
        contents.hung.drain(..).for_each(Waker::wake);
    }

    pub fn keys(&self, prefix: &str) -> Vec<String> {
        self.lock().objects.keys().filter(|key| key.starts_with(prefix)).cloned().collect()
    }

    pub fn requests(&self, prefix: &str) -> usize {
        self.lock().requests.iter().filter(|request| request.starts_with(prefix)).count()
    }

    fn request<T: Send + 'static>(
        &self,
        name: String,
        effect: impl Fn(&mut Objects) -> Result<T, RemoteError> + Clone + Send + 'static,
    ) -> Request<T> {
        let (bucket, mut contents) = (self.clone(), self.lock());
        contents.requests.push(name.clone());
        let mut polls = contents.random.below(4);
        let is_reliable = contents.has_reliable_reads && name.starts_with("GET segments");
        let is_write = name.starts_with("PUT") || name.starts_with("DELETE");
        if is_write && contents.locked.as_ref().is_some_and(|locked| name.contains(locked)) {
            return std::future::ready(Err(error(RemoteErrorKind::Invalid))).boxed();
        }
        let mut attempt = move |contents: &mut Contents, context: &mut std::task::Context<'_>| {
            let Contents { objects, fails_one_in, rule, random, late, hung, .. } = contents;
            if polls > 0 {
                polls -= 1;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if !late.is_empty() && random.one_in(6) {
                late.swap_remove(random.below(late.len()))(objects);
            }
            let any = [Failure::Refused, Failure::ResponseLost, Failure::Late, Failure::Repeated];
            let by_chance =
                (*fails_one_in > 0 && !is_reliable && random.one_in(*fails_one_in)).then(|| random.pick(&any));
            match rule.filter(|(prefix, _)| name.starts_with(prefix)).map(|(_, failure)| failure).or(by_chance) {
                None => return Poll::Ready(effect(objects)),
                Some(Failure::Hangs) => {
                    hung.push(context.waker().clone());
                    return Poll::Pending;
                }
                Some(Failure::Repeated) => return Poll::Ready(effect(objects).and_then(|_| effect(objects))),
                Some(Failure::Refused) => {}
                Some(Failure::Rejected(kind)) => return Poll::Ready(Err(error(kind))),
                Some(Failure::ResponseLost) => drop(effect(objects)),
                Some(Failure::Late) => {
                    let effect = effect.clone();
                    late.push(Box::new(move |objects| drop(effect(objects))));
                }
            }
            Poll::Ready(Err(error(RemoteErrorKind::Unavailable)))
        };
        std::future::poll_fn(move |context| {
            let contents = &mut *bucket.lock();
            let response = attempt(contents, context);
            contents.observer.iter_mut().for_each(|observer| observer(&contents.objects));
            response
        })
        .boxed()
    }
}

impl Bucket for SimBucket {
    fn url(&self) -> &str {
        "sim://bucket"
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Request<Object> {
        let key = key.to_owned();
        self.lock().bytes_read += range.as_ref().map_or(0, |range| range.end - range.start);
        self.request(format!("GET {key}"), move |objects| {
            let (bytes, version) = objects.get(&key).ok_or(error(RemoteErrorKind::NotFound))?;
            let range =
                range.clone().map_or(0..bytes.len(), |range| range.start as usize..bytes.len().min(range.end as usize));
            Ok(Object::new(bytes.get(range).unwrap_or_default().to_vec(), version.to_string()))
        })
    }

    fn put(&self, key: &str, bytes: Bytes, condition: Condition) -> Request<()> {
        let (key, bytes) = (key.to_owned(), Arc::<[u8]>::from(&*bytes));
        let condition = if self.lock().ignores_conditions { Condition::Always } else { condition };
        self.request(format!("PUT {key}"), move |objects| {
            let version = objects.get(&key).map(|(_, version)| *version);
            let found = version.map_or(Condition::Absent, |version| Condition::Version(version.to_string()));
            if condition != Condition::Always && condition != found {
                return Err(error(RemoteErrorKind::Conflict));
            }
            objects.insert(key.clone(), (bytes.clone(), version.unwrap_or(0) + 1));
            Ok(())
        })
    }

    fn delete(&self, keys: Vec<String>) -> Request<()> {
        self.request(format!("DELETE {}", keys.join(" ")), move |objects| {
            objects.retain(|key, _| !keys.contains(key));
            Ok(())
        })
    }

    /// Lists in reverse order, and reports every object as very old.
    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, RemoteError>> {
        let prefix = format!("{directory}/");
        let listing = self.request(format!("LIST {directory}"), move |objects| {
            let found = objects.iter().rev().filter(|(key, _)| key.starts_with(&prefix));
            Ok(Vec::from_iter(found.map(|(key, (bytes, _))| Ok(ObjectInfo::new(key.clone(), bytes.len() as u64, 1)))))
        });
        listing.map_ok(stream::iter).try_flatten_stream().boxed()
    }
}
