//! The encrypted backup of a control plane, which is the same as a file and as an object.
//!
//! A line that names the format precedes a sealed LZ4 block. That holds the root keys as one line of JSON, and then the
//! records as [`Backup::encode`] writes them.

use dujiang_api::keys::{KeyName, Recipient};
use dujiang_api::protocol::Secret;
use dujiang_pki::{RootKeys, SealingKey};
use dujiang_store::Backup;

use crate::compression::{compress, decompress};
use crate::error::Error;

const FORMAT: &[u8] = b"dujiang-store-backup 1\n";

/// Everything that is needed to rebuild a control plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreBackup {
    /// The contents of the control store.
    pub records: Backup,
    /// The root keys, from `RootKeys::export`.
    pub keys: Secret,
}

impl StoreBackup {
    /// Encrypts it so that the key of any one recipient opens it.
    pub fn seal(&self, recipients: &[Recipient]) -> Result<Vec<u8>, Error> {
        let mut content = serde_json::to_vec(&self.keys)?;
        content.push(b'\n');
        content.extend(self.records.encode()?);

        let sealed = dujiang_pki::seal(recipients, &compress(&content))?;
        Ok([FORMAT, sealed.as_slice()].concat())
    }

    /// Whether its author knew the platform secret in `keys`, in the newest version that both should have.
    pub fn is_from(&self, keys: &RootKeys) -> bool {
        let name = KeyName::PlatformSecret;
        RootKeys::parse(&self.keys).is_ok_and(|own| {
            let Some(newest) = own.versions(name).last() else {
                return false;
            };

            let number = newest.number.min(keys.active(name).number);
            keys.private(name, number)
                .is_some_and(|secret| own.private(name, number) == Some(secret))
        })
    }

    /// Decrypts a backup and checks its integrity. Anybody can seal one: see [`Self::is_from`].
    pub fn open(bytes: &[u8], key: &SealingKey) -> Result<Self, Error> {
        let sealed = bytes.strip_prefix(FORMAT).ok_or(Error::NotABackup)?;
        let content = decompress(&key.open(sealed)?).ok_or(Error::NotABackup)?;
        let end = content
            .iter()
            .position(|byte| *byte == b'\n')
            .ok_or(Error::NotABackup)?;

        Ok(Self {
            keys: serde_json::from_slice(&content[..end])?,
            records: Backup::decode(&content[end + 1..])?,
        })
    }
}
