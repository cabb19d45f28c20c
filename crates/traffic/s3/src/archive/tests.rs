//! Exports and imports a bucket of an S3 service that keeps its objects in memory.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::future::pending;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use dujiang_pki::{CertificateReloader, StorageKey, TlsListener};
use dujiang_service::http::{Limits, Server};
use dujiang_service::lock;
use dujiang_types::Secret;
use serde_json::json;
use tokio::net::TcpListener;

use super::*;

const METADATA: [&str; 2] = ["content-type", "x-amz-meta-author"];

/// The headers and the content of each object, by the path of its URL.
type Objects = Arc<Mutex<BTreeMap<String, (HeaderMap, Bytes)>>>;

fn answer(
    objects: &Objects,
    method: &Method,
    uri: &Uri,
    mut headers: HeaderMap,
    body: Bytes,
) -> Response {
    let mut objects = lock(objects);
    let path = uri.path();

    if path.matches('/').count() == 1 {
        let mut listing = "<IsTruncated>false</IsTruncated>".to_owned();
        for key in objects.keys().filter_map(|key| key.strip_prefix(path)) {
            write!(listing, "<Contents><Key>{}</Key></Contents>", &key[1..]).unwrap();
        }
        return listing.into_response();
    }
    if method != Method::PUT {
        return objects[path].clone().into_response();
    }

    let metadata = METADATA
        .into_iter()
        .filter_map(|name| Some((name.parse().unwrap(), headers.remove(name)?)));
    objects.insert(path.to_owned(), (metadata.collect(), body));
    StatusCode::OK.into_response()
}

/// Starts the service, and returns a function that opens one of the buckets `old` and `new`.
async fn start(dir: &Path, objects: &Objects) -> impl Fn(&str) -> Archive {
    let key = StorageKey(Secret("secret".to_owned()).into());
    let (ca, member) = key.member_files(Ipv4Addr::LOCALHOST.into()).unwrap();
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let bucket =
        json!({"id": "shop", "application_uid": null, "quota_bytes": 0, "phase": "active"});
    let assignment = json!({
        "uid": "store",
        "key": [],
        "hosts": {"a": "127.0.0.1"},
        "s3": {
            "endpoint": tcp.local_addr().unwrap(),
            "region": "test",
            "credentials_file": dir.join("credentials"),
            "ca_file": dir.join("ca"),
        },
        "buckets": {"old": bucket, "new": bucket},
    });
    let credentials = json!({"access_key": "gateway", "secret_key": "secret"});

    fs::write(dir.join("ca"), ca).unwrap();
    fs::write(dir.join("member"), member.0).unwrap();
    dujiang_service::files::write_credential(dir.join("credentials"), credentials.to_string())
        .unwrap();
    fs::write(dir.join(StorageAssignment::FILE), assignment.to_string()).unwrap();

    let certificates = CertificateReloader::open_identity(&dir.join("member")).unwrap();
    let listener = TlsListener::public(tcp, certificates.acceptor());
    let handler = |State(objects): State<Objects>,
                   method: Method,
                   uri: Uri,
                   headers: HeaderMap,
                   body: Bytes| {
        std::future::ready(answer(&objects, &method, &uri, headers, body))
    };
    let router = Router::new()
        .fallback(handler)
        .with_state(Arc::clone(objects));
    tokio::spawn(Server::new(router, Limits::DEFAULT).serve(listener, pending()));

    move |uid: &str| Archive::open(dir, &"a".parse().unwrap(), uid).unwrap()
}

#[tokio::test]
async fn restores_content_and_metadata_and_refuses_a_damaged_archive() {
    let mut headers = HeaderMap::new();
    headers.insert(METADATA[0], "image/png".parse().unwrap());
    headers.insert(METADATA[1], "李".as_bytes().try_into().unwrap());
    let photo = (headers, Bytes::from_static(b"null\n\xff"));

    let objects = Objects::default();
    for path in ["/dujiang-old/a/photo", "/dujiang-other/secret"] {
        lock(&objects).insert(path.to_owned(), photo.clone());
    }
    let dir = tempfile::tempdir().unwrap();
    let open = start(dir.path(), &objects).await;

    let mut archive = Vec::new();
    open("old").export(&mut archive).await.unwrap();
    open("new").import(&mut &archive[..]).await.unwrap();
    assert_eq!(lock(&objects)["/dujiang-new/a/photo"], photo);

    let escaping = b"{\"key\":\"../dujiang-other/x\",\"size_bytes\":0,\"headers\":[]}\nnull\n";
    let without_end = &archive[..archive.len() - 5];
    let within_content = &archive[..archive.len() - 7];
    for mut damaged in [&escaping[..], without_end, within_content] {
        let error = open("new").import(&mut damaged).await.unwrap_err();
        assert_eq!(error.to_string(), "the archive is damaged");
    }
    assert_eq!(lock(&objects).len(), 3);
}

/// An archive of objects, each with its key, the time of its write on 5 January, and its content.
fn archive_of(objects: &[(&str, &str, &str)]) -> Vec<u8> {
    let mut archive = Vec::new();
    for (key, time, content) in objects {
        let record = Record {
            key: (*key).to_owned(),
            size_bytes: content.len() as u64,
            modified: Some(format!("2027-01-05T{time}Z").parse().unwrap()),
            headers: Vec::new(),
        };
        Record::write(Some(&record), &mut archive).unwrap();
        archive.extend_from_slice(content.as_bytes());
    }
    Record::write(None, &mut archive).unwrap();
    archive
}

#[tokio::test]
async fn merge_returns_to_a_time_and_counts_the_deleted_objects() {
    let objects = Objects::default();
    for (path, time, content) in [
        ("/dujiang-old/overwritten", "10:00:01", "too late"),
        ("/dujiang-old/receipt", "10:00:00", "in time"),
        ("/dujiang-old/later", "11:00:00", "too late"),
        ("/dujiang-old/reused", "13:00:00", "too late"),
    ] {
        let mut headers = HeaderMap::new();
        let date = format!("Tue, 05 Jan 2027 {time} GMT");
        headers.insert("last-modified", date.parse().unwrap());
        lock(&objects).insert(path.to_owned(), (headers, content.into()));
    }
    let dir = tempfile::tempdir().unwrap();
    let open = start(dir.path(), &objects).await;

    let mut current = Vec::new();
    open("old").export(&mut current).await.unwrap();
    let next = archive_of(&[
        ("deleted-later", "01:00:00", "kept"),
        ("overwritten", "10:00:01", "too late"),
        ("receipt", "10:00:00", "in time"),
    ]);
    let backup = archive_of(&[
        ("deleted", "01:00:00", "erased"),
        ("deleted-later", "01:00:00", "kept"),
        ("overwritten", "01:00:00", "backed up"),
        ("receipt", "01:00:00", "draft"),
        ("reused", "01:00:00", "erased"),
    ]);
    let stream = [current, next, backup].concat();

    let certain = "deleted-later=kept overwritten=backed up receipt=in time";
    let all = format!("deleted=erased {certain} reused=erased");
    for (restores_deleted, expected) in [(false, certain), (true, all.as_str())] {
        lock(&objects).clear();
        let merge = Merge {
            until: "2027-01-05T18:00:00.5+08:00".parse().unwrap(),
            later_archives: 2,
            restores_deleted,
        };
        assert_eq!(open("new").merge(&mut &stream[..], merge).await.unwrap(), 2);

        let restored: Vec<String> = lock(&objects)
            .iter()
            .map(|(path, (_, content))| {
                let key = path.trim_start_matches("/dujiang-new/");
                format!("{key}={}", String::from_utf8_lossy(content))
            })
            .collect();
        assert_eq!(restored.join(" "), expected);
    }
}
