//! Route registration. Every route declares the action under which it is authorized and audited.

use std::collections::HashMap;
use std::time::Duration;

use axum::http::Method;
use dujiang_access::Action;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use crate::state::App;

/// How a route is authorized.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Endpoint {
    pub(crate) action: Action,
    pub(crate) mode: Mode,
}

/// Where the target of a request is named.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// In the path.
    Path,
    /// In the body, so that the handler completes the authorization.
    Deferred,
    /// Nowhere: the handler returns only what the caller's `Visibility` includes.
    Filtered,
}

/// The suffix of routes that stream a large body.
pub(crate) const UPLOAD_SUFFIX: &str = "/content";
/// The timeout of those routes. It allows for a disk image.
pub(crate) const UPLOAD_TIME_MAX: Duration = Duration::from_secs(6 * 3600);

/// Endpoints by method and path pattern. A request without one is rejected.
pub(crate) type Endpoints = HashMap<(Method, String), Endpoint>;

/// The routes of a server.
#[derive(Default)]
pub struct Routes {
    pub(crate) router: OpenApiRouter<App>,
    pub(crate) endpoints: Endpoints,
}

impl Routes {
    /// Adds the handlers of a `dujiang_service::routes!` call.
    pub fn add(&mut self, action: Action, handlers: UtoipaMethodRouter<App>) -> &mut Self {
        self.insert(
            Endpoint {
                action,
                mode: Mode::Path,
            },
            handlers,
        )
    }

    /// Adds handlers that take an `UnauthorizedBody`.
    pub fn add_deferred(&mut self, action: Action, handlers: UtoipaMethodRouter<App>) -> &mut Self {
        self.insert(
            Endpoint {
                action,
                mode: Mode::Deferred,
            },
            handlers,
        )
    }

    /// Adds handlers that take an `Extension<Visibility>` and must apply it.
    pub fn add_filtered(&mut self, action: Action, handlers: UtoipaMethodRouter<App>) -> &mut Self {
        self.insert(
            Endpoint {
                action,
                mode: Mode::Filtered,
            },
            handlers,
        )
    }

    fn insert(&mut self, endpoint: Endpoint, handlers: UtoipaMethodRouter<App>) -> &mut Self {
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
