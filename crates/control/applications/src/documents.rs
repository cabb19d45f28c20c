//! The admission of configuration documents.

use dujiang_api::Object;
use dujiang_api::documents::SHARED_CONFIG;
use dujiang_api::settings::ConfigSpec;
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult};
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

/// Refuses a new application whose `Config` and `Secret` would be the shared ones of its environment.
pub(crate) fn check_application_name(name: &str) -> ApiResult<()> {
    if name == SHARED_CONFIG {
        return Err(ApiError::invalid(
            "metadata.name: shared-config is reserved for the shared documents of the environment; choose another name",
        ));
    }

    Ok(())
}
