//! The evidence signing key (`evidence/key.pem`) and all current and former public keys (`evidence/public/`).

use std::fs;
use std::path::{Path, PathBuf};

use dujiang_evidence::{PublicKey, SignatureAlgorithm, Signer};
use dujiang_service::files;

use crate::failure::Failure;

fn key_path(data: &Path) -> PathBuf {
    data.join("evidence/key.pem")
}

fn public_dir(data: &Path) -> PathBuf {
    data.join("evidence/public")
}

/// Loads the signing key. Generates one if it is missing or uses another algorithm than requested; former
/// public keys are retained, so that old reports stay verifiable.
pub fn load_or_generate(
    data: &Path,
    algorithm: Option<SignatureAlgorithm>,
) -> Result<Signer, Failure> {
    let path = key_path(data);
    if path.exists() {
        let pem = fs::read_to_string(&path).map_err(Failure::file("read", &path))?;
        let signer = Signer::from_pem(&pem).map_err(Failure::file("use", &path))?;
        if algorithm.is_none_or(|algorithm| algorithm == signer.algorithm()) {
            return Ok(signer);
        }
    }

    let signer = Signer::generate(algorithm.unwrap_or_default());
    let public = signer.public();
    let name = public.fingerprint().replace(':', "-");
    let dir = public_dir(data);
    fs::create_dir_all(&dir).map_err(Failure::file("create", &dir))?;

    let pem = |pem: Result<String, _>| pem.map_err(Failure::file("write", &path));
    let public_path = dir.join(format!("{name}.pem"));
    let write = |path: &Path, text: &str, mode| {
        files::write_durably(path, text.as_bytes(), mode).map_err(Failure::file("write", path))
    };

    // Write the public key first, so that nothing is signed with an unverifiable key.
    write(&public_path, &pem(public.to_pem())?, files::MODE_PUBLIC)?;
    write(&path, &pem(signer.to_pem())?, files::MODE_SECRET)?;
    Ok(signer)
}

/// Loads all current and former public keys.
pub fn public_keys(data: &Path) -> Result<Vec<PublicKey>, Failure> {
    let dir = public_dir(data);
    let entries = fs::read_dir(&dir).map_err(|error| {
        Failure::file("read", &dir)(error)
            .hint("pass the public key with --key FILE, or the data directory with --data DIR")
    })?;
    entries
        .flatten()
        .map(|entry| read_public(&entry.path()))
        .collect()
}

/// Loads a public key from a PEM file.
pub fn read_public(path: &Path) -> Result<PublicKey, Failure> {
    let pem = fs::read_to_string(path).map_err(Failure::file("read", path))?;
    PublicKey::from_pem(&pem).map_err(Failure::file("use", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt as _;

    #[test]
    fn rotates_only_when_algorithm_changes() {
        let dir = tempfile::tempdir().unwrap();
        let fingerprint = |algorithm| {
            load_or_generate(dir.path(), algorithm)
                .unwrap()
                .public()
                .fingerprint()
        };
        let first = fingerprint(None);
        assert_eq!(fingerprint(Some(SignatureAlgorithm::Ed25519)), first);
        assert_eq!(
            fs::metadata(key_path(dir.path())).unwrap().mode() & 0o777,
            0o600
        );

        let second = fingerprint(Some(SignatureAlgorithm::Sm2));
        assert!(second.starts_with("sm2:sm3:"), "{second}");
        assert_eq!(fingerprint(None), second);

        let mut fingerprints: Vec<String> = public_keys(dir.path())
            .unwrap()
            .iter()
            .map(PublicKey::fingerprint)
            .collect();
        fingerprints.sort();
        assert_eq!(fingerprints, [first, second]);
    }
}
