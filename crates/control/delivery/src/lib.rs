//! The delivery service of the control plane: pipeline runs, signed releases, promotion and canary rollouts.
//!
//! Agents run the builds, and gateways route and measure the canaries. The decisions are in `dujiang-release`.

mod admission;
mod artifacts;
mod controller;
mod copies;
mod deploy;
mod drill;
mod git_servers;
mod handlers;
mod host_inputs;
mod keys;
mod privileges;
mod source;
mod support;
mod workflows;
mod workspaces;

use std::sync::Arc;

use dujiang_control_core::Extensions;
use dujiang_control_core::controller::Settings;

pub use artifacts::ArtifactStore;

pub use crate::keys::DeliveryKeys;

/// Registers the delivery service, and the standards service on which it depends, with an API server: their resource
/// kinds, admission steps, routes, workflows and controllers. The server must also have the cloud's resource kinds.
pub fn register(extensions: &mut Extensions, store: ArtifactStore) {
    dujiang_release::register(&mut extensions.kinds);
    // First, so that no other step suggests a remedy that would then be refused.
    extensions
        .admission
        .insert(0, Box::new(git_servers::GitServerAdmission));
    extensions
        .admission
        .push(Box::new(admission::DeliveryAdmission));
    dujiang_standards_service::register(extensions, |cluster, visibility| {
        Box::pin(artifacts::running_releases(cluster, visibility))
    });
    handlers::routes(&mut extensions.routes);
    host_inputs::routes(&mut extensions.routes);
    copies::routes(&mut extensions.routes);
    workflows::register(&mut extensions.workflows);
    drill::register(extensions);
    extensions.state(store.keys.clone());
    extensions.state(Arc::new(store));
    extensions.controller(Settings::new("promotions"), |_| controller::Promotions);
    extensions.controller(Settings::new("source-polling"), |_| {
        controller::SourcePolling
    });
    extensions.controller(Settings::new("delivery-outcomes"), |_| controller::Outcomes);
    extensions.controller(
        Settings::new("release-copies")
            .on_every_server()
            .concurrency(2),
        |_| copies::Copies,
    );
    extensions.controller(Settings::new("release-retention"), |_| {
        controller::Retention
    });
}
