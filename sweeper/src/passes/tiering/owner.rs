//! The owner object, which names the catalog and fences other writers.
//!
//! Every write gives it a new random token, which the manifest records first. A copy of the store's directory therefore
//! stops being the owner as soon as either side has published.

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use siphasher::sip128::SipHasher13;
use std::collections::BTreeSet;
use strandline::format::object::OWNER_KEY;
use strandline::format::remote_edit::{Claim, URL_BYTES_MAX};
use strandline::id::StoreId;
use strandline::manifest::catalog;
use strandline::manifest::state::State;
use strandline::remote::{Bucket, Condition, RemoteError, RemoteErrorKind};

pub(super) use strandline::format::object::CATALOG_DIRECTORY;
const FORMAT: u32 = 3;
pub(super) const PAGES_AT_ONCE: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    format: u32,
    #[serde(with = "hex")]
    pub store: u128,
    #[serde(with = "hex")]
    pub token: u128,
    pub term: u16,
    /// The keys of the catalog's pages, in order.
    pub catalog: Vec<String>,
    /// The object version that the next conditional write expects.
    #[serde(skip)]
    version: String,
}

mod hex {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(crate) fn serialize<S: Serializer>(number: &u128, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{number:032x}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u128, D::Error> {
        u128::from_str_radix(&String::deserialize(deserializer)?, 16).map_err(D::Error::custom)
    }
}

pub(super) fn invalid(bucket: &dyn Bucket, why: impl std::fmt::Display) -> RemoteError {
    RemoteError::new(RemoteErrorKind::Invalid, format!("{}: {why}", bucket.url()))
}

pub(crate) fn random() -> u128 {
    let mut bytes = [0; 16];
    // It blocks only early in boot, and a signal may then interrupt it.
    while rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty()) == Err(rustix::io::Errno::INTR) {}
    u128::from_le_bytes(bytes)
}

/// The prefix of a page's key. A random suffix follows, so that a deleted key is never reused.
pub(super) fn page_prefix(page: &[u8]) -> String {
    format!("{CATALOG_DIRECTORY}/{:032x}.", SipHasher13::new().hash(page).as_u128())
}

pub(super) fn is_page_key(key: &str) -> bool {
    let is_hex = |text: &str| text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let name = key.strip_prefix(CATALOG_DIRECTORY).and_then(|rest| rest.strip_prefix('/')?.split_once('.'));
    name.is_some_and(|(hash, rest)| is_hex(hash) && is_hex(rest))
}

impl Owner {
    pub(crate) fn new(store: StoreId, token: u128, term: u16, catalog: Vec<String>) -> Owner {
        Owner { format: FORMAT, store: store.0, token, term, catalog, version: String::new() }
    }

    /// The ownership claim that the manifest records.
    pub(crate) fn claim(&self, bucket: &dyn Bucket) -> Claim {
        let url = bucket.url()[..bucket.url().floor_char_boundary(URL_BYTES_MAX)].to_owned();
        Claim { url, term: self.term, tokens: [self.token; 2], is_read_only: false }
    }

    /// Checks that the server enforces conditional writes. The probe is harmless on a server that does not.
    pub(crate) async fn probe(&self, bucket: &dyn Bucket) -> Result<(), RemoteError> {
        let bytes = serde_json::to_vec(self).map_err(|error| invalid(bucket, error))?;
        let other = Condition::Version(format!("\"{:032x}\"", random()));
        for (condition, header) in [(other, "If-Match"), (Condition::Absent, "If-None-Match")] {
            match bucket.put(OWNER_KEY, bytes.clone().into(), condition).await {
                Err(error) if error.kind == RemoteErrorKind::Conflict => {}
                Err(error) => return Err(error),
                Ok(()) => {
                    return Err(invalid(
                        bucket,
                        format_args!("the server ignores {header}, so it cannot fence a second writer"),
                    ));
                }
            }
        }
        Ok(())
    }

    pub(crate) async fn read(bucket: &dyn Bucket) -> Result<Option<Owner>, RemoteError> {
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

    /// Replaces `previous`. A retry can conflict with its own first attempt, so a conflict is checked by reading back.
    pub(crate) async fn write(&self, bucket: &dyn Bucket, previous: Option<&Owner>) -> Result<(), RemoteError> {
        let condition = previous.map_or(Condition::Absent, |previous| Condition::Version(previous.version.clone()));
        let bytes = serde_json::to_vec(self).map_err(|error| invalid(bucket, error))?;
        let Err(error) = bucket.put(OWNER_KEY, bytes.into(), condition).await else { return Ok(()) };
        let is_same = |now: Owner| (now.token, &now.catalog) == (self.token, &self.catalog);
        let is_written = error.kind == RemoteErrorKind::Conflict && Owner::read(bucket).await?.is_some_and(is_same);
        if is_written { Ok(()) } else { Err(error) }
    }

    /// Fences the present owner, and returns the claim for the new one.
    pub(crate) async fn seize(&self, bucket: &dyn Bucket) -> Result<Claim, RemoteError> {
        let term = self.term.checked_add(1).ok_or_else(|| invalid(bucket, "it was taken over too often"))?;
        let next = Owner { token: random(), term, ..self.clone() };
        self.probe(bucket).await?;
        next.write(bucket, Some(self)).await?;
        Ok(next.claim(bucket))
    }

    pub(crate) async fn read_catalog(&self, bucket: &dyn Bucket) -> Result<State, RemoteError> {
        let (state, damaged) = self.salvage_catalog(bucket).await?;
        let Some(key) = damaged.first() else { return Ok(state) };
        Err(RemoteError::new(RemoteErrorKind::NotFound, format!("{}: {key} is missing or corrupt", bucket.url())))
    }

    /// Returns the readable part of the catalog, and the keys of missing or corrupt pages.
    pub(crate) async fn salvage_catalog(&self, bucket: &dyn Bucket) -> Result<(State, BTreeSet<String>), RemoteError> {
        let pages = stream::iter(&self.catalog).map(|key| bucket.get(key, None)).buffered(PAGES_AT_ONCE);
        let mut pages = pages.zip(stream::iter(&self.catalog));
        let mut state = State::default();
        let mut damaged = BTreeSet::new();
        while let Some((page, key)) = pages.next().await {
            match page {
                Ok(page) if key.starts_with(&page_prefix(&page.bytes)) => {
                    if let Err(why) = catalog::apply_page(StoreId(self.store), &mut state, &page.bytes)
                        && damaged.is_empty()
                    {
                        return Err(invalid(bucket, format_args!("{key}: {why}")));
                    }
                }
                Err(error) if error.kind != RemoteErrorKind::NotFound => return Err(error),
                _ => _ = damaged.insert(key.clone()),
            }
        }
        Ok((state, damaged))
    }

    /// Reads the owner object, and fails unless this store owns the prefix or can claim it.
    pub(crate) async fn verify(
        bucket: &dyn Bucket,
        store: StoreId,
        state: &State,
    ) -> Result<Option<Owner>, RemoteError> {
        let (owner, claim) = (Owner::read(bucket).await?, state.remote.claim.clone().unwrap_or_default());
        let has_objects = || {
            let mut segments = state.logs.values().flat_map(|log| log.segments.values());
            !state.remote.deletions.is_empty() || segments.any(|segment| segment.objects().is_some())
        };
        let why = match &owner {
            None if has_objects() => {
                let why = format_args!(
                    "it has no owner object, but this store's segments were uploaded to {}: correct remote.url, or run `strandline move-bucket`",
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
