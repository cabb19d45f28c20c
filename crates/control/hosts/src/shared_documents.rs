//! Prepares the shared configuration documents of an environment for one of its applications.
//!
//! The key of an environment's shared secrets never leaves the control plane. A host receives each secret encrypted
//! with the key of an application that the host runs.

use std::collections::BTreeMap;

use dujiang_api::application::Application;
use dujiang_api::config::documents::{SHARED_CONFIG, references, shared_key_owner};
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_assignment::SharedDocuments;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;

use crate::keys::{AssignmentKeys, KeySnapshot};

/// The shared documents that `application` can read, with their secrets encrypted for that application.
pub fn shared_documents(cluster: &Cluster, application: &Application) -> SharedDocuments {
    let keys = AssignmentKeys::of(cluster).current();
    prepare(&cluster.unguarded_snapshot(), &keys, application, None).unwrap_or_default()
}

/// Like [`shared_documents`], but `None` if nothing is shared with the application. An unchanged secret keeps its
/// ciphertext from `previous`, so that the host's assignment changes only when a document or a secret does.
pub(crate) fn prepare(
    cache: &ResourceCache,
    keys: &KeySnapshot,
    application: &Application,
    previous: Option<&SharedDocuments>,
) -> Option<SharedDocuments> {
    // Neither an SDK application nor an engine from the service catalog reads documents.
    if !application.spec.workload().has_bindings() || application.spec.service_generation.is_some()
    {
        return None;
    }

    let scope = application.scope();
    let id = scope.id_of(SHARED_CONFIG);
    let documents = cache.get::<ConfigSpec>(&id)?.spec.documents().clone();
    let stored = cache.get::<SecretSpec>(&id);

    let environment = scope.key().and_then(|key| cache.record(&key)?.document());
    let owner = shared_key_owner(scope, environment.map(|environment| &environment.metadata));
    let shared_keys = keys.application_keys(&owner);
    let own_key = keys.application_keys(&application.metadata).active();

    let reencrypt = |name: &str| {
        let value = shared_keys.decrypt(name, stored?.spec.secrets.get(name)?)?;
        previous
            .and_then(|previous| previous.secrets.get(name).cloned())
            .filter(|sent| own_key.decrypt(name, sent).as_ref() == Some(&value))
            .or_else(|| own_key.encrypt(name, &value).ok())
    };

    let mut secrets = BTreeMap::new();
    for (_, name) in documents.values().flat_map(|text| references(text)) {
        if !secrets.contains_key(name)
            && let Some(encrypted) = reencrypt(name)
        {
            secrets.insert(name.to_owned(), encrypted);
        }
    }

    Some(SharedDocuments { documents, secrets })
}
