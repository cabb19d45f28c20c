//! Converts between the objects of a bucket and one stream, which the agent passes to or from restic.
//!
//! Each object is one line of JSON, followed by `size_bytes` bytes of content. The last line is `null`, so that a
//! truncated archive is never taken for a smaller bucket:
//!
//! ```text
//! {"key":"a.txt","size_bytes":5,"modified":"2027-01-05T02:00:00Z","headers":[["content-type","text/plain"]]}
//! hellonull
//! ```
//!
//! An archive is not a snapshot. It has every object that stays unchanged during the export, and either version of an
//! object that is replaced meanwhile.

mod export;
mod import;
mod merge;
mod record;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, Write};
use std::path::Path;

use axum::http::Method;
use dujiang_assignment::StorageAssignment;
use dujiang_types::HostId;
use dujiang_types::error::chain;

use crate::gateway::read_assignment;
use crate::request::S3Request;
use crate::upstream::Upstream;
pub use merge::Merge;
use record::{ArchiveError, Record, retry};

/// One bucket in the object store.
pub struct Archive {
    upstream: Upstream,
    uid: String,
}

impl Archive {
    /// Opens the bucket with the UID `uid` on `host`, whose S3 gateway has the directory `dir`. Fails unless the bucket
    /// is assigned to that host.
    pub fn open(dir: &Path, host: &HostId, uid: &str) -> io::Result<Self> {
        let assignment = read_assignment(&dir.join(StorageAssignment::FILE))?;
        match assignment.hosts.get(host) {
            Some(address) if assignment.buckets.contains_key(uid) => Ok(Self {
                upstream: Upstream::new(&assignment, *address)?,
                uid: uid.to_owned(),
            }),
            _ => Err(io::Error::other("the bucket is not assigned to this host")),
        }
    }

    /// Writes all objects with their metadata and tags to `output`. The writes block the calling thread.
    pub async fn export(&self, output: &mut dyn Write) -> io::Result<()> {
        Box::pin(export::run(&self.upstream, &self.uid, output))
            .await
            .map_err(|error| to_io(&error))
    }

    /// Like [`Self::export`], but writes an archive without objects if the object store has lost the bucket.
    pub async fn salvage(&self, output: &mut dyn Write) -> io::Result<()> {
        let ask = || {
            self.upstream
                .call(&self.uid, S3Request::new(Method::HEAD, ""))
        };
        let bucket = Box::pin(retry(ask)).await;
        if bucket.map_err(|error| to_io(&error.into()))?.is_some() {
            return self.export(output).await;
        }

        Record::write(None, output)?;
        output.flush()
    }

    /// Stores the objects of the archive in `input`. The reads block the calling thread. After a failure, the bucket
    /// has only some of the objects.
    pub async fn import(&self, input: &mut dyn BufRead) -> io::Result<()> {
        Box::pin(import::run(&self.upstream, &self.uid, input, |_| true))
            .await
            .map_err(|error| to_io(&error))
    }

    /// Like [`Self::import`], but combines several archives, newest first, into the objects of one time. Returns the
    /// number of objects of the oldest archive that the following archive lacks.
    pub async fn merge(&self, input: &mut dyn BufRead, merge: Merge) -> io::Result<u64> {
        Box::pin(merge::run(&self.upstream, &self.uid, input, merge))
            .await
            .map_err(|error| to_io(&error))
    }
}

fn to_io(error: &ArchiveError) -> io::Error {
    io::Error::other(chain(error))
}
