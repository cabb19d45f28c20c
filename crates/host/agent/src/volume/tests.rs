//! Tests of the disk image and its snapshots, against a filer in memory. A plain array is the oracle.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::http::{Method, StatusCode, Uri};
use dujiang_service::lock;
use serde_json::json;
use tokio::net::TcpListener;

use super::bucket::{BLOCK_BYTES, VolumeBucket};
use super::image::Image;
use super::snapshot::Snapshot;

/// A writer that waited for late writes would hang its test.
const NEVER: Duration = Duration::from_hours(1);
const BLOCKS: usize = 6;
const SIZE: usize = BLOCKS * BLOCK_BYTES;

async fn start_filer() -> VolumeBucket {
    let objects = Arc::new(Mutex::new(BTreeMap::<String, Bytes>::new()));
    let serve = move |method: Method, uri: Uri, body: Bytes| {
        let mut objects = lock(&objects);
        match method {
            Method::PUT => drop(objects.insert(uri.path().to_owned(), body)),
            Method::POST => {
                let source = uri.query().unwrap().trim_start_matches("mv.from=");
                let moved = objects.remove(source).unwrap();
                objects.insert(uri.path().to_owned(), moved);
            }
            Method::DELETE => objects.retain(|name, _| !name.starts_with(uri.path())),
            _ if uri.path().ends_with('/') => {
                let names = objects.keys().filter(|name| name.starts_with(uri.path()));
                let entries: Vec<_> = names.map(|name| json!({"FullPath": name})).collect();
                return std::future::ready(Ok(json!({"Entries": entries}).to_string().into()));
            }
            _ => {}
        }
        std::future::ready(
            objects
                .get(uri.path())
                .cloned()
                .ok_or(StatusCode::NOT_FOUND),
        )
    };

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().fallback(serve)).into_future());

    let key = dujiang_pki::StorageKey(dujiang_types::Secret("key".to_owned()).into());
    let client = key
        .http_client([127, 0, 0, 1].into())
        .unwrap()
        .https_only(false);
    VolumeBucket {
        client: client.build().unwrap(),
        origin,
        path: "/bucket".to_owned(),
    }
}

/// Writes unaligned ranges, of which some cover a whole block, to the image and to `model`.
async fn scribble(image: &mut Image, model: &mut [u8], values: std::ops::Range<u8>) {
    for value in values {
        let offset = usize::from(value) * 77_777 % SIZE;
        let length = (usize::from(value) * 33_333 % (3 * BLOCK_BYTES)).min(SIZE - offset);

        model[offset..][..length].fill(value);
        image
            .write(offset as u64, &vec![value; length])
            .await
            .unwrap();
        image.flush().await.unwrap();
    }
}

#[tokio::test]
async fn snapshot_and_next_writer_see_the_flushed_writes() {
    let bucket = start_filer().await;
    let mut model = vec![0; SIZE];
    let mut image = Image::open(bucket.clone(), NEVER).await.unwrap();
    scribble(&mut image, &mut model, 1..3).await;

    for (id, values) in [("first", 3..9), ("second", 9..15)] {
        image
            .update(|state| state.snapshot = Some(id.to_owned()))
            .await
            .unwrap();
        let snapshot = Snapshot::begin(&bucket, id).await.unwrap();
        let expected = model.clone();
        scribble(&mut image, &mut model, values).await;

        for (number, block) in (0..).zip(expected.chunks(BLOCK_BYTES)) {
            assert!(
                snapshot.block(number).await.unwrap() == block,
                "{id} {number}"
            );
        }
        snapshot.verify().await.unwrap();
    }

    let mut successor = Image::open(bucket, NEVER).await.unwrap();
    assert!(successor.read(5, SIZE - 5).await.unwrap() == model[5..]);
    assert!(
        image.update(|_| {}).await.is_err(),
        "the old writer continues"
    );
}

#[tokio::test]
async fn mounting_spoils_a_snapshot() {
    let bucket = start_filer().await;
    let snapshot = Snapshot::begin(&bucket, "first").await.unwrap();
    snapshot.verify().await.unwrap();

    let mut image = Image::open(bucket.clone(), NEVER).await.unwrap();
    assert!(snapshot.verify().await.is_err());

    image.update(|state| state.writer = None).await.unwrap();
    assert!(snapshot.verify().await.is_err());
}

#[tokio::test]
async fn next_writer_waits_only_for_an_unfinished_write() {
    let bucket = start_filer().await;
    bucket.put("uploads/interrupted", b"block").await.unwrap();

    let late_write = Duration::from_millis(100);
    let began = tokio::time::Instant::now();
    Image::open(bucket.clone(), late_write).await.unwrap();
    assert!(began.elapsed() >= late_write);

    bucket.abandon_uploads().await.unwrap();
    Image::open(bucket.clone(), NEVER).await.unwrap();
    assert!(bucket.get("abandoned/interrupted").await.unwrap().is_some());
}
