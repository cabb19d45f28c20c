//! The objects of one volume, which are read and written through the HTTP API of this host's filer.
//!
//! | Object | Content |
//! |---|---|
//! | `blocks/N` | Block number N of the disk image. A missing block is all zeros. |
//! | `state.json` | The [`VolumeState`] |
//! | `snapshots/request` | The ID of the snapshot that a backup needs |
//! | `snapshots/ID/N` | Block number N as it was when that snapshot began |
//! | `uploads/ID` | An object before it gets its name |
//! | `abandoned/ID` | An upload that an interrupted write has left. It can share its data with a block, and must not be deleted. |

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dujiang_api::storage::object_store::ports;
use dujiang_assignment::{StorageAssignment, VolumeState, bucket_name};
use dujiang_pki::StorageKey;
use dujiang_service::retry::Retry;
use dujiang_types::HostId;
use dujiang_types::error::chain;
use futures_util::TryFutureExt as _;
use reqwest::{Client, Method, RequestBuilder, StatusCode};
use serde::Deserialize;

pub(super) const BLOCK_BYTES: usize = 64 << 10;
pub(super) const SNAPSHOT_REQUEST: &str = "snapshots/request";
const UPLOADS: &str = "uploads";
/// The number of blocks that are transferred at a time.
pub(super) const CONCURRENCY: usize = 16;
/// The timeout of one attempt to read or upload.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request is retried. The store can need a minute and a half to recover from the loss of a data center.
const RETRY_FOR: Duration = Duration::from_secs(180);
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) fn block_name(number: u64) -> String {
    format!("blocks/{number}")
}

pub(super) fn preserved_block_name(snapshot: &str, number: u64) -> String {
    format!("snapshots/{snapshot}/{number}")
}

/// The first page of a directory, as the filer lists it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    /// `null` in an empty directory. The field must exist, so that no other answer counts as an empty listing.
    #[serde(deserialize_with = "Option::deserialize")]
    entries: Option<Vec<Entry>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    full_path: String,
}

#[derive(Debug, Clone)]
pub(super) struct VolumeBucket {
    pub(super) client: Client,
    /// The URL of the filer, and the path of the bucket within the filer.
    pub(super) origin: String,
    pub(super) path: String,
}

impl VolumeBucket {
    /// The client uses only the filer of `host`, because writes through several filers could overtake each other.
    pub(super) fn new(
        store: Option<&StorageAssignment>,
        host: &HostId,
        uid: &str,
    ) -> io::Result<Self> {
        let own = store.and_then(|store| Some((store, *store.hosts.get(host)?)));
        let (store, address) =
            own.ok_or_else(|| io::Error::other("the volume is not assigned to this host"))?;
        let builder = StorageKey(store.key.clone())
            .http_client(address)
            .map_err(io::Error::other)?;

        Ok(Self {
            client: builder
                .timeout(ATTEMPT_TIMEOUT)
                .build()
                .map_err(io::Error::other)?,
            origin: format!("https://{}", SocketAddr::new(address, ports::FILER)),
            path: format!("/buckets/{}", bucket_name(uid)),
        })
    }

    pub(super) async fn get(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        retry(|| self.send(Method::GET, name)).await
    }

    /// Replaces an object atomically. The object is on disk in two data centers when this method returns.
    pub(super) async fn put(&self, name: &str, content: &[u8]) -> io::Result<()> {
        retry(|| self.upload_and_rename(name, content)).await
    }

    pub(super) async fn remove_snapshots(&self) -> io::Result<()> {
        retry(|| self.send(Method::DELETE, "snapshots?recursive=true"))
            .await
            .map(drop)
    }

    /// The names of some uploads that have not got their final name; empty only if there are none.
    pub(super) async fn unfinished_uploads(&self) -> io::Result<Vec<String>> {
        let listing = self.get(&format!("{UPLOADS}/")).await?;
        let listing: Option<Listing> = listing
            .map(|json| serde_json::from_slice(&json))
            .transpose()?;

        let entries = listing
            .and_then(|listing| listing.entries)
            .unwrap_or_default();
        let ids = entries
            .iter()
            .filter_map(|entry| entry.full_path.rsplit('/').next());
        Ok(ids.map(str::to_owned).collect())
    }

    /// Sets aside the uploads that interrupted writes have left. No such write may still take effect.
    pub(super) async fn abandon_uploads(&self) -> io::Result<()> {
        for id in self.unfinished_uploads().await? {
            let (from, to) = (format!("{UPLOADS}/{id}"), format!("abandoned/{id}"));
            // A backup may have renamed its own upload meanwhile. Any other upload is found again.
            if let Err(error) = self.rename(&from, &to).await {
                tracing::debug!(
                    error = chain(&error.without_url()),
                    "cannot abandon an upload"
                );
            }
        }
        Ok(())
    }

    /// Reads a block; `None` if the block was never written.
    pub(super) async fn get_block(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match self.get(name).await? {
            Some(block) if block.len() != BLOCK_BYTES => {
                Err(io::Error::other(format!("{name} of the volume is damaged")))
            }
            block => Ok(block),
        }
    }

    pub(super) async fn state(&self) -> io::Result<VolumeState> {
        match self.get(VolumeState::FILE).await? {
            Some(json) => Ok(serde_json::from_slice(&json)?),
            None => Ok(VolumeState::default()),
        }
    }

    pub(super) async fn put_state(&self, state: &VolumeState) -> io::Result<()> {
        self.put(VolumeState::FILE, &serde_json::to_vec(state)?)
            .await
    }

    fn request(&self, method: Method, name: &str) -> RequestBuilder {
        self.client
            .request(method, format!("{}{}/{name}", self.origin, self.path))
    }

    /// Sends a request without a body. Returns `None` if the object does not exist.
    async fn send(&self, method: Method, name: &str) -> reqwest::Result<Option<Vec<u8>>> {
        // Only with this header is the listing of a directory in JSON.
        let request = self
            .request(method, name)
            .header("accept", "application/json");
        let response = request.send().await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }

        Ok(Some(response.error_for_status()?.bytes().await?.into()))
    }

    /// The filer completes an abandoned upload whenever a stalled volume server resumes. Under its final name, that upload
    /// would replace a newer block. A rename involves only the filer and its etcd member, whose stalls are bounded.
    async fn upload_and_rename(&self, name: &str, content: &[u8]) -> reqwest::Result<()> {
        let temporary = format!("{UPLOADS}/{}", uuid::Uuid::new_v4());
        let upload = self
            .request(Method::PUT, &temporary)
            .header("content-type", "application/octet-stream");
        upload
            .body(content.to_vec())
            .send()
            .await?
            .error_for_status()?
            .bytes()
            .await?;

        self.rename(&temporary, name).await
    }

    /// The filer creates the new name before it removes the old name.
    async fn rename(&self, from: &str, to: &str) -> reqwest::Result<()> {
        let rename = self.request(Method::POST, &format!("{to}?mv.from={}/{from}", self.path));
        rename
            .timeout(RETRY_FOR)
            .send()
            .await?
            .error_for_status()
            .map(drop)
    }
}

/// Repeats a request until it succeeds, so that a program waits for the store instead of getting an I/O error.
async fn retry<T, F: Future<Output = reqwest::Result<T>>>(
    attempt: impl Fn() -> F,
) -> io::Result<T> {
    let warn = |error: &reqwest::Error| {
        tracing::warn!(
            error = chain(error),
            "repeating a request to the object store"
        );
        true
    };

    let attempt = || attempt().map_err(reqwest::Error::without_url);
    let result = Retry::every(RETRY_DELAY)
        .within(RETRY_FOR)
        .run(attempt, warn)
        .await;
    result.map_err(|error| io::Error::other(format!("the object store fails: {}", chain(&error))))
}
