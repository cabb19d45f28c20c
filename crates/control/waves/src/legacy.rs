//! The client of a legacy system's migration adapter; see `docs/bank/mappings.md`.

use std::io::Write as _;

use dujiang_migration::{Endpoints, Error, Extract, Mapping};
use jiff::civil::Date;
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;
use tempfile::TempDir;

/// A client for one wave in the legacy system's migration adapter.
pub(crate) struct Legacy {
    pub(crate) adapter: Endpoints,
    pub(crate) selector: String,
}

/// Whether the legacy system still serves a wave's customers (`Open`), or has stopped their writes for a cutover
/// (`Sealed`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LegacyState {
    Open,
    Sealed,
}

#[derive(Deserialize)]
struct CurrentState {
    state: LegacyState,
}

#[derive(Deserialize)]
struct StateResponse {
    pending: u64,
}

#[derive(Deserialize)]
struct ExtractResponse {
    position: u64,
    business_day: Option<Date>,
}

impl Legacy {
    pub(crate) async fn state(&self) -> Result<LegacyState, Error> {
        let path = format!("/migration/{}/state", self.selector);
        let current: CurrentState = self.adapter.call(Method::GET, &path, &()).await?;
        Ok(current.state)
    }

    /// Opens or seals the wave in the legacy system. Returns the number of the wave's outgoing transfers that are still
    /// pending, and so could still be returned to the wave.
    pub(crate) async fn set_state(&self, state: LegacyState) -> Result<u64, Error> {
        let body = json!({"state": format!("{state:?}").to_lowercase()});
        Ok(self
            .adapter
            .call::<StateResponse>(
                Method::PUT,
                &format!("/migration/{}/state", self.selector),
                &body,
            )
            .await?
            .pending)
    }

    /// Returns the legacy system's business day in the extract `name`, or `None` if the adapter states no day. The
    /// adapter creates the extract if it does not exist yet; [`Self::extract`] later downloads the same extract.
    pub(crate) async fn business_day(&self, name: &str, since: u64) -> Result<Option<Date>, Error> {
        let path = format!("/migration/{}/extracts/{name}", self.selector);
        let response: ExtractResponse = self
            .adapter
            .call(Method::PUT, &path, &json!({"since": since}))
            .await?;
        Ok(response.business_day)
    }

    /// Downloads the extract `name` into a temporary directory: the changes after the log position `since`, or all data
    /// if `since` is 0. The adapter creates each named extract only once, so repeating the call returns the same data.
    pub(crate) async fn extract(
        &self,
        name: &str,
        since: u64,
        mapping: &Mapping,
    ) -> Result<(Extract, TempDir), Error> {
        let path = format!("/migration/{}/extracts/{name}", self.selector);
        let ExtractResponse { position, .. } = self
            .adapter
            .call(Method::PUT, &path, &json!({"since": since}))
            .await?;
        if position < since.max(1) {
            return Err(Error::StaleExtract {
                name: name.to_owned(),
                position,
                since: since.max(1),
            });
        }

        let failed = |error: std::io::Error| Error::StoreExtract {
            name: name.to_owned(),
            error,
        };
        let dir = tempfile::tempdir().map_err(failed)?;
        for dataset in mapping.loaded_datasets() {
            let mut file = std::fs::File::create(dir.path().join(dataset)).map_err(failed)?;
            let mut response = self
                .adapter
                .require(Method::GET, &format!("{path}/{dataset}"), None)
                .await?;
            while let Some(bytes) = response.chunk().await.map_err(|error| Error::Download {
                dataset: dataset.to_owned(),
                error,
            })? {
                file.write_all(&bytes).map_err(failed)?;
            }
        }

        Ok((
            Extract {
                mapping: mapping.clone(),
                dir: dir.path().to_owned(),
                position,
                is_delta: since > 0,
            },
            dir,
        ))
    }

    /// Sends exported changes to the legacy system, which applies them. A change replaces any earlier change with the
    /// same ID.
    pub(crate) async fn apply(&self, dataset: Vec<u8>) -> Result<(), Error> {
        let path = format!("/migration/{}/changes", self.selector);
        self.adapter
            .require(
                Method::POST,
                &path,
                Some(("application/octet-stream", dataset)),
            )
            .await
            .map(drop)
    }
}
