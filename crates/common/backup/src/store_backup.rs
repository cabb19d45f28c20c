//! The encrypted backup of a control plane, which is the same as a file and as an object.
//!
//! A line that names the format precedes a sealed LZ4 block. That holds the root keys as one line of JSON, and then the
//! records as [`Backup::encode`] writes them.

use dujiang_pki::{RootKeys, SealingKey};
use dujiang_store::Backup;
use dujiang_types::Secret;
use dujiang_types::keys::{KeyName, KeyVersion, Recipient};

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

    /// The newest version of the platform secret in `keys` that its author knew; `None` if it is forged or another platform's.
    ///
    /// If that version is exposed, the author can also be anyone who has a removed control host's disk.
    pub fn proof_of_origin<'a>(&self, keys: &'a RootKeys) -> Option<&'a KeyVersion> {
        let name = KeyName::PlatformSecret;
        let own = RootKeys::parse(&self.keys).ok()?;
        let known = keys.versions(name).iter().rfind(|version| {
            let secret = keys.private(name, version.number);
            secret.is_some() && secret == own.private(name, version.number)
        })?;

        // Keys from before a rotation must be an earlier state of the current ones.
        (known.number >= keys.active(name).number || keys.contains(own.id())).then_some(known)
    }

    /// Decrypts a backup and checks its integrity. Anybody can seal one: see [`Self::proof_of_origin`].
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
