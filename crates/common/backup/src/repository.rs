//! [`Repository`]: put, get, list and delete, in a directory or a bucket.
//!
//! The mount point of a share that is not mounted looks like an empty repository, and so does an emptied or mistyped
//! prefix in a bucket. Backups that are written there would hide the loss, and the real repository would have a gap.
//! Each call therefore first compares the object `_identity` with the identity in the repository's spec.

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_service::files::{MODE_PUBLIC, MODE_SECRET};
use futures_util::future::BoxFuture;
use jiff::Timestamp;

use crate::bucket::Bucket;
use crate::directory::Directory;
use crate::error::Error;

/// No unit's directory starts with an underscore.
const IDENTITY_KEY: &str = "_identity";

/// Stores and reads the control plane's objects, such as store backups, in a `BackupRepository`: a directory or an S3
/// bucket. A key is a path of names, which consist of letters, digits and `-_.`.
#[derive(Debug)]
pub struct Repository {
    backend: Backend,
    /// The identity that the repository must have; `None` until the platform has marked the repository.
    identity: Option<String>,
    location: String,
}

#[derive(Debug)]
enum Backend {
    Directory(Directory),
    Bucket(Box<Bucket>),
}

type Call<'a, T> = BoxFuture<'a, Result<T, Error>>;

fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !name.is_empty() && !name.starts_with('.') && name.bytes().all(is_allowed)
}

impl Repository {
    /// Prepares access to the repository of `spec`. For S3, reads the credentials and CA files but sends no request
    /// yet.
    pub fn open(spec: &BackupRepositorySpec) -> Result<Self, Error> {
        let backend = match &spec.s3 {
            Some(storage) => Backend::Bucket(Box::new(Bucket::open(storage, &spec.path)?)),
            None => Backend::Directory(Directory {
                root: spec.path.clone(),
            }),
        };

        Ok(Self {
            backend,
            identity: spec.known_identity().map(str::to_owned),
            location: spec.location(),
        })
    }

    /// Validates `key` and the repository's identity, and returns the storage backend. An invalid key could lead
    /// outside the repository.
    async fn backend(&self, key: &str) -> Result<&Backend, Error> {
        if !key.split('/').all(is_name) {
            return Err(Error::Key(key.to_owned()));
        }

        self.check_identity().await?;
        Ok(&self.backend)
    }

    /// Fails if the spec has an identity, and the directory or prefix lacks that identity. Call this before another
    /// tool uses the repository.
    pub fn check_identity(&self) -> Call<'_, ()> {
        Box::pin(async move {
            if self.identity.is_none() || self.read_identity().await? == self.identity {
                Ok(())
            } else {
                Err(Error::UnknownRepository(self.location.clone()))
            }
        })
    }

    /// The identity that the directory or prefix has, whatever the spec says.
    pub async fn read_identity(&self) -> Result<Option<String>, Error> {
        let content = match &self.backend {
            Backend::Directory(directory) => directory.get(IDENTITY_KEY).await?,
            Backend::Bucket(bucket) => bucket.get(IDENTITY_KEY, None).await?,
        };

        let text = content.and_then(|content| String::from_utf8(content).ok());
        let identity = text.map(|text| text.trim().to_owned());
        Ok(identity.filter(|identity| !identity.is_empty()))
    }

    /// Marks the directory or prefix with `identity`.
    pub async fn write_identity(&self, identity: &str) -> Result<(), Error> {
        let content = format!("{identity}\n").into_bytes();
        match &self.backend {
            Backend::Directory(directory) => {
                directory.put(IDENTITY_KEY, content, MODE_PUBLIC).await
            }
            Backend::Bucket(bucket) => bucket.put(IDENTITY_KEY, content, None).await,
        }
    }

    /// Whether the directory or prefix holds nothing, whatever its identity.
    pub async fn is_empty(&self) -> Result<bool, Error> {
        match &self.backend {
            Backend::Directory(directory) => Ok(directory.list("").await?.is_empty()),
            Backend::Bucket(bucket) => bucket.is_empty().await,
        }
    }

    /// Whether the repository is an S3 bucket with Object Lock, which itself refuses to delete an object before the
    /// `retain_until` of [`Self::put`]. Always false for a directory.
    pub fn has_object_lock(&self) -> Call<'_, bool> {
        Box::pin(async move {
            match &self.backend {
                Backend::Directory(_) => Ok(false),
                Backend::Bucket(bucket) => bucket.has_object_lock().await,
            }
        })
    }

    /// Stores an object atomically and durably. If the bucket has Object Lock, the object cannot be deleted before
    /// `retain_until`.
    pub fn put<'a>(
        &'a self,
        key: &'a str,
        content: Vec<u8>,
        retain_until: Option<Timestamp>,
    ) -> Call<'a, ()> {
        Box::pin(async move {
            match self.backend(key).await? {
                Backend::Directory(directory) => directory.put(key, content, MODE_SECRET).await,
                Backend::Bucket(bucket) => bucket.put(key, content, retain_until).await,
            }
        })
    }

    /// Keeps the version that [`Self::get_original`] reads from being deleted before `until`. A lock can be extended,
    /// but not shortened. Does nothing unless the bucket has Object Lock.
    pub fn lock<'a>(&'a self, key: &'a str, until: Timestamp) -> Call<'a, ()> {
        Box::pin(async move {
            if let Backend::Bucket(bucket) = self.backend(key).await?
                && bucket.has_object_lock().await?
            {
                bucket.lock(key, until).await?;
            }
            Ok(())
        })
    }

    /// Reads an object; `None` if the repository exists and the object does not.
    pub fn get<'a>(&'a self, key: &'a str) -> Call<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            match self.backend(key).await? {
                Backend::Directory(directory) => directory.get(key).await,
                Backend::Bucket(bucket) => bucket.get(key, None).await,
            }
        })
    }

    /// Reads the oldest version of an object. Object Lock preserves that version even if the object is later
    /// overwritten or hidden by a delete marker. In a directory, an object has only one version.
    pub fn get_original<'a>(&'a self, key: &'a str) -> Call<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            match self.backend(key).await? {
                Backend::Directory(directory) => directory.get(key).await,
                Backend::Bucket(bucket) => match bucket.versions(key).await?.pop() {
                    Some(oldest) => bucket.get(key, Some(&oldest)).await,
                    None => Ok(None),
                },
            }
        })
    }

    /// The sorted names of the objects and directories directly below `dir`, including objects that an S3 delete marker
    /// hides.
    pub fn list<'a>(&'a self, dir: &'a str) -> Call<'a, Vec<String>> {
        Box::pin(async move {
            let mut names = match self.backend(dir).await? {
                Backend::Directory(directory) => directory.list(dir).await?,
                Backend::Bucket(bucket) => bucket.list(dir).await?,
            };

            names.retain(|name| is_name(name));
            names.sort_unstable();
            names.dedup();
            Ok(names)
        })
    }

    /// Deletes all versions of an object, if the object exists. For a locked object, fails with an error for which
    /// [`Error::is_forbidden`] is true.
    pub fn delete<'a>(&'a self, key: &'a str) -> Call<'a, ()> {
        Box::pin(async move {
            match self.backend(key).await? {
                Backend::Directory(directory) => directory.delete(key).await,
                Backend::Bucket(bucket) => bucket.delete(key).await,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{from_value, json};

    use super::*;

    #[tokio::test]
    async fn refuses_an_empty_or_another_directory() {
        let dir = tempfile::tempdir().unwrap();
        let spec = from_value(json!({"path": dir.path(), "identity": "ours"})).unwrap();
        let repository = Repository::open(&spec).unwrap();

        let refused = repository.put("a/b", vec![1], None).await;
        assert!(matches!(refused, Err(Error::UnknownRepository(_))));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

        repository.write_identity("theirs").await.unwrap();
        let refused = repository.list("a").await;
        assert!(matches!(refused, Err(Error::UnknownRepository(_))));

        repository.write_identity("ours").await.unwrap();
        repository.put("a/b", vec![1], None).await.unwrap();
        assert_eq!(repository.list("a").await.unwrap(), ["b"]);
    }
}
