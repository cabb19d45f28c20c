//! The Cedar policies in effect: the built-in policies and the custom policies in the platform's settings.
//!
//! Admission rejects invalid policies, but stored policies can still be corrupt or written for another version.
//! Authorization then fails closed, except for operators who repair the settings.

use std::sync::{Arc, LazyLock, Mutex};

use dujiang_access::Policies;
use dujiang_api::settings::SettingsSpec;
use dujiang_service::lock;

use crate::Cluster;
use crate::cache::ResourceCache;

/// The text of the custom policies, which may be empty, and whether duties are separated; `None` if the settings are
/// corrupt.
fn source(cache: &ResourceCache) -> Option<(&str, bool)> {
    let Some(record) = cache.settings_record() else {
        return Some(("", false));
    };

    let spec = &record.object::<SettingsSpec>()?.spec;
    let custom = spec.policies.as_deref().unwrap_or_default();
    Some((custom, spec.security.separates_duties()))
}

/// The authorization policies as compiled from one text of the custom policies, as returned by [`source`]. If that text
/// is invalid or unreadable, the policies deny all user requests.
#[derive(Debug)]
struct Compiled {
    source: Option<(String, bool)>,
    policies: Arc<Policies>,
    is_valid: bool,
}

impl Compiled {
    fn new(source: Option<(&str, bool)>) -> Self {
        let fail_closed = |reason: String| {
            tracing::error!(
                reason,
                "cannot load the custom policies; denying user requests"
            );
            Policies::fail_closed(format!(
                "{reason}; repair the settings with an operator certificate"
            ))
        };

        let parsed = source.map(|(custom, is_separated)| Policies::compile(custom, is_separated));
        let is_valid = matches!(parsed, Some(Ok(_)));
        let policies = match parsed {
            Some(Ok(policies)) => policies,
            Some(Err(error)) => fail_closed(format!("spec.policies: {error}")),
            None => fail_closed("the platform's settings are corrupt".to_owned()),
        };

        Self {
            source: source.map(|(custom, is_separated)| (custom.to_owned(), is_separated)),
            policies: Arc::new(policies),
            is_valid,
        }
    }
}

/// Compiles the policies on their first use after a change, so that they are never older than the cache. Every server has
/// it as an extension.
#[derive(Debug, Clone, Default)]
pub struct PolicyLoader(Arc<Mutex<Option<Arc<Compiled>>>>);

fn compiled(cluster: &Cluster) -> Arc<Compiled> {
    let mut latest = lock(&cluster.extension::<PolicyLoader>().0);
    let cache = cluster.unguarded_snapshot();
    let current = source(&cache);

    latest.take_if(|compiled| {
        let source = compiled.source.as_ref();
        source.map(|(custom, is_separated)| (custom.as_str(), *is_separated)) != current
    });
    Arc::clone(latest.get_or_insert_with(|| Arc::new(Compiled::new(current))))
}

/// Returns the Cedar policies that authorize users now, built-in and custom, and compiles them if the settings have
/// changed. If the custom policies are invalid, the result denies all requests. Platform processes are not subject to
/// policies, so no lease renewal waits for a compilation.
pub fn current(cluster: &Cluster) -> Arc<Policies> {
    Arc::clone(&compiled(cluster).policies)
}

/// Returns the policies for requests that repair the settings: the same as [`current`], but the built-in policies if
/// the custom policies are invalid.
pub(crate) fn for_repair(cluster: &Cluster) -> Arc<Policies> {
    static BUILT_IN: LazyLock<Arc<Policies>> = LazyLock::new(|| Arc::new(Policies::built_in()));

    let compiled = compiled(cluster);
    if compiled.is_valid {
        Arc::clone(&compiled.policies)
    } else {
        Arc::clone(&BUILT_IN)
    }
}
