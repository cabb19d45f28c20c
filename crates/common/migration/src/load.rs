//! Loads an extract, or only reports its quality.

use std::collections::BTreeMap;

use dujiang_api::import::RecordBatch;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::source::{Extract, Observer, Rejection, key_of};
use crate::target::Target;

/// The result of a load, in the order of loading.
pub type LoadReport = Vec<TypeLoad>;

/// The records of one type. Those that were read are those that were loaded plus those that were rejected.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypeLoad {
    /// The type.
    #[serde(rename = "type")]
    pub kind: String,
    /// Records that were read.
    pub read: u64,
    /// Records that the application accepted.
    pub loaded: u64,
    /// The rejected records by reason.
    pub rejected: BTreeMap<String, u64>,
}

/// Sends an extract's records to an import in the state `loading` or `held`. It can be repeated after any failure.
///
/// A dry run needs no import and changes nothing.
pub async fn load(
    extract: &Extract,
    target: &Target,
    dry_run: bool,
    observer: &mut dyn Observer<Rejection>,
) -> Result<LoadReport, Error> {
    let (types, header) = (
        target.types().await?,
        RecordBatch { position: extract.position, dry_run, ..RecordBatch::default() },
    );
    let (mut chunks, mut report) = (extract.stream(&types), BTreeMap::new());
    while let Some(chunk) = chunks.recv().await.transpose()? {
        let (kind, mut rejections) = (&types[chunk.kind], chunk.rejections);
        let counts = report
            .entry(chunk.kind)
            .or_insert_with(|| TypeLoad { kind: kind.name.clone(), ..TypeLoad::default() });
        let (origins, records): (Vec<_>, Vec<_>) = chunk
            .records
            .into_iter()
            .map(|(number, record)| ((number, key_of(&kind.key, &record)), record))
            .unzip();
        let rejected = target.load(kind, &header, records).await?;
        counts.read += (origins.len() + rejections.len()) as u64;
        counts.loaded += (origins.len() - rejected.len()) as u64;
        rejections.extend(rejected.into_iter().map(|(index, reason)| {
            let (record, key) = origins[index].clone();
            Rejection {
                kind: kind.name.clone(),
                dataset: chunk.dataset.clone(),
                record,
                key: Some(key),
                reason,
                undecodable: None,
            }
        }));
        for rejection in rejections {
            *counts.rejected.entry(rejection.reason.clone()).or_default() += 1;
            observer.found(rejection)?;
        }
        observer.progress(&kind.name, counts.read);
    }
    Ok(report.into_values().collect())
}
