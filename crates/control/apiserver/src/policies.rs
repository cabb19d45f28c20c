//! The Cedar policies in effect: the built-in ones and those of the platform's settings.
//!
//! Admission rejects invalid policies, but stored ones can still be corrupt or written for another version.
//! Authorization then fails closed, except for operators who repair the settings.

use std::sync::{Arc, LazyLock, Mutex};

use dujiang_access::Policies;
use dujiang_api::config::SettingsSpec;
use dujiang_cache::ResourceCache;
use dujiang_service::lock;
use tokio::sync::watch;

/// The text of the custom policies, which may be empty; `None` if the settings are corrupt.
fn source(cache: &ResourceCache) -> Option<&str> {
    let Some(record) = cache.settings_record() else {
        return Some("");
    };

    let settings = record.object::<SettingsSpec>()?;
    Some(settings.spec.policies.as_deref().unwrap_or_default())
}

/// The policies for one value of [`source`].
#[derive(Debug)]
struct Compiled {
    source: Option<String>,
    policies: Arc<Policies>,
    is_valid: bool,
}

impl Compiled {
    fn new(source: Option<&str>) -> Self {
        let fail_closed = |reason: String| {
            tracing::error!(
                reason,
                "cannot load the custom policies; denying user requests"
            );
            Policies::fail_closed(format!(
                "{reason}; repair the settings with an operator certificate"
            ))
        };

        let parsed = source.map(Policies::with_custom);
        let is_valid = matches!(parsed, Some(Ok(_)));
        let policies = match parsed {
            Some(Ok(policies)) => policies,
            Some(Err(error)) => fail_closed(format!("spec.policies: {error}")),
            None => fail_closed("the platform's settings are corrupt".to_owned()),
        };

        Self {
            source: source.map(str::to_owned),
            policies: Arc::new(policies),
            is_valid,
        }
    }
}

/// Compiles the policies on their first use after a change, so that they are never older than the cache.
#[derive(Debug)]
pub struct PolicyLoader {
    snapshots: watch::Receiver<Arc<ResourceCache>>,
    current: Mutex<Arc<Compiled>>,
}

impl PolicyLoader {
    pub(crate) fn new(snapshots: watch::Receiver<Arc<ResourceCache>>) -> Self {
        let cache = Arc::clone(&snapshots.borrow());
        let compiled = Compiled::new(source(&cache));
        Self {
            snapshots,
            current: Mutex::new(Arc::new(compiled)),
        }
    }

    fn compiled(&self) -> Arc<Compiled> {
        let mut current = lock(&self.current);
        let cache = Arc::clone(&self.snapshots.borrow());
        let text = source(&cache);
        if current.source.as_deref() != text {
            *current = Arc::new(Compiled::new(text));
        }

        Arc::clone(&current)
    }

    /// The current policies. Platform processes are not subject to them, so no lease renewal waits for a compilation.
    pub(crate) fn get(&self) -> Arc<Policies> {
        Arc::clone(&self.compiled().policies)
    }

    /// Like [`Self::get`], but with the built-in policies in place of invalid ones.
    pub(crate) fn for_repair(&self) -> Arc<Policies> {
        static BUILT_IN: LazyLock<Arc<Policies>> = LazyLock::new(|| Arc::new(Policies::built_in()));

        let compiled = self.compiled();
        if compiled.is_valid {
            Arc::clone(&compiled.policies)
        } else {
            Arc::clone(&BUILT_IN)
        }
    }
}
