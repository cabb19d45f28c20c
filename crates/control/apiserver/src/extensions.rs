//! The interface through which services add kinds, routes, admission steps, workflows and tasks to the server.

use std::convert::Infallible;

use dujiang_api::Registry;
use futures_util::future::BoxFuture;

use crate::admission::AdmissionStep;
use crate::error::ApiResult;
use crate::operations::{self, Workflows};
use crate::revocation::HostRevocation;
use crate::router::Routes;
use crate::state::App;
use crate::{agent_feed, handlers, mirror, status, store_size, tasks};

type Task = Box<dyn FnOnce(App) -> BoxFuture<'static, ()> + Send>;

/// Everything that a server runs. The default holds the built-in parts.
pub struct Extensions {
    /// Resource kinds.
    pub kinds: Registry,
    /// HTTP routes.
    pub routes: Routes,
    /// Steps between validation and approval, in order.
    pub admission: Vec<Box<dyn AdmissionStep>>,
    /// Operation types.
    pub workflows: Workflows,
    pub(crate) tasks: Vec<(&'static str, Task)>,
    pub(crate) state: axum::http::Extensions,
}

impl Default for Extensions {
    fn default() -> Self {
        let mut extensions = Self {
            kinds: dujiang_api::kinds::registry(),
            routes: handlers::routes(),
            admission: vec![Box::new(HostRevocation)],
            workflows: operations::built_in(),
            tasks: Vec::new(),
            state: axum::http::Extensions::new(),
        };
        operations::routes(&mut extensions.routes);
        extensions.state(handlers::ReportCache::default());
        extensions.state(handlers::RoutingEvents::default());
        extensions.state(agent_feed::AgentFeed::default());
        extensions.task("agent feed", agent_feed::run);
        extensions.task("policy reload", tasks::reload_policies);
        extensions.task("audit summary", tasks::flush_audit_summaries);
        extensions.task("status", status::publish);
        extensions.task("store size", store_size::run);
        extensions.task("operations", operations::run);

        extensions
    }
}

impl Extensions {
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

    /// Adds a controller that runs only on the leader. It starts over in each term, and after an error.
    pub fn controller<F>(&mut self, name: &'static str, run: fn(App) -> F) -> &mut Self
    where
        F: Future<Output = ApiResult<Infallible>> + Send + 'static,
    {
        self.task(name, move |app| mirror::while_leader(app, name, run))
    }

    /// Adds a value that handlers and tasks get from `app.extension()`.
    pub fn state<T: Clone + Send + Sync + 'static>(&mut self, value: T) -> &mut Self {
        self.state.insert(value);
        self
    }
}
