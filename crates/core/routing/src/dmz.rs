//! Derives the routing table of a DMZ gateway. This file decides what such a gateway may learn.

use dujiang_api::application::route::{KeySource, RouteLimits, RouteRule};

use crate::decision::{CompiledApplication, CompiledTable};
use crate::table::{ApplicationRoute, CertificateRoute, RoutingTable};

/// The extra seconds that a DMZ gateway waits for a response. This time is longer than the host's gateway holds a
/// request.
const HOLD_ALLOWANCE_S: u32 = 45;

impl CompiledTable {
    /// Derives the routing table of a DMZ gateway. The table has the hostnames and routes of the applications in the
    /// DMZ, and the hostnames of the APIs that are published to the DMZ. The table has no unit, caller or API key, and
    /// no address besides the addresses of the load balancers.
    pub fn dmz_table(&self) -> RoutingTable {
        let mut table = RoutingTable {
            version: self.version,
            restarting: self.restarting.clone(),
            proxies: self.proxies().clone(),
            ..RoutingTable::default()
        };

        for application in &self.applications {
            if application.is_in_dmz {
                table
                    .applications
                    .insert(application.id.clone(), exposed_route(application));
            }
        }

        for (hostname, &(index, needs_api_key)) in &self.hostnames {
            let application = &self.applications[index];
            if application.is_in_dmz || needs_api_key {
                let route = table
                    .applications
                    .entry(application.id.clone())
                    .or_insert_with(|| exposed_route(application));

                // The host's gateway checks API keys.
                route.hostnames.push(hostname.clone());

                // The DMZ gateway gets a private key only if the certificate is valid for an exposed hostname.
                if let Some(certificate) = &application.certificate
                    && certificate.hostnames.contains(hostname)
                {
                    let exposed = route.certificate.get_or_insert_with(|| CertificateRoute {
                        hostnames: Vec::new(),
                        ..certificate.clone()
                    });
                    exposed.hostnames.push(hostname.clone());
                }
            }
        }

        table
    }
}

fn exposed_route(application: &CompiledApplication) -> ApplicationRoute {
    let limits = outer_limits(application);
    let rule = |prefix: &str| RouteRule {
        prefix: prefix.to_owned(),
        key: KeySource::None,
        limits: Some(limits),
        aliases: false,
        deduplicates: false,
        affinity: None,
    };

    let routes = if application.is_in_dmz {
        application
            .routes
            .iter()
            .map(|own| rule(&own.prefix))
            .collect()
    } else {
        vec![rule("/")]
    };

    ApplicationRoute {
        routes,
        is_private: application.is_private || !application.is_in_dmz,
        connector: application.connector,
        ..ApplicationRoute::default()
    }
}

/// The limits that a DMZ gateway applies to an application. They are at least as wide as the limits of every route, so
/// that the host's gateway enforces the real limits.
fn outer_limits(application: &CompiledApplication) -> RouteLimits {
    let mut timeout_s = RouteLimits::TIMEOUT_S;
    let mut idle_timeout_s = RouteLimits::STREAM_IDLE_TIMEOUT_S;
    let mut body_bytes = RouteLimits::BODY_BYTES;

    for limits in application.routes.iter().filter_map(|rule| rule.limits) {
        timeout_s = timeout_s.max(limits.timeout_s.unwrap_or_default());
        idle_timeout_s = idle_timeout_s.max(limits.idle_timeout_s.unwrap_or_default());
        body_bytes = body_bytes.max(limits.body_bytes.unwrap_or_default());
    }

    RouteLimits {
        // A request can wait for a busy instance as long as for its response.
        timeout_s: Some(timeout_s.saturating_mul(2).saturating_add(HOLD_ALLOWANCE_S)),
        idle_timeout_s: Some(idle_timeout_s),
        body_bytes: Some(body_bytes),
    }
}
