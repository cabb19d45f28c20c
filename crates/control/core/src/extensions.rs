//! The interface through which services add kinds, routes, admission steps, workflows and tasks to a server.

use std::collections::BTreeMap;
use std::sync::Arc;

use dujiang_api::Registry;
use dujiang_api::resource::unknown_fields::{KnownPart, known_part};
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Cluster;
use crate::admission::DynAdmissionStep;
use crate::archive::Collection;
use crate::controller::{Controller, DynController, Settings};
use crate::keys::KeyConsumer;
use crate::operations::Workflows;
use crate::router::Routes;

type Task = Box<dyn FnOnce(Arc<Cluster>) -> BoxFuture<'static, ()> + Send>;
type Constructor = Box<dyn Fn(&Cluster) -> Arc<dyn DynController> + Send>;

/// Everything that a server runs. Start with `dujiang_apiserver::extensions()`, which has the built-in parts.
pub struct Extensions {
    /// The resource kinds that the server stores and serves through its API.
    pub kinds: Registry,
    /// The types of the durable records that are not resources, by store key prefix. They are listed so that these
    /// records are versioned like resources, because later versions of Dujiang must be able to read them.
    pub records: BTreeMap<&'static str, KnownPart>,
    /// The HTTP routes that services add to the control API.
    pub routes: Routes,
    /// The admission steps of services. They run in this order, after validation and before the check for approval.
    pub admission: Vec<Box<dyn DynAdmissionStep>>,
    /// The workflows that the server can run, one for each type of operation.
    pub workflows: Workflows,
    /// The collections of records, such as operations or invoices, that move from the control store to the archive once
    /// they are finished.
    pub collections: Vec<Collection>,
    /// The services for which a rotation of root keys waits.
    pub key_consumers: Vec<Arc<dyn KeyConsumer>>,
    /// The background tasks, by name. See [`Self::task`].
    pub tasks: Vec<(&'static str, Task)>,
    /// The controllers, each with its settings and constructor. See [`Self::controller`].
    pub controllers: Vec<(Settings, Constructor)>,
    /// The shared values that handlers and controllers look up by type. See [`Self::state()`].
    pub state: axum::http::Extensions,
}

impl Extensions {
    /// Creates a set of extensions with these resource kinds, and no routes, workflows or controllers.
    pub fn new(kinds: Registry) -> Self {
        Self {
            kinds,
            records: BTreeMap::new(),
            routes: Routes::default(),
            admission: Vec::new(),
            workflows: Workflows::default(),
            collections: Vec::new(),
            key_consumers: Vec::new(),
            tasks: Vec::new(),
            controllers: Vec::new(),
            state: axum::http::Extensions::new(),
        }
    }

    /// Declares that the store records whose keys start with `prefix` have the type `T`, so that they are versioned
    /// along with the resources. This is for durable records that are not resources.
    pub fn record<T: Serialize + DeserializeOwned>(&mut self, prefix: &'static str) -> &mut Self {
        self.records.insert(prefix, known_part::<T>);
        self
    }

    /// Adds a task that runs on every server and must never return.
    pub fn task<F>(
        &mut self,
        name: &'static str,
        run: impl FnOnce(Arc<Cluster>) -> F + Send + 'static,
    ) -> &mut Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks
            .push((name, Box::new(|cluster| Box::pin(run(cluster)))));
        self
    }

    /// Adds a controller. `create` builds a fresh controller each time this server becomes the leader, or once at
    /// startup if the controller runs on every server.
    pub fn controller<C: Controller>(
        &mut self,
        settings: Settings,
        create: impl Fn(&Cluster) -> C + Send + 'static,
    ) -> &mut Self {
        let create: Constructor = Box::new(move |cluster| Arc::new(create(cluster)));
        self.controllers.push((settings, create));
        self
    }

    /// Adds a value that handlers and tasks get from [`Cluster::extension`].
    pub fn state<T: Clone + Send + Sync + 'static>(&mut self, value: T) -> &mut Self {
        self.state.insert(value);
        self
    }
}
