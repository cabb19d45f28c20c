//! The cache as the `ResourceSet` against which a kind validates a write.

use std::fmt;
use std::sync::Arc;

use dujiang_api::resource::kind::ResourceSource;
use dujiang_api::{Decoded, ResourceSet};
use dujiang_store::Result;

use super::index;
use super::live::Cache;
use super::reader::Reader;
use super::record::Record;

struct View {
    cache: Cache,
    reader: Reader,
    excluded: String,
}

impl Cache {
    /// Returns a view of all resources except the resource with the store key `excluded`. Queries are recorded in the
    /// current transaction, as with a [`Reader`].
    pub async fn others(&self, excluded: String) -> Result<ResourceSet> {
        let reader = self.read().await?;
        Ok(ResourceSet::view(Arc::new(View {
            cache: self.clone(),
            reader,
            excluded,
        })))
    }
}

impl ResourceSource for View {
    fn get(&self, kind: &str, id: &str) -> Option<&Decoded> {
        let key = self.cache.0.kinds.find(kind)?.key(id);
        let record = self.reader.record(&key)?;
        if key == self.excluded {
            return None;
        }
        record.decoded()
    }

    fn list(&self, kind: &str, lookup_key: Option<&str>) -> Vec<&Decoded> {
        let Some(kind) = self.cache.0.kinds.find(kind) else {
            return Vec::new();
        };

        let term = lookup_key.map_or_default(index::lookup);
        self.reader
            .records(&(term + &kind.key("")))
            .filter(|record| record.entry.key != self.excluded)
            .filter_map(Record::decoded)
            .collect()
    }
}

impl fmt::Debug for View {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("View").finish_non_exhaustive()
    }
}
