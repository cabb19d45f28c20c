//! The control plane's revisioned key-value store, with multi-key transactions, gap-free watches and leases.
//!
//! [`RedbStore`] (embedded) and [`EtcdStore`] implement [`Store`] and pass the same conformance suite.
//! [`Resources`] is the typed layer on top.

pub mod backup;
pub mod error;
mod etcd_store;
pub mod fenced;
mod layer;
pub mod limits;
pub mod model;
pub mod offline;
mod redb_store;
pub mod resources;
pub mod store;
pub mod versioned;
pub mod watch;

use std::path::Path;
use std::sync::Arc;

use dujiang_pki::Identity;

pub use backup::Backup;
pub use error::{Error, Result};
pub use etcd_store::{EtcdStore, Membership};
pub use layer::{Layered, StoreLayer};
pub use model::{Check, Entry, Event, LeaseId, Listing, Txn, TxnOutcome, Write};
pub use redb_store::RedbStore;
pub use resources::Resources;
pub use store::{Size, Store};
pub use watch::{Batch, Watch};

/// Opens `redb:PATH` or `etcd:https://10.0.0.1:2379,...`. `identity` is the client certificate for etcd.
pub async fn open(url: &str, identity: &Identity) -> Result<Arc<dyn Store>> {
    match url.split_once(':') {
        Some(("redb", path)) if !path.is_empty() => {
            Ok(Arc::new(RedbStore::open(Path::new(path)).await?))
        }
        Some(("etcd", endpoints)) if !endpoints.is_empty() => {
            let endpoints: Vec<&str> = endpoints.split(',').collect();
            Ok(Arc::new(EtcdStore::connect(&endpoints, identity).await?))
        }
        _ => Err(Error::UrlInvalid {
            url: url.to_owned(),
        }),
    }
}
