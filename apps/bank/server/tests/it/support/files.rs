//! An agent's endpoint for application files, which keeps the files in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use dujiang_pki::{Acceptor, AllowedPeers, TlsListener};
use dujiang_service::http::{Limits, Server, problem_response};
use dujiang_types::{Code, Problem};
use tokio::net::TcpListener;

/// The content of the files by name. The key `lost/NAME` marks a file that has only one copy.
pub(crate) type StoredFiles = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

/// Serves files until the test ends, and returns the port.
pub(crate) async fn serve(files: StoredFiles) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let identity = dujiang_sdk::testing::authority().identity("dc/a/agent");
    let listener = TlsListener::mutual(
        listener,
        Acceptor::new(&identity, AllowedPeers::any()).unwrap(),
    );

    let router = Router::new()
        .route("/v1/files/{name}", get(read).put(write))
        .with_state(files);
    tokio::spawn(Server::new(router, Limits::DEFAULT).serve(listener, std::future::pending()));
    port
}

async fn read(State(files): State<StoredFiles>, Path(name): Path<String>) -> Response {
    match files.lock().unwrap().get(&name) {
        Some(content) => content.clone().into_response(),
        None => problem_response(&Problem::new(
            Code::ArchiveUnavailable,
            "the file is missing",
        )),
    }
}

async fn write(
    State(files): State<StoredFiles>,
    Path(name): Path<String>,
    content: Bytes,
) -> StatusCode {
    let mut files = files.lock().unwrap();
    let had_lost_copy = files.remove(&format!("lost/{name}")).is_some();
    if files.insert(name, content.into()).is_none() || had_lost_copy {
        StatusCode::CREATED
    } else {
        StatusCode::NO_CONTENT
    }
}
