//! Stores configuration documents in a `Config`, and their passwords in the `Secret` with the same name.

use std::collections::BTreeMap;

use dujiang_api::Kind;
use dujiang_api::documents::{self, SHARED_CONFIG, Texts};
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::settings::{self, ConfigSpec, SecretSpec};
use dujiang_client::{Client, Method};
use dujiang_standards::Extracted;
use dujiang_types::{Failure, FieldErrors};
use serde_json::{Value, json};

use crate::edit::{self, edit};
use crate::format;
use crate::output::{self, Format};
use crate::provision::awaits_approval;

/// The documents to add to one `Config`, or to replace there.
#[derive(Default)]
pub(super) struct Upload {
    documents: Texts,
    secrets: BTreeMap<String, String>,
}

/// The responses to an upload. Each is the stored resource, or an operation that awaits approval.
#[derive(serde::Serialize)]
pub(super) struct Stored {
    secret: Option<Value>,
    config: Value,
}

impl Upload {
    pub(super) fn add(&mut self, key: String, document: Extracted) {
        self.documents.insert(key, document.text);
        self.secrets.extend(
            document
                .secrets
                .into_iter()
                .map(|(name, value)| (name, value.0)),
        );
    }

    pub(super) fn has_secrets(&self) -> bool {
        !self.secrets.is_empty()
    }

    fn config(&self, old: Option<ConfigSpec>) -> ConfigSpec {
        let mut spec = old.unwrap_or_default();
        spec.documents
            .get_or_insert_default()
            .extend(self.documents.clone());
        spec
    }

    fn secret(&self, old: Option<SecretSpec>) -> SecretSpec {
        let mut spec = old.unwrap_or_default();
        spec.secrets.extend(self.secrets.clone());
        spec
    }

    /// Checks the upload without storing anything. The server can check it only if the application exists; otherwise
    /// only names and sizes are checked.
    pub(super) async fn check(&self, client: &Client, owner: &str) -> Result<(), Failure> {
        let mut errors = FieldErrors::default();
        documents::validate(&self.documents, &mut errors);
        settings::validate("spec.secrets", &self.secrets, &mut errors);
        if !errors.0.is_empty() {
            return Err(Failure::rejected(format!(
                "{owner}: {}",
                format::join(&errors.0)
            )));
        }

        if owner != SHARED_CONFIG
            && client
                .resources::<ApplicationSpec>()
                .get_opt(owner)
                .await?
                .is_none()
        {
            return Ok(());
        }
        if self.has_secrets() {
            dry_run(client, owner, |old| self.secret(old)).await?;
        }
        dry_run(client, owner, |old| self.config(old)).await
    }

    /// Stores the secrets and then the documents that refer to them. Call [`Self::check`] first, so that a refused
    /// document does not change a password.
    pub(super) async fn store(&self, client: &Client, owner: &str) -> Result<Stored, Failure> {
        let mut secret = None;
        if self.has_secrets() {
            secret =
                Some(
                    edit::<SecretSpec>(client, owner, |old| {
                        Ok(self.secret(old.map(|old| old.spec)))
                    })
                    .await?,
                );
        }

        let config =
            edit::<ConfigSpec>(
                client,
                owner,
                |old| Ok(self.config(old.map(|old| old.spec))),
            )
            .await?;
        Ok(Stored { secret, config })
    }
}

impl Stored {
    pub(super) fn print(self) -> Result<(), Failure> {
        if let Some(secret) = self.secret {
            if awaits_approval(&secret) {
                output::line(
                    "The secrets must be approved before the documents that refer to them.",
                )?;
            }
            edit::print::<SecretSpec>(secret, Format::Table)?;
        }

        edit::print::<ConfigSpec>(self.config, Format::Table)
    }
}

async fn dry_run<K: Kind>(
    client: &Client,
    name: &str,
    change: impl FnOnce(Option<K>) -> K,
) -> Result<(), Failure> {
    let old = client.resources::<K>().get_opt(name).await?;
    let labels = old
        .as_ref()
        .map(|old| old.metadata.labels.clone())
        .unwrap_or_default();
    let document = json!({"metadata": {"labels": labels}, "spec": change(old.map(|old| old.spec))});

    let request = client.request(Method::PUT, &format!("/v1/{}/{name}", K::PLURAL));
    let _: Value = request
        .query("dry_run", "true")
        .body(&document)
        .json()
        .await?;
    Ok(())
}
