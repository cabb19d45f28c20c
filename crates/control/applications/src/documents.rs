//! The admission of configuration documents.

use dujiang_api::Object;
use dujiang_api::config::documents::{SHARED_CONFIG, references};
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_control_core::cache::Reader;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};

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
