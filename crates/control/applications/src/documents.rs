//! The admission of configuration documents.

use dujiang_api::Object;
use dujiang_api::config::documents::{SHARED_CONFIG, references};
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::Reader;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_types::Code;

/// Completes and checks the documents of a `Config` that replaces `stored`.
pub(crate) fn admit(
    cluster: &Cluster,
    config: &mut Object<ConfigSpec>,
    stored: Option<ConfigSpec>,
) -> ApiResult<()> {
    let stored = stored.unwrap_or_default();

    // A client that changes only the values, such as the CLI of version 0.1, must not erase the documents.
    let Some(documents) = &config.spec.documents else {
        config.spec.documents = stored.documents;
        return Ok(());
    };

    // Version 0.1 does not deliver documents to instances.
    if cluster.is_platform_upgrading() && stored.documents().is_empty() && !documents.is_empty() {
        return Err(ApiError::new(
            Code::Rejected,
            "the first document of a configuration cannot be added during an upgrade of the platform; wait until the upgrade is finalized",
        ));
    }

    Ok(())
}

/// Refuses the return to an earlier text of a document if a secret of that text has been removed. Programs could not
/// read such a document, and would keep the newer text.
pub(crate) fn check_rollback(
    reader: &Reader,
    config: &Object<ConfigSpec>,
    stored: &Object<ConfigSpec>,
) -> ApiResult<()> {
    let secret = reader.get::<SecretSpec>(stored.id());
    let is_set = |name: &str| secret.is_some_and(|secret| secret.spec.secrets.contains_key(name));

    for (key, text) in config.spec.documents() {
        let mut versions = stored.status.history.iter();
        let is_rollback = stored.spec.documents().get(key) != Some(text)
            && versions.any(|version| version.documents.get(key) == Some(text));

        if is_rollback && let Some((_, name)) = references(text).find(|(_, name)| !is_set(name)) {
            return Err(rejected(format!(
                "this version of {key} refers to the secret {name}, which has been removed; store the original file again with `dujiang config document set`"
            )));
        }
    }

    Ok(())
}

/// Refuses a new application whose `Config` and `Secret` would be the shared ones of its environment.
pub(crate) fn check_application_name(name: &str) -> ApiResult<()> {
    if name == SHARED_CONFIG {
        return Err(ApiError::invalid(
            "metadata.name: shared-config is reserved for the shared documents of the environment; choose another name",
        ));
    }

    Ok(())
}
