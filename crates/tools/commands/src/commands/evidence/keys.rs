//! The public keys with which reports are verified.

use std::path::{Path, PathBuf};

use dujiang_evidence::PublicKey;
use dujiang_local::data_dir::key_dir;
use dujiang_pki::KeyStore;
use dujiang_service::text_file;
use dujiang_types::Failure;
use dujiang_types::keys::{KeyList, KeyName, KeyVersion};

use crate::context::Context;

/// Loads the public keys that verify evidence reports: from `files`, or if `files` is empty, all versions of the
/// platform's evidence key. An exposed version counts as revoked from its retirement.
pub(super) fn trusted_keys(
    context: &Context,
    files: &[PathBuf],
) -> Result<Vec<PublicKey>, Failure> {
    if !files.is_empty() {
        return files.iter().map(|path| read(path)).collect();
    }

    let mut keys = Vec::new();
    for version in versions(context)? {
        let mut key = PublicKey::from_pem(&version.public)
            .map_err(|error| Failure::because("cannot use the evidence key", &error))?;
        key.revoked_at = if version.exposed {
            version.retired_at
        } else {
            None
        };
        keys.push(key);
    }

    Ok(keys)
}

fn read(path: &Path) -> Result<PublicKey, Failure> {
    let pem = text_file::read(path).map_err(Failure::file("read", path))?;
    PublicKey::from_pem(&pem).map_err(Failure::file("use", path))
}

/// Lists all versions of the platform's evidence key. On a control host they are read from the local key store, so the
/// platform need not be running; elsewhere they come from the API.
fn versions(context: &Context) -> Result<Vec<KeyVersion>, Failure> {
    if !context.is_remote()?
        && let Ok(store) = KeyStore::open(&key_dir(context.data()))
    {
        return Ok(store.current().versions(KeyName::Evidence).to_vec());
    }

    let list: KeyList = context.call(context.client()?.unscoped().get("/v1/keys"))?;
    let key = list
        .items
        .into_iter()
        .find(|key| key.name == KeyName::Evidence);
    Ok(key.map_or_default(|key| key.versions))
}
