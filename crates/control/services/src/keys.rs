//! The operations on the platform's root keys that the service catalog is allowed to perform.

use std::collections::BTreeMap;

use dujiang_api::application::Application;
use dujiang_api::config::SecretSpec;
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::new_object;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_pki::{ApplicationKeys, KeyStore};
use dujiang_types::keys::KeyName;

/// The capability to read and write the secrets that the platform keeps in an application's `Secret`.
#[derive(Debug, Clone)]
pub struct ServiceKeys(KeyStore);

impl ServiceKeys {
    /// Creates the capability from the key store. Later rotations of `keys` take effect without creating a new value.
    pub fn new(keys: KeyStore) -> Self {
        Self(keys)
    }
}

fn keys_of(cluster: &Cluster, application: &Application) -> ApplicationKeys {
    let store = &cluster.extension::<ServiceKeys>().0;
    ApplicationKeys::of(
        &store.current().secret(KeyName::PlatformSecret),
        &application.metadata,
    )
}

/// The decrypted value of an application's secret `name`; `None` if the application has no such secret. Fails if the
/// secret exists but cannot be decrypted, because the caller must not replace such a secret.
pub(crate) fn read_secret(
    cluster: &Cluster,
    application: &Application,
    name: &str,
) -> ApiResult<Option<String>> {
    let cache = cluster.unguarded_snapshot();
    let stored = cache.get::<SecretSpec>(application.id());
    let Some(value) = stored.and_then(|stored| stored.spec.secrets.get(name)) else {
        return Ok(None);
    };

    let plain = keys_of(cluster, application).decrypt(name, value);
    plain.map(Some).ok_or_else(|| {
        ApiError::invalid(format!(
            "spec.secrets.{name}: was encrypted for another application or key"
        ))
    })
}

/// Adds the secret `name` to an application, unless the application already has that secret.
pub(crate) async fn add_secret(
    cluster: &Cluster,
    application: &Application,
    name: &str,
    value: &str,
) -> ApiResult<()> {
    let stored = cluster
        .resources
        .get::<SecretSpec>(application.id())
        .await?;
    let mut secret = stored.unwrap_or_else(|| {
        let spec = SecretSpec {
            secrets: BTreeMap::new(),
        };
        new_object(application.name(), spec).in_scope(application.scope())
    });
    if secret.spec.secrets.contains_key(name) {
        return Ok(());
    }

    let encrypted = keys_of(cluster, application)
        .active()
        .encrypt(name, value)
        .map_err(ApiError::internal)?;
    secret.spec.secrets.insert(name.to_owned(), encrypted);
    secret.metadata.generation += u64::from(secret.metadata.revision.0 > 0);

    // The second check keeps the secret from outliving an application that is being removed.
    let mut txn = dujiang_store::Txn::new().check(application.key(), application.metadata.revision);
    txn.save(&secret)?;
    cluster.commit(txn).await.map(drop)
}
