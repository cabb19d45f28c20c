//! The interface through which services add kinds, routes, admission steps, workflows and tasks to the server.

use std::collections::BTreeMap;
use std::sync::Arc;

use dujiang_access::audit::{Entry, Head};
use dujiang_api::Registry;
use dujiang_api::join::JoinToken;
use dujiang_api::status::Restored;
use dujiang_api::unknown_fields::{KnownPart, known_part};
use dujiang_cache::{RESTORE_KEY, REVOKED_HOST_KEYS, REVOKED_HOSTS, ROOT_KEYS_KEY};
use dujiang_cluster::controller::{Controller, DynController, Settings};
use dujiang_store::versioned::RecordTypes;
use dujiang_types::version::{PLATFORM_VERSION_KEY, PlatformVersion};
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::admission::DynAdmissionStep;
use crate::archive::{ArchiveState, Collection};
use crate::authn::{factors, persons, sessions, users};
use crate::deletion::GarbageCollector;
use crate::flow_control::FlowControl;
use crate::keys::{self, KeyConsumer};
use crate::operations::{self, Workflows};
use crate::proxy::FailedCollectors;
use crate::revocation::HostRevocation;
use crate::router::Routes;
use crate::settings::SettingsAdmission;
use crate::shares::ServerShares;
use crate::state::App;
use crate::{
    audit, audit_history, handlers, host_keys, join_tokens, status, store_resumption, store_size,
    tasks,
};

type Task = Box<dyn FnOnce(App) -> BoxFuture<'static, ()> + Send>;
type Constructor = Box<dyn Fn(&App) -> Arc<dyn DynController> + Send>;

/// Everything that a server runs. The default holds the built-in parts.
pub struct Extensions {
    /// Resource kinds.
    pub kinds: Registry,
    /// The types of the durable records that are not resources, by key prefix. Later versions must read them.
    pub records: BTreeMap<&'static str, KnownPart>,
    /// HTTP routes.
    pub routes: Routes,
    /// Steps between validation and approval, in order.
    pub admission: Vec<Box<dyn DynAdmissionStep>>,
    /// Operation types.
    pub workflows: Workflows,
    /// The records that move to the archive.
    pub collections: Vec<Collection>,
    /// What a rotation of root keys waits for.
    pub key_consumers: Vec<Arc<dyn KeyConsumer>>,
    pub(crate) tasks: Vec<(&'static str, Task)>,
    pub(crate) controllers: Vec<(Settings, Constructor)>,
    pub(crate) state: axum::http::Extensions,
}

impl Default for Extensions {
    fn default() -> Self {
        let mut extensions = Self {
            kinds: dujiang_api::kinds::registry(),
            records: BTreeMap::new(),
            routes: handlers::routes(),
            admission: vec![Box::new(HostRevocation), Box::new(SettingsAdmission)],
            workflows: operations::built_in(),
            key_consumers: Vec::new(),
            collections: vec![audit_history::COLLECTION, operations::COLLECTION],
            tasks: Vec::new(),
            controllers: Vec::new(),
            state: axum::http::Extensions::new(),
        };
        operations::routes(&mut extensions.routes);
        declare_records(&mut extensions);
        extensions.state(record_types());
        extensions.state(FlowControl::default());
        extensions.state(ServerShares::default());
        extensions.state(FailedCollectors::default());
        extensions.state(handlers::DiscoveryCache::default());
        extensions.state(handlers::ReportCache::default());
        extensions.state(handlers::RoutingEvents::default());

        let everywhere = |name| Settings::new(name).on_every_server();
        extensions.controller(everywhere("audit-summary"), tasks::flush_audit_summaries);
        extensions.controller(everywhere("store-size"), store_size::monitor);
        extensions.controller(everywhere(status::PUBLISHER), |app| {
            status::Publisher(app.clone())
        });
        extensions.controller(Settings::new("garbage-collector"), |app| GarbageCollector {
            cluster: app.cluster.clone(),
        });
        extensions.controller(operations::Runner::SETTINGS, operations::Runner::new);

        extensions.controller(Settings::new("store-resumptions"), |_| {
            store_resumption::ResumptionAudit
        });

        extensions.state(host_keys::Attempts::default());
        extensions.workflows.register::<keys::RotateKeysWorkflow>();
        extensions
            .workflows
            .register::<keys::RevokeHostKeyWorkflow>();
        extensions.controller(Settings::new("host-keys"), |_| host_keys::KeyPinning);
        extensions.controller(Settings::new("key-publisher"), |app| {
            keys::Publisher(app.clone())
        });
        extensions.controller(everywhere("key-follower"), |app| {
            keys::Follower(app.clone())
        });

        extensions
    }
}

fn declare_records(extensions: &mut Extensions) {
    extensions
        .record::<ArchiveState>(ArchiveState::KEY)
        .record::<Entry>(audit::PREFIX)
        .record::<Head>(audit::HEAD_KEY)
        .record::<Vec<u64>>(audit_history::RESTORES_KEY)
        .record::<factors::Factor>(factors::PREFIX)
        .record::<JoinToken>(join_tokens::PREFIX)
        .record::<PlatformVersion>(PLATFORM_VERSION_KEY)
        .record::<Restored>(RESTORE_KEY)
        .record::<serde_json::Value>(REVOKED_HOSTS)
        .record::<host_keys::RevokedHostKey>(REVOKED_HOST_KEYS)
        .record::<keys::SealedKeys>(ROOT_KEYS_KEY)
        .record::<persons::DeletedUser>(persons::DELETED_PREFIX)
        .record::<sessions::Session>(sessions::PREFIX)
        .record::<users::User>(users::PREFIX);
}

/// The records besides resources that keep unknown fields, and whose format can change.
fn record_types() -> RecordTypes {
    let types: [(&str, KnownPart); 2] = [
        (factors::PREFIX, known_part::<factors::Factor>),
        (users::PREFIX, known_part::<users::User>),
    ];
    let by_segment = types.map(|(prefix, known)| (prefix.trim_end_matches('/').to_owned(), known));

    RecordTypes(by_segment.into())
}

impl Extensions {
    /// Declares the type of the records whose keys start with `prefix`.
    pub fn record<T: Serialize + DeserializeOwned>(&mut self, prefix: &'static str) -> &mut Self {
        self.records.insert(prefix, known_part::<T>);
        self
    }

    /// Adds a task that runs on every server and must never return.
    pub fn task<F>(
        &mut self,
        name: &'static str,
        run: impl FnOnce(App) -> F + Send + 'static,
    ) -> &mut Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks.push((name, Box::new(|app| Box::pin(run(app)))));
        self
    }

    /// Adds a controller. `create` runs at the start of each term, and gives it what it needs beyond the cluster's state.
    pub fn controller<C: Controller>(
        &mut self,
        settings: Settings,
        create: impl Fn(&App) -> C + Send + 'static,
    ) -> &mut Self {
        let create: Constructor = Box::new(move |app| Arc::new(create(app)));
        self.controllers.push((settings, create));
        self
    }

    /// Adds a value that handlers and tasks get from `app.extension()`.
    pub fn state<T: Clone + Send + Sync + 'static>(&mut self, value: T) -> &mut Self {
        self.state.insert(value);
        self
    }
}
