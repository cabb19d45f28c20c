//! Stores configuration documents in a `Config`, and their passwords in the `Secret` with the same name.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::Kind;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::config;
use dujiang_api::config::documents;
use dujiang_api::config::documents::{SHARED_CONFIG, Texts, extraction_tag};
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_client::{Client, Method};
use dujiang_standards::Extracted;
use dujiang_types::{Failure, FieldErrors};
use serde_json::{Value, json};

use crate::edit::{self, edit};
use crate::format;
use crate::output::{self, Format};
use crate::provision::awaits_approval;

/// An upper bound for what a stored secret takes besides its key and value: punctuation, a nonce and an authentication tag.
const ENTRY_OVERHEAD_BYTES: usize = 96;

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

    /// Adds the new secrets. To make room, removes the oldest extracted secrets to which neither the `current` documents
    /// nor the new documents refer.
    fn secret(&self, old: Option<SecretSpec>, current: &Texts) -> SecretSpec {
        let mut spec = old.unwrap_or_default();
        let used: BTreeSet<&str> = current
            .values()
            .chain(self.documents.values())
            .flat_map(|text| documents::references(text).map(|(_, name)| name))
            .collect();
        let unused: BTreeSet<(String, String)> = spec
            .secrets
            .keys()
            .filter(|name| !used.contains(name.as_str()))
            .filter_map(|name| Some((extraction_tag(name)?.to_owned(), name.clone())))
            .collect();

        // The server stores a value in Base64, which takes four bytes for three.
        let new_bytes: usize = self
            .secrets
            .iter()
            .map(|(name, value)| name.len() + value.len() * 4 / 3 + ENTRY_OVERHEAD_BYTES)
            .sum();
        for (_, name) in unused {
            if json!(spec.secrets).to_string().len() + new_bytes > config::BYTES_MAX {
                spec.secrets.remove(&name);
            }
        }

        spec.secrets.extend(self.secrets.clone());
        spec
    }

    /// Checks the upload without storing anything. The server can check it only if the application exists; otherwise
    /// only names and sizes are checked.
    pub(super) async fn check(&self, client: &Client, owner: &str) -> Result<(), Failure> {
        let mut errors = FieldErrors::default();
        documents::validate(&self.documents, &mut errors);
        config::validate("spec.secrets", &self.secrets, &mut errors);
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
            let current = current_documents(client, owner).await?;
            dry_run(client, owner, |old| self.secret(old, &current)).await?;
        }
        dry_run(client, owner, |old| self.config(old)).await
    }

    /// Stores the secrets and then the documents that refer to them. The secrets have new keys, so programs see no
    /// change before the second write. Call [`Self::check`] first, so that a refused document leaves no secret behind.
    pub(super) async fn store(&self, client: &Client, owner: &str) -> Result<Stored, Failure> {
        let mut secret = None;
        if self.has_secrets() {
            let current = current_documents(client, owner).await?;
            secret = Some(
                edit::<SecretSpec>(client, owner, |old| {
                    Ok(self.secret(old.map(|old| old.spec), &current))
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

async fn current_documents(client: &Client, owner: &str) -> Result<Texts, Failure> {
    let config = client.resources::<ConfigSpec>().get_opt(owner).await?;
    Ok(config
        .and_then(|config| config.spec.documents)
        .unwrap_or_default())
}

async fn dry_run<K: Kind>(
    client: &Client,
    name: &str,
    change: impl FnOnce(Option<K>) -> K,
) -> Result<(), Failure> {
    let old = client.resources::<K>().get_opt(name).await?;
    let labels = old
        .as_ref()
        .map_or_default(|old| old.metadata.labels.clone());
    let document = json!({"metadata": {"labels": labels}, "spec": change(old.map(|old| old.spec))});

    let request = client.request(Method::PUT, &format!("/v1/{}/{name}", K::PLURAL));
    let _: Value = request
        .query("dry_run", "true")
        .body(&document)
        .json()
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_oldest_unused_secret_to_make_room() {
        const IN_USE: &str = "key.20270101T000000-00000000";
        const OLDER: &str = "salt.20270102T000000-00000000";
        const NEWER: &str = "key.20270103T000000-00000000";

        let entry = |name: &str| (name.to_owned(), "x".repeat(3_500));
        let stored = SecretSpec {
            secrets: ["by-hand", IN_USE, OLDER, NEWER].map(entry).into(),
        };
        let current = Texts::from([("G/a".to_owned(), format!("$(secret.{IN_USE})"))]);
        let upload = Upload {
            secrets: [entry("new")].into(),
            ..Upload::default()
        };

        let kept: Vec<String> = upload
            .secret(Some(stored), &current)
            .secrets
            .into_keys()
            .collect();
        assert_eq!(kept, ["by-hand", IN_USE, NEWER, "new"]);
    }
}
