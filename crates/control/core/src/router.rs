//! Route registration. Every route declares the action under which it is authorized and audited.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Method;
use dujiang_access::Action;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use crate::Cluster;

/// The authorization settings of one API route: the action that a caller needs, and where a request names the object
/// that it acts on.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint {
    /// The action under which a request is authorized and audited.
    pub action: Action,
    /// Whether a request names the object that it acts on in its path, in its body, or not at all.
    pub mode: Mode,
}

/// Where an API request names the object that it acts on, which determines how the request is authorized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The request's URL path names the object that the request acts on, so the request can be authorized before its
    /// handler runs.
    Path,
    /// The request's body names the target, so the handler completes the authorization.
    Deferred,
    /// The request names no target. The handler returns only what the caller's `Visibility` includes.
    Filtered,
}

/// The path suffix that marks an API route as streaming a large body, such as a disk image. Such routes get a longer
/// timeout.
pub const UPLOAD_SUFFIX: &str = "/content";
/// The timeout of routes that stream a large body. The time allows for a disk image.
pub const UPLOAD_TIME_MAX: Duration = Duration::from_secs(6 * 3600);

/// How each route is authorized, by HTTP method and path pattern. A request that matches no entry is rejected.
pub type Endpoints = HashMap<(Method, String), Endpoint>;

/// Routes whose handlers can extract the state `S`. The handlers of a service get the [`Cluster`].
pub struct Routes<S = Arc<Cluster>> {
    /// The handlers and their OpenAPI description.
    pub router: OpenApiRouter<S>,
    /// How each route is authorized.
    pub endpoints: Endpoints,
}

impl<S: Clone + Send + Sync + 'static> Default for Routes<S> {
    fn default() -> Self {
        Self {
            router: OpenApiRouter::default(),
            endpoints: Endpoints::new(),
        }
    }
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    /// Adds the handlers of a `dujiang_service::routes!` call. Each request is authorized and audited as `action` on
    /// the object that its path names.
    pub fn add(&mut self, action: Action, handlers: UtoipaMethodRouter<S>) -> &mut Self {
        self.insert(
            Endpoint {
                action,
                mode: Mode::Path,
            },
            handlers,
        )
    }

    /// Adds handlers for requests that name their target in the body, such as a new operation. The handler must take an
    /// `UnauthorizedBody`, through which it completes the authorization of `action`.
    pub fn add_deferred(&mut self, action: Action, handlers: UtoipaMethodRouter<S>) -> &mut Self {
        self.insert(
            Endpoint {
                action,
                mode: Mode::Deferred,
            },
            handlers,
        )
    }

    /// Adds handlers for requests that name no single target, such as a list. The handler must take an
    /// `Extension<Visibility>`, and return only what lies in the scopes where the caller may perform `action`.
    pub fn add_filtered(&mut self, action: Action, handlers: UtoipaMethodRouter<S>) -> &mut Self {
        self.insert(
            Endpoint {
                action,
                mode: Mode::Filtered,
            },
            handlers,
        )
    }

    fn insert(&mut self, endpoint: Endpoint, handlers: UtoipaMethodRouter<S>) -> &mut Self {
        for (path, item) in &handlers.1.paths {
            for (method, operation) in [
                (Method::GET, &item.get),
                (Method::HEAD, &item.get),
                (Method::PUT, &item.put),
                (Method::POST, &item.post),
                (Method::DELETE, &item.delete),
            ] {
                self.endpoints.extend(
                    operation
                        .as_ref()
                        .map(|_| ((method, path.clone()), endpoint)),
                );
            }
        }

        self.router = std::mem::take(&mut self.router).routes(handlers);
        self
    }
}
