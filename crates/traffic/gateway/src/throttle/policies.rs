//! Shares the state of traffic policies among the worker threads, and gives that state a clock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use dujiang_routing::CompiledTable;
use dujiang_routing::boundary::LenientPath;
use dujiang_routing::policy::{Enforcer, Outcome, Rejection, Ticket, held_dependencies};
use dujiang_service::lock;
use dujiang_types::AppId;

use crate::limits::TICK;
use crate::throttle::address_limit::AddressLimits;

/// The header or trailer with the result of a gRPC call.
pub(crate) const GRPC_STATUS: &str = "grpc-status";

/// The state of the traffic policies of every application that has any, and of the limit that applies without a policy.
#[derive(Debug, Default)]
pub(crate) struct Policies {
    applications: Mutex<BTreeMap<AppId, Arc<ApplicationPolicies>>>,
    pub(crate) addresses: AddressLimits,
}

impl Policies {
    /// Adopts the policies and the holds of a new routing table. Call this before workers see the table, so that timeouts
    /// are paused before any request is held.
    pub(crate) fn update(&self, table: &CompiledTable) {
        let mut held = held_dependencies(table);
        let mut all = lock(&self.applications);
        let mut previous = std::mem::take(&mut *all);

        for application in &table.applications {
            let id = &application.id;
            let has_policies = !application.policies.is_empty();
            let create = || {
                Arc::new(ApplicationPolicies {
                    enforcer: Mutex::default(),
                    origin: Instant::now(),
                })
            };

            // Running requests must also learn that the last policy was deleted.
            let Some(shared) = previous.remove(id).or_else(|| has_policies.then(create)) else {
                continue;
            };
            let units = held.remove(id).unwrap_or_default();
            lock(&shared.enforcer).update(&application.policies, &units, shared.origin.elapsed());

            if has_policies {
                all.insert(id.clone(), shared);
            }
        }
    }

    pub(crate) fn of(&self, application: &AppId) -> Option<Arc<ApplicationPolicies>> {
        lock(&self.applications).get(application).cloned()
    }

    pub(crate) fn all(&self) -> BTreeMap<AppId, Arc<ApplicationPolicies>> {
        lock(&self.applications).clone()
    }
}

/// The state of one application's traffic policies.
#[derive(Debug)]
pub(crate) struct ApplicationPolicies {
    pub(crate) enforcer: Mutex<Enforcer>,
    origin: Instant,
}

impl ApplicationPolicies {
    /// Admits a request of the caller with this id. `path` must have no query.
    pub(crate) fn admit(self: &Arc<Self>, caller: &str, path: &str) -> Result<Permit, Rejection> {
        let path = LenientPath::new(path);
        let ticket = lock(&self.enforcer).admit(caller, &path, self.origin.elapsed())?;
        Ok(Permit {
            shared: self.clone(),
            ticket,
        })
    }
}

/// Counts a request toward its traffic policies. A permit that is dropped without a result counts as cancelled.
pub(crate) struct Permit {
    shared: Arc<ApplicationPolicies>,
    ticket: Ticket,
}

impl Permit {
    /// See [`Enforcer::try_start`].
    pub(crate) fn try_start(&mut self) -> Result<bool, Rejection> {
        lock(&self.shared.enforcer).try_start(&mut self.ticket, self.shared.origin.elapsed())
    }

    /// Resolves with the name of a policy when the timeout of that policy expires.
    pub(crate) async fn expired(&self) -> String {
        loop {
            let now = self.shared.origin.elapsed();
            let remaining = match lock(&self.shared.enforcer).deadline(&self.ticket) {
                Some((deadline, policy)) if deadline <= now => return policy.to_owned(),
                Some((deadline, _)) => deadline.saturating_sub(now),
                None => break,
            };

            // The end of a move brings the deadline forward.
            tokio::time::sleep(remaining.min(TICK)).await;
        }

        std::future::pending().await
    }

    /// Ends the request. Only the first call has an effect.
    pub(crate) fn finish(&mut self, outcome: Outcome) {
        lock(&self.shared.enforcer).finish(&mut self.ticket, outcome, self.shared.origin.elapsed());
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.finish(Outcome::Cancelled);
    }
}
