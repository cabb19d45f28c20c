//! Stores an application's immutable files in backup repositories, through the host's agent.
//!
//! Each file is encrypted with AES-256-GCM under a key of its own. The application keeps the key in its database,
//! so the key follows the data through backups, restores and splits.

use std::sync::Arc;
use std::time::Duration;

use dujiang_pki::{AllowedPeers, Identity, Role, http_client};
use dujiang_types::Problem;
use reqwest::{RequestBuilder, Response, StatusCode};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::error::Unspecified;
use ring::hmac::{self, HMAC_SHA256};
use sha2::{Digest as _, Sha256};

/// Longer than the agent waits for a repository, so that the agent's error names the repository.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Shorter than the time after which the agent closes an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a file was not stored or read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum FileError {
    #[error(
        "cannot reach the agent's endpoint for files; check that two BackupRepository resources list the application in spec.files"
    )]
    Unreachable(#[from] reqwest::Error),
    #[error("{}", .0.detail)]
    Refused(Box<Problem>),
    #[error("the file does not match its checksum or its key")]
    Damaged,
    #[error("the file cannot be encrypted")]
    Encryption,
    #[error("cannot configure TLS")]
    Identity(#[from] dujiang_pki::Error),
}

/// What an application must keep in order to read a file again.
#[derive(Clone)]
pub struct StoredFile {
    /// The SHA-256 of the encrypted file in hexadecimal, which is also the file's name.
    pub sha256: String,
    /// The file's key of 32 bytes.
    pub key: Vec<u8>,
}

/// A client for the files of an application. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Files {
    http: reqwest::Client,
    url: Arc<str>,
}

fn sha256(content: &[u8]) -> String {
    let digits: Vec<_> = Sha256::digest(content)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    digits.concat()
}

/// A key is derived from the only content that it encrypts, so the nonce can be constant.
fn cipher(key: &[u8]) -> Result<(LessSafeKey, Nonce), Unspecified> {
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key)?);
    Ok((key, Nonce::assume_unique_for_key([0; NONCE_LEN])))
}

/// Encrypts `content` in place, and returns the new key.
fn encrypt(secret: &[u8; 16], content: &mut Vec<u8>) -> Result<Vec<u8>, Unspecified> {
    let derived = hmac::sign(&hmac::Key::new(HMAC_SHA256, secret), content);
    let key = derived.as_ref().to_vec();

    let (cipher, nonce) = cipher(&key)?;
    cipher.seal_in_place_append_tag(nonce, Aad::empty(), content)?;
    Ok(key)
}

fn decrypt(key: &[u8], mut content: Vec<u8>) -> Result<Vec<u8>, Unspecified> {
    let (cipher, nonce) = cipher(key)?;
    let length = cipher
        .open_in_place(nonce, Aad::empty(), &mut content)?
        .len();
    content.truncate(length);
    Ok(content)
}

/// Sends a request. A connection that the agent has just closed fails once, so a failed request is repeated once.
async fn send(request: RequestBuilder) -> Result<Response, FileError> {
    let repetition = request.try_clone();
    let response = match (request.send().await, repetition) {
        (Err(error), Some(repetition)) if !error.is_timeout() => repetition.send().await?,
        (result, _) => result?,
    };

    if response.status().is_success() {
        Ok(response)
    } else {
        Err(FileError::Refused(response.json().await?))
    }
}

/// Builds an HTTP client that accepts only agents.
pub(crate) fn agent_client(
    identity: &Identity,
) -> Result<reqwest::ClientBuilder, dujiang_pki::Error> {
    let builder = http_client(identity, AllowedPeers::roles(&[Role::Agent]))?;
    Ok(builder.timeout(TIMEOUT).pool_idle_timeout(IDLE_TIMEOUT))
}

impl Files {
    /// Creates a client for the agent at `host` and `port`, for tools. A server uses [`crate::Unit::files`] instead.
    pub fn new(identity: &Identity, host: &str, port: u16) -> Result<Self, FileError> {
        Ok(Self::with_client(
            agent_client(identity)?.build()?,
            host,
            port,
        ))
    }

    pub(crate) fn with_client(http: reqwest::Client, host: &str, port: u16) -> Self {
        Self {
            http,
            url: format!("https://{host}:{port}/v1/files").into(),
        }
    }

    /// Stores a file of less than 16 MiB. Returns once repositories in two regions have the file, and each copy was
    /// read back. A stored file can be neither changed nor deleted.
    ///
    /// The file's key is derived from the content and from `secret`, which must be random. Retry with the same secret:
    /// otherwise each failed attempt can leave another copy in a repository that works.
    pub async fn put(
        &self,
        secret: &[u8; 16],
        mut content: Vec<u8>,
    ) -> Result<StoredFile, FileError> {
        let key = encrypt(secret, &mut content).map_err(|_| FileError::Encryption)?;
        let file = StoredFile {
            sha256: sha256(&content),
            key,
        };

        send(self.http.put(self.url_of(&file)).body(content)).await?;
        Ok(file)
    }

    /// Reads a file from any repository that has an intact copy. Decryption fails for any other content.
    pub async fn get(&self, file: &StoredFile) -> Result<Vec<u8>, FileError> {
        decrypt(&file.key, self.download(file).await?).map_err(|_| FileError::Damaged)
    }

    /// Checks every copy of a file, and replaces each missing or damaged copy. Fails unless repositories in two regions
    /// have the file afterwards. Returns whether a copy was replaced, which is a reason to check the other files too.
    pub async fn repair(&self, file: &StoredFile) -> Result<bool, FileError> {
        let content = self.download(file).await?;
        let response = send(self.http.put(self.url_of(file)).body(content)).await?;
        Ok(response.status() == StatusCode::CREATED)
    }

    async fn download(&self, file: &StoredFile) -> Result<Vec<u8>, FileError> {
        let response = send(self.http.get(self.url_of(file))).await?;
        Ok(response.bytes().await?.into())
    }

    fn url_of(&self, file: &StoredFile) -> String {
        format!("{}/{}", self.url, file.sha256)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decrypts_only_the_intact_file_with_its_own_key() {
        let mut content = b"entries".to_vec();
        let other_key = encrypt(&[2; 16], &mut content.clone()).unwrap();
        let key = encrypt(&[1; 16], &mut content).unwrap();
        assert_eq!(encrypt(&[1; 16], &mut b"entries".to_vec()).unwrap(), key);
        assert_ne!(encrypt(&[1; 16], &mut b"others".to_vec()).unwrap(), key);

        assert_eq!(decrypt(&key, content.clone()).unwrap(), b"entries");
        assert!(decrypt(&other_key, content.clone()).is_err());
        for index in 0..content.len() {
            let mut changed = content.clone();
            changed[index] ^= 1;
            assert!(decrypt(&key, changed).is_err());
            assert!(decrypt(&key, content[..index].to_vec()).is_err());
        }
    }
}
