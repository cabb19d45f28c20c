//! Reads the response journal of the host's gateway. A loss report uses the journal to find out which responses clients
//! received.

use std::io;
use std::path::Path;

use axum::body::{Body, Bytes};
use dujiang_service::files;
use dujiang_types::loss::{RESPONSES_FILE, ROTATED_EXTENSION};
use futures_util::stream;
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;

const CHUNK_BYTES: usize = 64 << 10;

/// Streams the gateway's rotated response journal, followed by the current journal. A line feed is added after each
/// file, because a file's last line may be truncated.
pub(crate) async fn response_journal(dir: &Path) -> io::Result<Body> {
    let current = dir.join("gateway").join(RESPONSES_FILE);
    let mut journals = Vec::new();
    for path in [&current, &current.with_extension(ROTATED_EXTENSION)] {
        journals.extend(files::if_exists(File::open(path).await)?);
    }

    Ok(Body::from_stream(stream::try_unfold(
        journals,
        |mut journals| async move {
            let Some(journal) = journals.last_mut() else {
                return io::Result::Ok(None);
            };

            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if journal.read_buf(&mut chunk).await? == 0 {
                journals.pop();
                chunk.push(b'\n');
            }

            Ok(Some((Bytes::from(chunk), journals)))
        },
    )))
}

#[cfg(test)]
mod tests {
    use dujiang_local::loss_manifests;
    use dujiang_types::{Lsn, Position, UnitId};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn reads_complete_manifests_and_both_journals() {
        let dir = tempfile::tempdir().unwrap();
        let unit = UnitId::new("unit-1").unwrap();
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        assert!(loss_manifests(dir.path(), &unit).unwrap().is_empty());
        let end = Position {
            timeline: 2,
            flushed: Lsn(9),
        };
        let manifest = json!({"unit": unit, "dc": "a", "fork": Lsn(1), "end": end, "transactions": 4, "rows": {}});
        write(
            "units/unit-1/diverged-wal/1/losses.json",
            &manifest.to_string(),
        );
        write("units/unit-1/diverged-wal/2.new/losses.json", "partial");
        assert_eq!(loss_manifests(dir.path(), &unit).unwrap().len(), 1);

        write("gateway/responses.older.jsonl", "truncated");
        write("gateway/responses.jsonl", "current\n");
        let body = axum::body::to_bytes(response_journal(dir.path()).await.unwrap(), 100)
            .await
            .unwrap();
        assert_eq!(body, "truncated\ncurrent\n\n");
    }
}
