//! The owner object, which names the catalog and fences other writers.
//!
//! Every write gives it a new random token, which the manifest records first. A copy of the store's directory therefore
//! stops being the owner as soon as either side has published.

use super::report::TierError;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use siphasher::sip128::SipHasher13;
use std::collections::{BTreeMap, BTreeSet};
use strandline::Tiers;
use strandline::format::remote_entry::{Claim, RemoteEntry};
use strandline::id::StoreId;
use strandline::manifest::catalog;
use strandline::manifest::state::State;
use strandline::remote::{Bucket, Condition, RemoteError, RemoteErrorKind};

const OWNER_KEY: &str = "owner";
const CATALOG_DIRECTORY: &str = "catalog";
const FORMAT: u32 = 3;
const PAGES_AT_ONCE: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    format: u32,
    #[serde(with = "hex")]
    pub store: u128,
    #[serde(with = "hex")]
    token: u128,
    pub term: u16,
    /// The keys of its pages, in order.
    catalog: Vec<String>,
    /// What the next write must find.
    #[serde(skip)]
    version: String,
}

mod hex {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(number: &u128, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{number:032x}"))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u128, D::Error> {
        u128::from_str_radix(&String::deserialize(deserializer)?, 16).map_err(D::Error::custom)
    }
}

pub(super) fn invalid(bucket: &dyn Bucket, why: impl std::fmt::Display) -> RemoteError {
    RemoteError::new(RemoteErrorKind::Invalid, format!("{}: {why}", bucket.url()))
}

fn random() -> u128 {
    let mut bytes = [0; 16];
    // It blocks only early in boot, and a signal may then interrupt it.
    while rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty()) == Err(rustix::io::Errno::INTR) {}
    u128::from_le_bytes(bytes)
}

/// The start of a page's key. A random rest follows, so that no key is ever used again after its deletion.
fn page_prefix(page: &[u8]) -> String {
    format!("{CATALOG_DIRECTORY}/{:032x}.", SipHasher13::new().hash(page).as_u128())
}

fn is_page_key(key: &str) -> bool {
    let is_hex = |text: &str| text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let name = key.strip_prefix(CATALOG_DIRECTORY).and_then(|rest| rest.strip_prefix('/')?.split_once('.'));
    name.is_some_and(|(hash, rest)| is_hex(hash) && is_hex(rest))
}

impl Owner {
    pub async fn read(bucket: &dyn Bucket) -> Result<Option<Owner>, RemoteError> {
        let object = match bucket.get(OWNER_KEY, None).await {
            Err(error) if error.kind == RemoteErrorKind::NotFound => return Ok(None),
            object => object?,
        };
        match serde_json::from_slice::<Owner>(&object.bytes) {
            Ok(Owner { format: FORMAT, catalog, .. }) if !catalog.iter().all(|key| is_page_key(key)) => {
                Err(invalid(bucket, "the owner object names an invalid catalog"))
            }
            Ok(owner @ Owner { format: FORMAT, .. }) => Ok(Some(Owner { version: object.version, ..owner })),
            Ok(Owner { format, .. }) => {
                Err(invalid(bucket, format_args!("it has format {format}; use a newer release")))
            }
            Err(_) => Err(invalid(bucket, "its object \"owner\" is not Strandline's; use an empty prefix")),
        }
    }

    /// Replaces `previous`. A client that retries may meet its own write, so a conflict is checked.
    async fn write(&self, bucket: &dyn Bucket, previous: Option<&Owner>) -> Result<(), RemoteError> {
        let condition = previous.map_or(Condition::Absent, |previous| Condition::Version(previous.version.clone()));
        let bytes = serde_json::to_vec(self).map_err(|error| invalid(bucket, error))?;
        let Err(error) = bucket.put(OWNER_KEY, bytes.into(), condition).await else { return Ok(()) };
        let is_same = |now: Owner| (now.token, &now.catalog) == (self.token, &self.catalog);
        let is_written = error.kind == RemoteErrorKind::Conflict && Owner::read(bucket).await?.is_some_and(is_same);
        if is_written { Ok(()) } else { Err(error) }
    }

    /// Fences the present owner, and returns the claim for the new one.
    pub async fn seize(&self, bucket: &dyn Bucket) -> Result<Claim, RemoteError> {
        let term = self.term.checked_add(1).ok_or_else(|| invalid(bucket, "it was taken over too often"))?;
        let next = Owner { token: random(), term, ..self.clone() };
        next.write(bucket, Some(self)).await?;
        Ok(Claim { url: bucket.url().to_owned(), term, tokens: [next.token; 2], is_read_only: false })
    }

    pub async fn read_catalog(&self, bucket: &dyn Bucket) -> Result<State, RemoteError> {
        let mut pages = stream::iter(&self.catalog).map(|key| bucket.get(key, None)).buffered(PAGES_AT_ONCE);
        let mut state = State::default();
        for key in &self.catalog {
            let page =
                pages.try_next().await?.map(|object| object.bytes).filter(|page| key.starts_with(&page_prefix(page)));
            let page = page.ok_or_else(|| invalid(bucket, format_args!("{key} is corrupt")))?;
            catalog::apply_page(StoreId(self.store), &mut state, &page)
                .map_err(|why| invalid(bucket, format_args!("{key}: {why}")))?;
        }
        Ok(state)
    }

    /// Reads the owner object, and fails unless the prefix is this store's or can become that.
    pub async fn verify(bucket: &dyn Bucket, store: StoreId, state: &State) -> Result<Option<Owner>, RemoteError> {
        let (owner, claim) = (Owner::read(bucket).await?, state.remote.claim.clone().unwrap_or_default());
        let has_objects = || {
            let mut segments = state.logs.values().flat_map(|log| log.segments.values());
            !state.remote.deletions.is_empty() || segments.any(|segment| segment.objects().is_some())
        };
        let why = match &owner {
            None if has_objects() => {
                let why = format_args!(
                    "it has no owner object, but this store's segments were uploaded to {}: correct remote.url",
                    claim.url
                );
                return Err(invalid(bucket, why));
            }
            Some(owner) if owner.store != store.0 => {
                format!(
                    "it belongs to store {}: use an empty prefix, or `strandline restore` that store",
                    StoreId(owner.store)
                )
            }
            Some(owner) if !claim.is_read_only && !claim.tokens.contains(&owner.token) => {
                "a copy of this store has taken it over, so this one no longer uploads, evicts or deletes".to_owned()
            }
            _ => return Ok(owner),
        };
        Err(RemoteError::new(RemoteErrorKind::Conflict, format!("{}: {why}", bucket.url())))
    }
}

/// Publishes catalogs, and tracks the pages that they no longer need.
#[derive(Debug, Default)]
pub(super) struct Publisher {
    /// The catalog that this process is known to have published last.
    published: Option<Vec<String>>,
    /// All pages that may exist. `None` until they were listed.
    pages: Option<BTreeSet<String>>,
    /// Those that no catalog can name any more, with the boot time in ms when that was first seen.
    pub superseded: BTreeMap<String, u64>,
}

impl Publisher {
    /// Whether the published catalog is that of `state`.
    pub fn is_current(&self, store: StoreId, state: &State) -> bool {
        let mut pages = catalog::pages(store, state);
        let is_next = |key: &String| pages.next().is_some_and(|page| key.starts_with(&page_prefix(&page)));
        self.published.as_ref().is_some_and(|keys| keys.iter().all(is_next)) && pages.next().is_none()
    }

    pub async fn publish(
        &mut self,
        (tiers, bucket): (&Tiers, &dyn Bucket),
        (store, state): (StoreId, &State),
        boot_ms: impl Fn() -> u64,
    ) -> Result<(), TierError> {
        self.published = None;
        let previous = Owner::verify(bucket, store, state).await?;
        let known = match &mut self.pages {
            Some(known) => known,
            unknown => {
                let listed = bucket.list(CATALOG_DIRECTORY).map_ok(|object| object.key).try_collect::<Vec<_>>().await?;
                unknown.insert(listed.into_iter().filter(|key| is_page_key(key)).collect())
            }
        };
        let (mut keys, reusable) = (Vec::new(), previous.iter().flat_map(|owner| &owner.catalog));
        let reusable = BTreeMap::from_iter(reusable.filter_map(|key| Some((key.split_inclusive('.').next()?, key))));
        let writes = catalog::pages(store, state).filter_map(|page| {
            let prefix = page_prefix(&page);
            let old = reusable.get(prefix.as_str()).map(|key| (*key).clone());
            let key = old.clone().unwrap_or_else(|| format!("{prefix}{:032x}", random()));
            known.insert(key.clone());
            keys.push(key.clone());
            old.is_none().then(|| bucket.put(&key, page.into(), Condition::Always))
        });
        stream::iter(writes).buffer_unordered(PAGES_AT_ONCE).try_collect::<()>().await?;
        // A write that timed out may still arrive, so its token is used again until one is seen to have done so.
        let [_, pending] = state.remote.claim.as_ref().map_or([0; 2], |claim| claim.tokens);
        let (seen, term) = previous.as_ref().map_or((0, 0), |owner| (owner.token, owner.term));
        let token = if pending == seen || pending == 0 { random() } else { pending };
        let claim = Claim { url: bucket.url().to_owned(), term, tokens: [seen, token], is_read_only: false };
        tiers.commit([RemoteEntry::Claim(claim)]).await?;
        let owner = Owner { format: FORMAT, store: store.0, token, term, catalog: keys, version: String::new() };
        owner.write(bucket, previous.as_ref()).await?;
        let current = BTreeSet::from_iter(owner.catalog.iter().cloned());
        self.superseded.extend(known.difference(&current).map(|key| (key.clone(), boot_ms())));
        (*known, self.published) = (current, Some(owner.catalog));
        Ok(())
    }

    pub fn has_published(&self) -> bool {
        self.published.is_some()
    }
}
