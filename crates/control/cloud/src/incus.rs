//! A client for the parts of the Incus REST API that pools use.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_iaas::backups::Disk;
use dujiang_iaas::kinds::{IncusSpec, PoolSpec};
use dujiang_service::lock;
use dujiang_types::Code;
use dujiang_types::error::chain;
use dujiang_types::keys::KeyName;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;

use crate::keys::CloudKeys;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of one request. Longer work is a background operation in Incus.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const WAIT_S: u64 = 5;
/// How long the upload of a disk backup to Incus may take when a machine or volume is restored.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The length at which an Incus error message is truncated. Incus can quote the whole output of a program in an error.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// Why a request to Incus, the engine that runs machines, has failed: there was no response, or there was an error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// Incus or a member of its cluster did not respond, so nothing is known about the state of its objects.
    #[error("the engine is unreachable: {0}")]
    Unreachable(String),
    /// Nothing is known about one object, because its host or the repository does not respond.
    #[error("{0}")]
    Unknown(String),
    /// The engine responded with an error, or its state conflicts with the platform's.
    #[error("{message}")]
    Failed { code: u64, message: String },
}

impl Error {
    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::Failed {
            code: 500,
            message: message.into(),
        }
    }

    /// Converts an error that Incus reported. An unreachable member, a moving volume and a full disk are recognized by
    /// the message text, because Incus has no error codes for them.
    fn reported(code: u64, message: &str) -> Self {
        if message.starts_with("Missing event connection")
            || message.contains("Unable to connect to:")
            || message.contains("peer node ")
        {
            return Self::Unreachable("a member of its cluster does not respond".to_owned());
        }

        if message.contains("More than one cluster member has a volume") {
            let reason = "the volume exists on two hosts, as it does while it moves; if this lasts, ask an operator";
            return Self::Unknown(reason.to_owned());
        }

        let lowercase = message.to_lowercase();
        if lowercase.contains("no space left on device")
            || lowercase.contains("disk quota exceeded")
        {
            tracing::warn!(
                error = format!("{message:.MESSAGE_CHARS_MAX$}"),
                "the engine is out of space"
            );
            return Self::failed(
                "the disk or the storage of its host is full; choose a larger disk, or ask an operator for more capacity",
            );
        }

        Self::Failed {
            code,
            message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
        }
    }

    pub(crate) fn untrusted() -> Self {
        let remedy = "pipe `dujiang pool certificate` into `incus config trust add-certificate -`";
        Self::failed(format!("Incus does not trust the platform; {remedy}"))
    }

    fn is_not_found(&self) -> bool {
        matches!(self, Self::Failed { code: 404, .. })
    }
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Self {
        Self::Unreachable(chain(&error.without_url()))
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::failed(error.to_string())
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        Self::new(Code::EngineFailed, error.to_string())
    }
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// The cache of HTTP clients for the Incus servers of all pools. A client is kept for each pair of the server
/// certificate's fingerprint and the version of the platform's client certificate.
#[derive(Debug, Clone, Default)]
pub(crate) struct Engines {
    clients: Arc<Mutex<BTreeMap<(String, u32), reqwest::Client>>>,
}

/// The connection to one Incus server or cluster.
#[derive(Debug, Clone)]
pub(crate) struct Incus {
    http: reqwest::Client,
    pub(crate) spec: IncusSpec,
}

impl Incus {
    pub(crate) fn connect(cluster: &Cluster, spec: &IncusSpec) -> Result<Self> {
        let keys = cluster.public_keys();
        Self::connect_as(cluster, spec, keys.active(KeyName::EngineClient).number)
    }

    /// Creates a client for the Incus in `spec` that authenticates with the given `version` of the platform's client
    /// certificate, as a key rotation needs. Fails if that version is retired.
    pub(crate) fn connect_as(cluster: &Cluster, spec: &IncusSpec, version: u32) -> Result<Self> {
        let engines = cluster.extension::<Engines>();
        let key = (spec.fingerprint.clone(), version);
        let mut clients = lock(&engines.clients);
        if !clients.contains_key(&key) {
            let builder = CloudKeys::of(cluster)
                .engine_identity(version)
                .ok_or_else(|| Error::failed("the client certificate is retired"))?
                .http_client(&spec.fingerprint)
                .map_err(|error| Error::failed(chain(&error)))?;
            clients.insert(
                key.clone(),
                builder.connect_timeout(CONNECT_TIMEOUT).build()?,
            );
        }

        Ok(Self {
            http: clients[&key].clone(),
            spec: spec.clone(),
        })
    }

    pub(crate) async fn of_pool(cluster: &Cluster, pool: &str) -> ApiResult<Self> {
        Ok(Self::connect(
            cluster,
            &cluster.require::<PoolSpec>(pool).await?.spec.incus,
        )?)
    }

    /// The Incus API path of the collection of custom volumes in this pool's storage, relative to `/1.0`.
    pub(crate) fn volumes(&self) -> String {
        format!("/storage-pools/{}/volumes/custom", self.spec.storage_pool)
    }

    /// The Incus API path of a disk, relative to `/1.0`: the instance's path for a machine, or else the custom volume's
    /// path.
    pub(crate) fn disk_path(&self, disk: Disk<'_>) -> String {
        let id = disk.metadata.id();
        match disk.machine_type {
            Some(_) => format!("/instances/{id}"),
            None => format!("{}/{id}", self.volumes()),
        }
    }

    /// Builds a request to Incus that the caller must send. `path` is relative to `/1.0`. No overall timeout is set, so
    /// the request suits long transfers.
    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.http.request(
            method,
            format!("{}/1.0{path}", self.spec.url.trim_end_matches('/')),
        )
    }

    /// Reads the Incus object at `path`, which is relative to `/1.0`, and returns the `metadata` field of the response.
    pub(crate) async fn get(&self, path: &str) -> Result<Value> {
        let response = self
            .request(Method::GET, path)
            .timeout(REQUEST_TIMEOUT)
            .send()
            .await?;
        Ok(envelope(response).await?["metadata"].take())
    }

    /// Reads the Incus object at `path`. Returns `None` only if Incus states that the object does not exist; any other
    /// failure is an error.
    pub(crate) async fn find(&self, path: &str) -> Result<Option<Value>> {
        match self.get(path).await {
            Err(error) if error.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Sends a modifying request to Incus without waiting for its completion. Returns the ID of the background
    /// operation that does the work, or `None` if the change is already complete.
    pub(crate) async fn start(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Option<String>> {
        operation_id(
            self.request(method, path)
                .json(body)
                .timeout(REQUEST_TIMEOUT)
                .send()
                .await?,
        )
        .await
    }

    /// Waits up to five seconds for a background operation of Incus. Returns the operation if it has finished,
    /// successfully or not, and `None` if it is still running.
    pub(crate) async fn poll(&self, id: &str) -> Result<Option<Value>> {
        // Incus reports a timeout and a failed operation in the same way.
        let operation = match self
            .get(&format!("/operations/{id}/wait?timeout={WAIT_S}"))
            .await
        {
            Err(Error::Failed { .. }) => self.get(&format!("/operations/{id}")).await?,
            result => result?,
        };

        Ok((operation["status_code"].as_u64() >= Some(200)).then_some(operation))
    }

    /// Waits without a time limit for the Incus background operation `id`, and returns its result or its error. If `id`
    /// is `None`, there is nothing to wait for, and the result is JSON `null`.
    pub(crate) async fn wait(&self, id: Option<String>) -> Result<Value> {
        let Some(id) = id else { return Ok(Value::Null) };
        loop {
            if let Some(operation) = self.poll(&id).await? {
                return outcome(operation);
            }
        }
    }

    /// Fails unless the host has a dedicated volume (`storage.backups_volume`) for the temporary files of exports and
    /// imports. Without that volume, a tenant could fill the host's root file system.
    pub(crate) async fn require_staging_volume(&self, member: Option<&str>) -> Result<()> {
        let server = self.get(&target(member)).await?;
        if text(&server["config"]["storage.backups_volume"]).is_empty() {
            return Err(Error::failed(
                "the host has no volume for exports; an operator must set `storage.backups_volume` in Incus",
            ));
        }
        Ok(())
    }

    async fn running_operations(&self) -> Result<Vec<Value>> {
        let operations = self.get("/operations?recursion=1").await?;
        Ok(operations["running"]
            .as_array()
            .cloned()
            .unwrap_or_default())
    }

    /// Whether Incus is running an operation that drains (evacuates) or undrains (restores) any member of its cluster.
    /// Such an operation may stop and start instances.
    pub(crate) async fn is_evacuating(&self) -> Result<bool> {
        let descriptions = ["Evacuating cluster member", "Restoring cluster member"];
        let operations = self.running_operations().await?;
        Ok(operations
            .iter()
            .any(|operation| descriptions.contains(&text(&operation["description"]))))
    }

    /// Waits until the Incus background operations that are now running on the object at `path` have finished,
    /// successfully or not.
    pub(crate) async fn wait_until_idle(&self, path: &str) -> Result<()> {
        let url = format!("/1.0{path}");
        for operation in self.running_operations().await? {
            let is_concerned = operation["resources"]
                .as_object()
                .is_some_and(|kinds| kinds.values().any(|urls| urls[0] == url));
            if is_concerned {
                while self.poll(text(&operation["id"])).await?.is_none() {}
            }
        }

        Ok(())
    }

    /// Sends a modifying request to Incus, waits for the background operation if there is one, and returns the
    /// operation's result.
    pub(crate) async fn run(&self, method: Method, path: &str, body: &Value) -> Result<Value> {
        self.wait(self.start(method, path, body).await?).await
    }

    /// Makes an Incus object match `desired`: creates the object in `collection` if it is missing, or replaces it if a
    /// desired field differs. `key` is the field of `desired` that holds the object's name.
    pub(crate) async fn apply(&self, collection: &str, key: &str, desired: &Value) -> Result<()> {
        let path = format!("{collection}/{}", text(&desired[key]));
        match self.find(&path).await? {
            Some(actual) if !differs(&actual, desired) => Ok(()),
            Some(_) => self.run(Method::PUT, &path, desired).await.map(drop),
            None => self.run(Method::POST, collection, desired).await.map(drop),
        }
    }

    /// Deletes the Incus object at `path`, and waits until the deletion has finished. A missing object counts as
    /// success.
    pub(crate) async fn delete(&self, path: &str) -> Result<()> {
        match self.start(Method::DELETE, path, &Value::Null).await {
            // The error can be about another object, which was deleted while Incus looked for this object's users.
            Err(error) if error.is_not_found() => match self.find(path).await? {
                Some(_) => Err(error),
                None => Ok(()),
            },
            id => self.wait(id?).await.map(drop),
        }
    }
}

/// Returns the `metadata` of a finished Incus background operation if the operation succeeded, and otherwise its error.
pub(crate) fn outcome(mut operation: Value) -> Result<Value> {
    match operation["status_code"].as_u64() {
        Some(200) => Ok(operation["metadata"].take()),
        _ => Err(Error::reported(500, text(&operation["err"]))),
    }
}

/// Reads a response from Incus, and returns the ID of the background operation that the request has started. Returns
/// `None` if the request completed at once, and fails on an error response.
pub(crate) async fn operation_id(response: Response) -> Result<Option<String>> {
    let body = envelope(response).await?;
    if body["type"] != "async" {
        return Ok(None);
    }
    Ok(body["metadata"]["id"].as_str().map(str::to_owned))
}

async fn envelope(response: Response) -> Result<Value> {
    let body: Value = response.json().await?;
    match body["type"].as_str() {
        Some("sync" | "async") => Ok(body),
        Some("error") => Err(Error::reported(
            body["error_code"].as_u64().unwrap_or(500),
            text(&body["error"]),
        )),
        _ => Err(Error::Unreachable(
            "the response is not from Incus".to_owned(),
        )),
    }
}

/// Whether any top-level field of the JSON object `desired` has another value in `actual`. Fields that only `actual`
/// has are ignored.
pub(crate) fn differs(actual: &Value, desired: &Value) -> bool {
    let mut fields = desired.as_object().into_iter().flatten();
    fields.any(|(key, value)| actual[key] != *value)
}

/// Returns the text of a JSON string, or an empty string if the value is missing or is not a string.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The query string `?target=MEMBER`, which directs an Incus request to one host of its cluster. Empty for `None`.
pub(crate) fn target(member: Option<&str>) -> String {
    member.map_or_default(|member| format!("?target={member}"))
}

/// Appends a text file with `content` at `path` to a tar archive in memory, such as the metadata of an Incus image or
/// backup.
pub(crate) fn append_file(
    archive: &mut tar::Builder<Vec<u8>>,
    path: &str,
    content: &str,
) -> std::io::Result<()> {
    archive.append_data(
        &mut tar_header(content.len() as u64),
        path,
        content.as_bytes(),
    )
}

/// The tar header of a regular file of `size` bytes that root owns.
pub(crate) fn tar_header(size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}
