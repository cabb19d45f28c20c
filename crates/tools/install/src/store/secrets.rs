//! Keeps a restore of the control store from making a replaced secret valid again.
//!
//! For example, the backup is from 08:00, the signing key of an application leaks and is replaced at 08:30, and the backup is
//! restored at 09:00. The restored application gets the key of 08:30, from the store that the restore replaces.
//!
//! Values stay encrypted. Their key is derived from the owner's UID, so only the records of the same owner are carried over.

use std::collections::BTreeSet;

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::config::documents::{SHARED_CONFIG, extraction_tag};
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_api::traffic::tls_certificate::TlsCertificateSpec;
use dujiang_iaas::kinds::EnvironmentSpec;
use dujiang_release::pipeline::{PipelineSecretSpec, PipelineSpec};
use dujiang_types::Scope;
use dujiang_types::scope::name_of;
use serde_json::Value;

use super::access::{Records, json_of};

/// The store keys of the records with secrets that do not simply have their latest values.
#[derive(Debug, Default)]
pub(super) struct SecretOutcome {
    /// The records that were deleted since the backup, and are left out.
    pub(super) omitted: Vec<String>,
    /// The records whose later values are unknown, and that keep the values of the backup.
    pub(super) unchecked: Vec<String>,
}

/// Gives the secrets in `records` the values that they have in `latest`, which is empty if the replaced store is lost.
pub(super) fn carry_secrets(records: &mut Records, latest: &Records) -> SecretOutcome {
    let keys = records.keys().chain(latest.keys());
    let keys: BTreeSet<String> = keys.filter(|key| has_secrets(key)).cloned().collect();

    let mut outcome = SecretOutcome::default();
    for key in keys {
        let earlier = read(records, &key);
        let later = read(latest, &key);
        let [earlier_owner, later_owner] = match owner_of(&key, earlier.as_ref().or(later.as_ref()))
        {
            Some(owner) => [&*records, latest].map(|store| read(store, &owner)),
            // The built-in environment is permanent.
            None => [records.is_empty(), latest.is_empty()]
                .map(|is_lost| (!is_lost).then_some(Value::Null)),
        };

        let uid =
            |owner: &Option<Value>| owner.as_ref().map(|owner| owner["metadata"]["uid"].clone());
        let has_same_owner = earlier_owner.is_some() && uid(&earlier_owner) == uid(&later_owner);
        let is_damaged = later.is_none() && latest.contains_key(&key);
        // The deletion of an owner deletes its secrets, and the restore undoes both.
        let is_owner_deleted = later_owner.as_ref().is_some_and(is_deleted);
        if !has_same_owner || is_damaged || is_owner_deleted && later.is_none() {
            outcome
                .unchecked
                .extend(records.contains_key(&key).then_some(key));
            continue;
        }

        match later.filter(|later| is_owner_deleted || !is_deleted(later)) {
            Some(later) => {
                carry(records, latest, &key);

                // A document names its secrets by version, so the backup's document would use the replaced values.
                if let Some((SecretSpec::PLURAL, id)) = key.split_once('/')
                    && document_secrets(&later) != document_secrets(&earlier.unwrap_or_default())
                {
                    carry(records, latest, &ConfigSpec::key(id));
                }
            }
            None if earlier.as_ref().is_some_and(is_deleted) => {}
            None => outcome.omitted.extend(records.remove(&key).map(|_| key)),
        }
    }

    outcome
}

fn has_secrets(key: &str) -> bool {
    let kinds = [
        SecretSpec::PLURAL,
        PipelineSecretSpec::PLURAL,
        TlsCertificateSpec::PLURAL,
    ];
    key.split_once('/')
        .is_some_and(|(plural, _)| kinds.contains(&plural))
}

/// The resource at `key`; `None` if the resource is missing or damaged.
fn read(store: &Records, key: &str) -> Option<Value> {
    let resource = json_of(store.get(key)?);
    (resource["metadata"].is_object() && resource["spec"].is_object()).then_some(resource)
}

fn is_deleted(resource: &Value) -> bool {
    !resource["metadata"]["deleted_at"].is_null()
}

/// The store key of the resource whose UID encrypts the `secret` at `key`. `None` for the shared secrets of the built-in
/// environment.
fn owner_of(key: &str, secret: Option<&Value>) -> Option<String> {
    let (plural, id) = key.split_once('/')?;
    if plural == PipelineSecretSpec::PLURAL {
        return Some(PipelineSpec::key(id));
    }
    if name_of(id) != SHARED_CONFIG {
        return Some(ApplicationSpec::key(id));
    }

    let scope: Scope = secret?["metadata"]["scope"].as_str()?.parse().ok()?;
    (!scope.is_built_in()).then(|| EnvironmentSpec::key(&scope.id()))
}

/// The keys of the secrets that were taken out of configuration documents.
fn document_secrets(secret: &Value) -> Vec<String> {
    let secrets = secret["spec"]["secrets"].as_object().into_iter().flatten();
    let keys = secrets.map(|(key, _)| key);
    keys.filter(|key| extraction_tag(key).is_some())
        .cloned()
        .collect()
}

/// Gives the resource at `key` its latest content. The rest of the metadata stays, because the restore undoes a deletion.
fn carry(records: &mut Records, latest: &Records, key: &str) {
    let Some(mut later) = read(latest, key) else {
        return;
    };

    let generation = later["metadata"]["generation"].clone();
    if let Some(mut earlier) = read(records, key) {
        later["metadata"] = earlier["metadata"].take();
        later["metadata"]["generation"] = generation;
    } else if let Some(metadata) = later["metadata"].as_object_mut() {
        metadata.remove("deleted_at");
    }

    let mut entry = latest[key].clone();
    entry.value = later.to_string();
    records.insert(key.to_owned(), entry);
}

#[cfg(test)]
mod tests {
    use dujiang_store::backup::BackupEntry;
    use dujiang_types::Revision;
    use serde_json::json;

    use super::*;

    fn store(resources: &[(&str, Value)]) -> Records {
        let entry = |(key, value): &(&str, Value)| BackupEntry {
            key: (*key).to_owned(),
            revision: Revision(1),
            value: value.to_string(),
        };
        resources
            .iter()
            .map(entry)
            .map(|entry| (entry.key.clone(), entry))
            .collect()
    }

    fn owner(uid: &str) -> Value {
        json!({"metadata": {"uid": uid}, "spec": {}})
    }

    fn secret(key: &str, value: &str) -> Value {
        json!({"metadata": {"generation": value.len()}, "spec": {"secrets": {key: value}}})
    }

    fn deleted(mut resource: Value) -> Value {
        resource["metadata"]["deleted_at"] = json!("2026-01-01T00:00:00Z");
        resource
    }

    #[test]
    fn every_kind_of_secret_has_its_latest_value() {
        let scope: Scope = "emei/web/prod".parse().unwrap();
        let environment = EnvironmentSpec::key(&scope.id());
        let shared = SecretSpec::key(&scope.id_of(SHARED_CONFIG));
        let with = |value: &str| {
            let mut in_environment = secret("key", value);
            in_environment["metadata"]["scope"] = json!(scope);
            store(&[
                ("applications/shop", owner("1")),
                ("pipelines/shop", owner("2")),
                (&environment, owner("3")),
                ("secrets/shop", secret("key", value)),
                ("secrets/shared-config", secret("key", value)),
                (&shared, in_environment),
                ("pipelinesecrets/shop", secret("key", value)),
                ("tlscertificates/shop", secret("key", value)),
            ])
        };

        let mut records = with("leaked");
        let outcome = carry_secrets(&mut records, &with("new"));
        assert_eq!(records, with("new"));
        assert!(outcome.omitted.is_empty() && outcome.unchecked.is_empty());

        let mut records = with("leaked");
        assert_eq!(
            carry_secrets(&mut records, &Records::new()).unchecked.len(),
            5
        );
        assert_eq!(records, with("leaked"));
    }

    #[test]
    fn names_the_secrets_that_have_no_latest_value() {
        let old = secret("key", "old");
        let new = secret("key", "newer");
        for (later_owner, later, expected, counts) in [
            (owner("1"), None, None, (1, 0)),
            (owner("1"), Some(deleted(new.clone())), None, (1, 0)),
            (owner("1"), Some(json!("damaged")), Some(&old), (0, 1)),
            (owner("2"), Some(new.clone()), Some(&old), (0, 1)),
            (deleted(owner("1")), None, Some(&old), (0, 1)),
            (
                deleted(owner("1")),
                Some(deleted(new.clone())),
                Some(&new),
                (0, 0),
            ),
        ] {
            let mut records = store(&[
                ("applications/shop", owner("1")),
                ("secrets/shop", old.clone()),
            ]);
            let mut latest = vec![("applications/shop", later_owner)];
            latest.extend(later.map(|later| ("secrets/shop", later)));

            let outcome = carry_secrets(&mut records, &store(&latest));
            assert_eq!(
                read(&records, "secrets/shop").as_ref(),
                expected,
                "{latest:?}"
            );
            assert_eq!(
                (outcome.omitted.len(), outcome.unchecked.len()),
                counts,
                "{latest:?}"
            );
        }
    }

    #[test]
    fn a_document_follows_its_secrets() {
        let with = |key: &str, text: &str| {
            let config = json!({"metadata": {"generation": 1}, "spec": {"documents": {"a": text}}});
            store(&[
                ("applications/shop", owner("1")),
                ("secrets/shop", secret(key, "value")),
                ("configs/shop", config),
            ])
        };

        let mut records = with("jwt.20260101T080000-0000000a", "old");
        let latest = with("jwt.20260101T083000-0000000b", "new");
        carry_secrets(&mut records, &latest);
        assert_eq!(records, latest);

        let mut records = with("sms", "old");
        carry_secrets(&mut records, &with("mail", "new"));
        assert_eq!(records, with("mail", "old"));
    }
}
