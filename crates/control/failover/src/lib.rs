//! The failover service of the control plane: the unit controller, replica placement, their workflows, readiness checks and signed evidence.
//!
//! Decisions come from the pure state machine in `dujiang-unit`; this crate connects it to the API server.

mod controller;
mod evidence;
mod faults;
mod placement;
mod readiness;
pub mod restore;
mod upgrade;
mod workflows;

use std::sync::Arc;

use dujiang_apiserver::Extensions;
use dujiang_cluster::controller::Settings;
use dujiang_pki::KeyStore;

use crate::evidence::signing::EvidenceKey;

/// The API server's built-in extensions plus this service and the host assignments that it acts through.
pub fn extensions(keys: KeyStore) -> Extensions {
    let mut extensions = Extensions::default();
    dujiang_hosts::register(&mut extensions);

    workflows::register(&mut extensions.workflows);
    upgrade::register(&mut extensions);
    faults::routes(&mut extensions.routes);
    readiness::routes(&mut extensions.routes);
    evidence::handlers::routes(&mut extensions.routes);
    extensions.state(EvidenceKey(keys.clone()));
    extensions.key_consumers.push(Arc::new(EvidenceKey(keys)));
    extensions
        .admission
        .push(Box::new(placement::InitialPlacement));
    extensions.controller(controller::SETTINGS, |app| {
        controller::Units(app.cluster.clone())
    });
    extensions.controller(Settings::new("replica-placement").concurrency(1), |_| {
        placement::ReplicaPlacement::default()
    });
    extensions.controller(evidence::recorder::SETTINGS, |app| {
        evidence::recorder::Recorder::new(app)
    });
    extensions.collections.push(evidence::reports::COLLECTION);
    extensions
        .record::<dujiang_evidence::Envelope>(evidence::reports::PREFIX)
        .record::<dujiang_evidence::Link>(evidence::reports::HEAD_KEY);

    extensions
}
