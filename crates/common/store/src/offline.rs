//! Reads and rewrites the resources of a backup, with the conversions that a running server applies to its store.

use bytes::Bytes;
use dujiang_api::resource::unknown_fields::{carry_over, known_part};
use dujiang_api::{Kind, Object};
use dujiang_types::tolerant;
use dujiang_types::version::{Build, PLATFORM_VERSION_KEY, PlatformVersion};
use serde_json::Value;

use crate::backup::BackupEntry;
use crate::{Error, Result, resources};

/// Reads and rewrites the resources in a backup of the control store without a running server, converting between the
/// backup's format and this build's.
#[derive(Debug)]
pub struct OfflineRecords<'a> {
    build: &'a Build,
    entries: &'a [BackupEntry],
    /// The format of the platform at the time of the backup.
    format: u32,
}

fn corrupt(key: &str, error: &dyn std::error::Error) -> Error {
    Error::Corrupt {
        key: key.to_owned(),
        detail: error.to_string(),
    }
}

impl<'a> OfflineRecords<'a> {
    /// Wraps the entries of a backup. Fails if the backup has a format that `build` does not support.
    pub fn new(build: &'a Build, entries: &'a [BackupEntry]) -> Result<Self> {
        let key = PLATFORM_VERSION_KEY;
        let mut format = *build.info().formats.start();
        if let Some(entry) = entries.iter().find(|entry| entry.key == key) {
            let version: PlatformVersion =
                tolerant::from_str(&entry.value).map_err(|error| corrupt(key, &error))?;
            format = version.format;
        }

        build
            .conversion(format)
            .map_err(|error| corrupt(key, &error))?;
        Ok(Self {
            build,
            entries,
            format,
        })
    }

    /// Decodes an entry of the backup as a resource of the kind `K`, converting it from its stored format to this
    /// build's. Fails with `Corrupt` if it cannot be read.
    pub fn decode<K: Kind>(&self, entry: &BackupEntry) -> Result<Object<K>> {
        tolerant::from_value(&self.converted(entry)?).map_err(|error| corrupt(&entry.key, &error))
    }

    /// Encodes a resource in the backup's format, with the unknown fields of the entry that it replaces.
    pub fn encode<K: Kind>(&self, resource: &Object<K>) -> Result<Bytes> {
        let key = resource.key();
        let failed = |error: serde_json::Error| corrupt(&key, &error);
        let mut record: Value =
            serde_json::from_slice(&resources::encode(resource)?).map_err(failed)?;

        if let Some(entry) = self.entries.iter().find(|entry| entry.key == key) {
            let stored = self.converted(entry)?;
            let known = known_part::<Object<K>>(&stored).map_err(failed)?;
            carry_over(&stored, &known, &mut record);
        }

        self.build
            .encode(&key, &mut record, self.format)
            .map_err(|error| corrupt(&key, &error))?;
        Ok(record.to_string().into())
    }

    fn converted(&self, BackupEntry { key, value, .. }: &BackupEntry) -> Result<Value> {
        let mut record: Value =
            serde_json::from_str(value).map_err(|error| corrupt(key, &error))?;
        self.build
            .decode(key, &mut record)
            .map_err(|error| corrupt(key, &error))?;
        Ok(record)
    }
}
