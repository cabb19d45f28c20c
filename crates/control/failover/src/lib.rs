//! The failover service of the control plane: the unit controller, replica placement, their workflows, readiness checks and signed evidence.
//!
//! Decisions come from the pure state machine in `dujiang-unit`; this crate connects it to the API server.

mod controller;
mod evidence;
mod failure_domain;
mod faults;
mod keys;
mod placement;
mod readiness;
pub mod restore;
mod stand_ins;
mod upgrade;
mod workflows;

use std::sync::Arc;

use dujiang_control_core::Extensions;
use dujiang_control_core::controller::Settings;

pub use crate::keys::EvidenceKey;

/// Registers the failover service's workflows, controllers and routes with an API server. The server must also have the
/// host assignment service, through which this service sends tasks to agents.
pub fn register(extensions: &mut Extensions, evidence_key: EvidenceKey) {
    workflows::register(&mut extensions.workflows);
    upgrade::register(extensions);
    faults::routes(&mut extensions.routes);
    readiness::routes(&mut extensions.routes);
    evidence::handlers::routes(&mut extensions.routes);
    extensions.state(evidence_key.clone());
    extensions.key_consumers.push(Arc::new(evidence_key));
    extensions
        .admission
        .push(Box::new(placement::InitialPlacement));
    extensions.controller(controller::SETTINGS, |cluster| {
        controller::Units(cluster.handle())
    });
    extensions.controller(Settings::new("replica-placement").concurrency(1), |_| {
        placement::ReplicaPlacement::default()
    });
    extensions.controller(Settings::new("failure-domains"), |_| {
        failure_domain::FailureDomains
    });
    extensions.controller(Settings::new("stand-ins").concurrency(1), |_| {
        stand_ins::StandIns
    });
    extensions.controller(
        evidence::recorder::SETTINGS,
        evidence::recorder::Recorder::new,
    );
    extensions.collections.push(evidence::reports::COLLECTION);
    extensions
        .record::<dujiang_evidence::Envelope>(evidence::reports::PREFIX)
        .record::<dujiang_evidence::Link>(evidence::reports::HEAD_KEY);
}
