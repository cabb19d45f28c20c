//! The encrypted backup of a control plane. The format is the same in a local file and in a backup repository.
//!
//! A line that names the format is followed by an encrypted LZ4 block. The block holds the root keys as one line of
//! JSON, and then the records as [`Backup::encode`] writes them.

use dujiang_backup::Error;
use dujiang_backup::compression::{compress, decompress};
use dujiang_pki::{RootKeys, SealingKey};
use dujiang_store::Backup;
use dujiang_types::Secret;
use dujiang_types::keys::{KeyName, KeyVersion, Recipient};

const FORMAT: &[u8] = b"dujiang-store-backup 1\n";

const _: () = assert!(dujiang_store::backup::BACKUP_BYTES_MAX <= dujiang_backup::OBJECT_BYTES_MAX);

fn invalid_records(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Records(Box::new(error))
}

/// Everything that is needed to restore a control plane: the records of the control store, and the root keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreBackup {
    /// The contents of the control store.
    pub records: Backup,
    /// The platform's root keys, such as its CAs and signing keys, as `RootKeys::export` serializes them.
    pub keys: Secret,
}

impl StoreBackup {
    /// Serializes and encrypts the backup, so that the private key of any one of `recipients` can decrypt it.
    pub fn seal(&self, recipients: &[Recipient]) -> Result<Vec<u8>, Error> {
        let mut content = serde_json::to_vec(&self.keys)?;
        content.push(b'\n');
        content.extend(self.records.encode().map_err(invalid_records)?);

        let sealed = dujiang_pki::seal(recipients, &compress(&content))?;
        Ok([FORMAT, sealed.as_slice()].concat())
    }

    /// Checks that this platform wrote the backup, by comparing the platform secrets in the backup with those in
    /// `keys`. Returns the newest version of the secret that both have, or `None` if the backup is forged or belongs to
    /// another platform.
    ///
    /// If the returned version is marked as exposed, the proof is weaker: anyone with the disk of a removed control
    /// host could also have written the backup.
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

    /// Decrypts a backup and checks its integrity. Encryption needs only a public key, so success does not prove who
    /// wrote the backup: see [`Self::proof_of_origin`].
    pub fn open(bytes: &[u8], key: &SealingKey) -> Result<Self, Error> {
        let sealed = bytes.strip_prefix(FORMAT).ok_or(Error::NotABackup)?;
        let content = decompress(&key.open(sealed)?).ok_or(Error::NotABackup)?;
        let end = content
            .iter()
            .position(|byte| *byte == b'\n')
            .ok_or(Error::NotABackup)?;

        Ok(Self {
            keys: serde_json::from_slice(&content[..end])?,
            records: Backup::decode(&content[end + 1..]).map_err(invalid_records)?,
        })
    }
}
