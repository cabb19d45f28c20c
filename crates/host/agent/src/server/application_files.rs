//! The endpoint at which applications store immutable files in backup repositories, and read those files.
//!
//! The endpoint has a port of its own, so that applications cannot occupy the connections on which leases depend.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Extension, Path, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use dujiang_api::Object;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_backup::application_files::{self, FileError, FileRepository};
use dujiang_pki::{Acceptor, AllowedPeers, Peer, Role, SpiffeId, TlsListener};
use dujiang_service::http::{Limits, Server, problem_response};
use dujiang_service::lock;
use dujiang_types::units_file::{FILE_BYTES_MAX, FILES_PORT};
use dujiang_types::validation::join;
use dujiang_types::{Code, Problem};
use futures_util::future::try_join_all;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::file_quota::{FileQuota, UploadError};
use super::listener::bind;
use crate::assignment::ResourceCache;
use crate::shared::Shared;

const LIMITS: Limits = Limits {
    connections: 128,
    header_timeout: Duration::from_secs(10),
    header_bytes: 8 << 10,
    max_age: Some(Duration::from_secs(60)),
    drain_timeout: Duration::from_secs(30),
};
/// The most uploads that are in memory at once.
const UPLOADS_MAX: usize = 4;
/// The time limit for storing a new file. The SDK waits longer, so that the application receives the agent's error.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a repair waits to learn whether every copy is intact.
const COPIES_TIMEOUT: Duration = Duration::from_secs(5);

struct Endpoint {
    resources: watch::Receiver<ResourceCache>,
    /// The repositories that have been used, by name.
    repositories: Mutex<BTreeMap<String, Arc<FileRepository>>>,
    uploads: Semaphore,
    /// One lock for each application, which is held while a new file is stored and counted.
    quota_locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    host: IpAddr,
}

/// Serves `GET` and `PUT /v1/files/{sha256}` forever, from the moment at which a repository of this host keeps files.
pub(crate) async fn serve(
    shared: Arc<Shared>,
    mut resources: watch::Receiver<ResourceCache>,
    host: IpAddr,
) {
    let keeps_files = |resources: &ResourceCache| {
        let mut repositories = resources.repositories.values();
        repositories.any(|repository| repository.spec.files.is_some())
    };
    if resources.wait_for(keeps_files).await.is_err() {
        return;
    }

    let peers = AllowedPeers::roles(&[Role::Application, Role::Agent, Role::ReadOnly]);
    let acceptor = match Acceptor::new(&shared.options.identity, peers) {
        Ok(acceptor) => acceptor,
        Err(error) => return tracing::error!(%error, "cannot configure TLS for application files"),
    };
    let router = Router::new()
        .route("/v1/files/{name}", get(handle).put(handle))
        .with_state(Arc::new(Endpoint {
            resources,
            repositories: Mutex::default(),
            uploads: Semaphore::new(UPLOADS_MAX),
            quota_locks: Mutex::default(),
            host,
        }));

    let address = SocketAddr::new(host, FILES_PORT);
    let listener = TlsListener::mutual(bind(address).await, acceptor);
    Server::new(router, LIMITS).serve(listener, pending()).await;
}

/// Whether `peer` may use the files in a repository. `current_uid` is the UID of the application that the peer names.
///
/// Checkers read with the certificate of an agent or of a read-only database user, which names no application. Such a
/// reader still needs the file's name and key, which only the application's database has.
fn is_allowed(
    peer: &SpiffeId,
    current_uid: Option<&str>,
    repository: &BackupRepositorySpec,
    is_write: bool,
) -> bool {
    match (peer.role(), peer.subject()) {
        (Role::Application, Some(application)) => {
            current_uid == Some(peer.uid()) && repository.keeps_files_of(application)
        }
        (Role::Agent | Role::ReadOnly, _) => !is_write && repository.files.is_some(),
        _ => false,
    }
}

impl Endpoint {
    fn repositories_of(&self, peer: &SpiffeId, is_write: bool) -> Vec<Arc<FileRepository>> {
        let resources = self.resources.borrow().clone();
        let current_uid = resources
            .applications
            .values()
            .find(|application| Some(application.id()) == peer.subject())
            .map(|application| application.metadata.uid.as_str());

        let mut used = lock(&self.repositories);
        used.retain(|name, repository| {
            let current = resources.repositories.get(name);
            current.is_some_and(|current| current.spec == *repository.spec())
        });

        let mut allowed = Vec::new();
        for repository in resources.repositories.values() {
            if is_allowed(peer, current_uid, &repository.spec, is_write) {
                let open = || FileRepository::new(repository.id(), &repository.spec);
                allowed.push(Arc::clone(
                    used.entry(repository.id().to_owned()).or_insert_with(open),
                ));
            }
        }
        allowed
    }

    fn quota_of(&self, application: &str) -> FileQuota {
        let resources = self.resources.borrow().clone();
        let mut repositories = Vec::new();
        for repository in resources.repositories.values() {
            if repository.spec.keeps_files_of(application) {
                repositories.push(Object::<BackupRepositorySpec>::clone(repository));
            }
        }

        FileQuota {
            application: application.to_owned(),
            host: self.host,
            repositories,
        }
    }

    fn quota_lock(&self, application: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = lock(&self.quota_locks);
        Arc::clone(locks.entry(application.to_owned()).or_default())
    }

    /// Stores a new file within the application's quota, or repairs the copies of an existing file. Returns whether a copy
    /// had to be written.
    async fn store(
        &self,
        quota: FileQuota,
        targets: Vec<Arc<FileRepository>>,
        name: String,
        content: Bytes,
    ) -> Result<bool, UploadError> {
        let deadline = Instant::now() + UPLOAD_TIMEOUT;
        if let Some(repaired) = repair(&targets, &name, &content).await {
            return repaired.map_err(UploadError::File);
        }

        let names = join(
            quota
                .repositories
                .iter()
                .map(Object::<BackupRepositorySpec>::id),
        );
        let quota_lock = self.quota_lock(&quota.application);
        let upload = async move {
            let guard = quota_lock.lock_owned().await;
            // The task continues if the application disconnects. The file could otherwise be stored without being counted.
            let task = tokio::spawn(async move {
                let _guard = guard;
                quota.store(&targets, &name, &content).await
            });
            task.await
        };

        match timeout_at(deadline, upload).await {
            Ok(Ok(result)) => result.map(|()| true),
            _ => Err(UploadError::File(FileError::NotStored(format!(
                "one of these repositories does not respond: {names}"
            )))),
        }
    }
}

/// Replaces the missing and damaged copies of a file, and returns whether there were any. `None` if the file is new.
async fn repair(
    targets: &[Arc<FileRepository>],
    name: &str,
    content: &[u8],
) -> Option<Result<bool, FileError>> {
    application_files::get(targets, name).await.ok()?;

    // A repository that hangs must not delay the error, which comes from `put`.
    let reads = targets
        .chunks(1)
        .map(|one| application_files::get(one, name));
    let copies = timeout(COPIES_TIMEOUT, try_join_all(reads)).await;
    let has_lost_copy = matches!(copies, Ok(Err(_)));

    let stored = application_files::put(targets, name, content).await;
    Some(stored.map(|()| has_lost_copy))
}

async fn handle(
    State(endpoint): State<Arc<Endpoint>>,
    Extension(peer): Extension<Peer>,
    Path(name): Path<String>,
    method: Method,
    body: Body,
) -> Response {
    let is_write = method == Method::PUT;
    let repositories = endpoint.repositories_of(&peer.name, is_write);
    if repositories.is_empty() {
        let detail = format!("no BackupRepository lists {} in spec.files", peer.name);
        return problem_response(&Problem::new(Code::Forbidden, detail));
    }

    let result = if is_write {
        let quota = endpoint.quota_of(peer.name.subject().unwrap_or_default());
        let _permit = endpoint.uploads.acquire().await;
        let content = match to_bytes(body, FILE_BYTES_MAX).await {
            Ok(content) => content,
            Err(error) => {
                return problem_response(&Problem::new(Code::RequestInvalid, error.to_string()));
            }
        };
        let stored = endpoint.store(quota, repositories, name, content).await;
        stored.map(|is_written| {
            if is_written {
                StatusCode::CREATED
            } else {
                StatusCode::NO_CONTENT
            }
            .into_response()
        })
    } else {
        let content = application_files::get(&repositories, &name).await;
        content.map(Vec::into_response).map_err(UploadError::File)
    };

    result.unwrap_or_else(|error| {
        let code = match error {
            UploadError::QuotaExceeded { .. } => Code::QuotaExceeded,
            UploadError::File(FileError::Name) => Code::RequestInvalid,
            UploadError::File(FileError::OneRegion) => Code::Rejected,
            UploadError::File(FileError::NotStored(_) | FileError::NoCopy(_)) => {
                Code::ArchiveUnavailable
            }
        };
        problem_response(&Problem::new(code, error.to_string()))
    })
}

#[cfg(test)]
mod tests {
    use dujiang_pki::testing::TestCa;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn repair_tells_whether_a_copy_was_lost() {
        // The SHA-256 of `abc`.
        const NAME: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let dir = tempfile::tempdir().unwrap();
        let targets = ["east", "west"].map(|region| {
            let path = dir.path().join(region);
            std::fs::create_dir(&path).unwrap();
            let spec = json!({"path": path, "files": {"region": region, "applications": ["shop"]}});
            FileRepository::new(region, &serde_json::from_value(spec).unwrap())
        });
        let repaired = async || repair(&targets, NAME, b"abc").await.map(Result::unwrap);

        assert_eq!(repaired().await, None);
        application_files::put(&targets, NAME, b"abc")
            .await
            .unwrap();
        assert_eq!(repaired().await, Some(false));

        let copy = dir.path().join("west/files/ba").join(NAME);
        std::fs::remove_file(&copy).unwrap();
        assert_eq!(repaired().await, Some(true));
        std::fs::write(&copy, "abd").unwrap();
        assert_eq!(repaired().await, Some(true));
        assert_eq!(std::fs::read(copy).unwrap(), b"abc");
    }

    #[test]
    fn only_listed_applications_store_files() {
        let spec = json!({"path": "/files", "files": {"region": "east", "applications": ["shop"]}});
        let spec = serde_json::from_value(spec).unwrap();
        let ca = TestCa::default();

        for (path, uid, expected) in [
            ("dc/a/application/shop", "current", [true, true]),
            ("dc/a/application/shop", "deleted", [false, false]),
            ("dc/a/application/other", "current", [false, false]),
            ("dc/a/agent", "", [true, false]),
            ("operator/shop", "current", [false, false]),
        ] {
            let peer = ca.name(path).with_uid(uid);
            let allowed =
                [false, true].map(|is_write| is_allowed(&peer, Some("current"), &spec, is_write));
            assert_eq!(allowed, expected, "{path} {uid}");
        }
    }
}
