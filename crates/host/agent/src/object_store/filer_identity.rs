//! Makes all filers agree that they share one metadata store, before this host's filer starts.
//!
//! A filer reads the store's ID at its start, and creates one if there is none. Two filers that first start at the same
//! moment each keep their own ID. Each then takes the other for a filer with a separate store, and replays the other's
//! changes into the shared store, where old metadata replaces new metadata. The keys are those of SeaweedFS 4.18, in
//! `weed/filer/filer.go` and `meta_aggregator.go`.

use std::io;
use std::net::IpAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dujiang_assignment::StorageAssignment;
use serde_json::json;

use super::metadata::{Metadata, insist};

const ID_KEY: &str = "filer.store.id";
const ID: i32 = 1;
/// The keys with the time from which a filer replays a peer's changes: `Meta`, and the peer's ID.
const OFFSET_KEYS: [&str; 2] = ["Meta", "Metb"];

/// Returns once the store has an ID. Waits for as long as the etcd member at `address` has no quorum.
pub(super) async fn establish(assignment: &StorageAssignment, address: IpAddr) {
    insist(|| attempt(assignment, address)).await;
}

async fn attempt(assignment: &StorageAssignment, address: IpAddr) -> io::Result<()> {
    let etcd = Metadata::new(assignment, address, address)?;
    let key = BASE64_STANDARD.encode(ID_KEY);
    let is_missing =
        json!({"key": key, "target": "CREATE", "result": "EQUAL", "create_revision": 0});
    let put =
        json!({"request_put": {"key": key, "value": BASE64_STANDARD.encode(ID.to_be_bytes())}});
    etcd.call("kv/txn", json!({"compare": [is_missing], "success": [put]}))
        .await?;

    // A filer that version 0.2 has started may still run with an ID of its own. Nothing must be replayed from it.
    let [first, end] = OFFSET_KEYS.map(|key| BASE64_STANDARD.encode(key));
    let offsets = etcd
        .call(
            "kv/range",
            json!({"key": first, "range_end": end, "keys_only": true}),
        )
        .await?;
    let never = BASE64_STANDARD.encode((i64::MAX / 2).to_be_bytes());
    for offset in offsets["kvs"].as_array().into_iter().flatten() {
        etcd.call("kv/put", json!({"key": offset["key"], "value": never}))
            .await?;
    }
    Ok(())
}
