//! Presents the store in the format of this build, whichever version wrote its records.
//!
//! A read converts a record from its stored format, and hides the fields that this build does not know. A write puts
//! the hidden fields back, and converts the record to the format that all control servers of the platform can read.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dujiang_api::Registry;
use dujiang_api::resource::unknown_fields::{KnownPart, carry_over};
use dujiang_types::version::{Build, PLATFORM_VERSION_KEY, PlatformVersion, format_of};
use dujiang_types::{Revision, tolerant};
use futures_util::StreamExt as _;
use serde_json::Value;

use crate::{
    Batch, Entry, Error, Event, LeaseId, Listing, Result, Size, Store, Txn, TxnOutcome, Watch,
    Write,
};

/// The types of stored records, other than resources, that are converted between formats and keep unknown fields. Each
/// is identified by the part of its keys before the first slash, such as `users`.
#[derive(Debug, Clone, Default)]
pub struct RecordTypes(pub BTreeMap<String, KnownPart>);

/// A store that lets adjacent releases share their records. Reads convert resources and [`RecordTypes`] to this build's
/// format, and writes convert them to the platform's format and keep fields that this build does not know. All other
/// records pass through.
#[derive(Debug)]
pub struct VersionedStore {
    store: Arc<dyn Store>,
    converter: Arc<Converter>,
}

#[derive(Debug)]
struct Converter {
    build: Build,
    types: BTreeMap<String, KnownPart>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The format of writes, and the revision of the [`PlatformVersion`] that names it.
    format: (Revision, u32),
    /// For each key, what is known about the newest revision of the record that has been read: whether it needs
    /// conversion, and whether it has unknown fields that a write must keep.
    seen: HashMap<String, Seen>,
}

#[derive(Debug, Clone, Copy)]
struct Seen {
    revision: Revision,
    /// Whether the stored bytes can be used as they are, which spares every further watcher the decoding.
    is_verbatim: bool,
    has_unknown_fields: bool,
}

fn invalid(key: &str, error: &dyn std::error::Error) -> Error {
    Error::Invalid {
        detail: format!("{key}: {error}"),
    }
}

impl Converter {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn format(&self) -> u32 {
        self.state().format.1
    }

    fn seen(&self, key: &str) -> Option<Seen> {
        self.state().seen.get(key).copied()
    }

    fn type_of(&self, key: &str) -> Option<KnownPart> {
        self.types.get(key.split_once('/')?.0).copied()
    }

    /// Converts an entry that was read into this build's format, and hides unknown fields. A malformed record stays
    /// malformed, so that its reader reports the error.
    fn read(&self, entry: &mut Entry) {
        if entry.key == PLATFORM_VERSION_KEY
            && let Ok(version) = tolerant::from_slice::<PlatformVersion>(&entry.value)
        {
            let mut state = self.state();
            state.format = state.format.max((entry.revision, version.format));
        }

        let Some(known_part) = self.type_of(&entry.key) else {
            return;
        };
        let is_verbatim = |seen: Seen| seen.revision == entry.revision && seen.is_verbatim;
        if self.seen(&entry.key).is_some_and(is_verbatim) {
            return;
        }
        let Ok(stored) = serde_json::from_slice::<Value>(&entry.value) else {
            return;
        };

        let mut record = stored.clone();
        if let Err(error) = self.build.decode(&entry.key, &mut record) {
            // The record's fields might decode and yet mean something else. Replacing it with a string makes every
            // reader reject it.
            record = error.to_string().into();
        }
        let known = known_part(&record).unwrap_or_else(|_| record.clone());

        let seen = Seen {
            revision: entry.revision,
            is_verbatim: known == stored,
            has_unknown_fields: known != record,
        };
        if !seen.is_verbatim {
            entry.value = known.to_string().into();
        }

        let mut state = self.state();
        let newest = state.seen.entry(entry.key.clone()).or_insert(seen);
        if newest.revision < seen.revision {
            *newest = seen;
        }
    }

    fn read_batch(&self, mut batch: Batch) -> Batch {
        let revision = batch.revision;
        for event in &mut batch.events {
            match event {
                Event::Put(entry) => self.read(entry),
                Event::Delete { key } => {
                    // A watch of the past must not forget a later record with the same key.
                    let mut state = self.state();
                    let newest = state.seen.get(key.as_str());
                    if newest.is_some_and(|seen| seen.revision < revision) {
                        state.seen.remove(key.as_str());
                    }
                }
            }
        }

        batch
    }
}

impl VersionedStore {
    /// Wraps `store`. Fails with [`Error::Corrupt`] if the platform has a format that `build` does not support.
    pub async fn open(
        store: Arc<dyn Store>,
        build: Build,
        kinds: &Registry,
        RecordTypes(mut types): RecordTypes,
    ) -> Result<Self> {
        for kind in kinds.iter() {
            types.insert(kind.info.plural.clone(), kind.known_part);
        }

        // Until the platform's format is known, the older one is safe.
        let state = Mutex::new(State {
            format: (Revision(0), *build.info().formats.start()),
            seen: HashMap::new(),
        });
        let converter = Arc::new(Converter {
            build,
            types,
            state,
        });
        let versioned = Self { store, converter };

        versioned.get(PLATFORM_VERSION_KEY).await?;
        match build.conversion(versioned.converter.format()) {
            Ok(_) => Ok(versioned),
            Err(error) => Err(Error::Corrupt {
                key: PLATFORM_VERSION_KEY.to_owned(),
                detail: error.to_string(),
            }),
        }
    }

    /// The build in whose format this store presents the records.
    pub fn build(&self) -> &Build {
        &self.converter.build
    }

    /// Rewrites the records that are not in the platform's format, and returns how many such records it found. Call it
    /// repeatedly until it returns 0.
    ///
    /// A migration changes no content, and each write is conditional, so it can be interrupted and needs no leadership.
    pub async fn migrate(&self) -> Result<usize> {
        self.get(PLATFORM_VERSION_KEY).await?;
        let format = self.converter.format();

        let mut outdated = 0;
        for prefix in self.converter.types.keys() {
            for entry in self.store.list(&format!("{prefix}/")).await?.entries {
                let Some(value) = self.migrated(&entry, format)? else {
                    continue;
                };

                let mut txn = Txn::new().check(&entry.key, entry.revision);
                txn.writes.push(Write::Put {
                    key: entry.key,
                    value,
                    lease: entry.lease,
                });
                // After a conflict, the next pass looks at the record again.
                let _ = self.store.transact(txn).await?;
                outdated += 1;
            }
        }

        Ok(outdated)
    }

    /// Converts a stored record to `format`. Returns `None` if the record already has that format.
    fn migrated(&self, entry: &Entry, format: u32) -> Result<Option<Bytes>> {
        let key = &entry.key;
        let mut record = serde_json::from_slice(&entry.value)
            .map(Value::Object)
            .map_err(|error| invalid(key, &error))?;
        if format_of(&record) == format {
            return Ok(None);
        }

        self.build()
            .decode(key, &mut record)
            .and_then(|()| self.build().encode(key, &mut record, format))
            .map_err(|error| invalid(key, &error))?;
        Ok(Some(record.to_string().into()))
    }

    async fn encode(&self, key: &str, value: &[u8], known_part: KnownPart) -> Result<Bytes> {
        // This also refuses JSON that is nested too deeply to be read again.
        let mut record: Value =
            serde_json::from_slice(value).map_err(|error| invalid(key, &error))?;

        // A rewrite follows a read, and is conditional on the revision that it has read.
        if self
            .converter
            .seen(key)
            .is_some_and(|seen| seen.has_unknown_fields)
            && let Some(entry) = self.store.get(key).await?
            && let Ok(mut stored) = serde_json::from_slice::<Value>(&entry.value)
            && self.build().decode(key, &mut stored).is_ok()
            && let Ok(known) = known_part(&stored)
        {
            carry_over(&stored, &known, &mut record);
        }

        self.build()
            .encode(key, &mut record, self.converter.format())
            .map_err(|error| invalid(key, &error))?;
        Ok(record.to_string().into())
    }
}

#[async_trait]
impl Store for VersionedStore {
    async fn get(&self, key: &str) -> Result<Option<Entry>> {
        let mut entry = self.store.get(key).await?;
        if let Some(entry) = &mut entry {
            self.converter.read(entry);
        }
        Ok(entry)
    }

    async fn list(&self, prefix: &str) -> Result<Listing> {
        let mut listing = self.store.list(prefix).await?;
        for entry in &mut listing.entries {
            self.converter.read(entry);
        }
        Ok(listing)
    }

    async fn watch(&self, prefix: &str, after: Revision) -> Result<Watch> {
        let converter = Arc::clone(&self.converter);
        let convert = move |batch: Result<Batch>| batch.map(|batch| converter.read_batch(batch));

        Ok(Watch::new(
            self.store.watch(prefix, after).await?.map(convert),
        ))
    }

    async fn transact(&self, mut txn: Txn) -> Result<TxnOutcome> {
        for write in &mut txn.writes {
            if let Write::Put { key, value, .. } = write
                && let Some(known_part) = self.converter.type_of(key)
            {
                *value = self.encode(key, value, known_part).await?;
            }
        }

        let mut outcome = self.store.transact(txn).await?;
        if let TxnOutcome::Conflict {
            current: Some(entry),
            ..
        } = &mut outcome
        {
            self.converter.read(entry);
        }
        Ok(outcome)
    }

    fn is_shared(&self) -> bool {
        self.store.is_shared()
    }

    async fn grant(&self, ttl: Duration) -> Result<LeaseId> {
        self.store.grant(ttl).await
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<()> {
        self.store.keep_alive(lease).await
    }

    async fn revoke(&self, lease: LeaseId) -> Result<()> {
        self.store.revoke(lease).await
    }

    async fn revision(&self) -> Result<Revision> {
        self.store.revision().await
    }

    async fn size(&self) -> Result<Size> {
        self.store.size().await
    }

    async fn reclaim(&self) -> Result<()> {
        self.store.reclaim().await
    }

    async fn compact(&self, revision: Revision) -> Result<()> {
        self.store.compact(revision).await
    }
}
