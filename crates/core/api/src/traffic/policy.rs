//! The `TrafficPolicy` kind: a rate limit, a concurrency limit, a timeout and a circuit breaker for an application's
//! requests.

use dujiang_types::{AppId, FieldError, FieldErrors, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::ApplicationSpec;
use crate::config::attributes_of;
use crate::resource::Empty;
use crate::resource::kind::qualify;
use crate::traffic::publication::SubscriptionSpec;
use crate::{AccessClass, AuthzAttributes, Kind, Object, Reference, ResourceSet};

/// The caller's name for external clients without an API key, in policies and in metrics. The value is not a valid
/// resource name, so it cannot collide with an application.
pub const ANONYMOUS: &str = "_client";
/// A gateway compares each request with every policy of the application, so their number is limited.
const POLICIES_PER_APPLICATION_MAX: usize = 64;
const PREFIX_BYTES_MAX: usize = 256;

/// Limits for the requests to an application. Every matching policy applies, and each gateway counts separately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TrafficPolicySpec {
    /// The application that receives the requests. Cannot change.
    pub application: AppId,
    /// The calling application or an API key's subscription, as `NAME` or `SCOPE/NAME`, or `_client` for other external
    /// clients. By default, all callers together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<String>,
    /// The first segments of the path, such as `/orders`, or `/INTERFACE/METHOD` for gRPC and Dubbo. By default, all
    /// paths together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The number of requests per second that each gateway admits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
    /// The number of requests that each gateway forwards at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrent_requests: Option<u32>,
    /// The time in milliseconds within which the response must begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u32>,
    /// Rejects requests for a while after too many have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub circuit_breaker: Option<CircuitBreakerSpec>,
}

/// When a circuit breaker opens, and for how long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CircuitBreakerSpec {
    /// The percentage of failed requests at which the breaker opens.
    pub failure_percent: u8,
    /// The breaker stays closed while the window has fewer requests than this.
    pub minimum_requests: u32,
    /// The length in seconds of the sliding window in which requests are counted.
    pub window_s: u32,
    /// The seconds until an open breaker admits one trial request.
    pub open_s: u32,
}

impl Default for CircuitBreakerSpec {
    fn default() -> Self {
        Self {
            failure_percent: 50,
            minimum_requests: 20,
            window_s: 10,
            open_s: 5,
        }
    }
}

impl TrafficPolicySpec {
    /// A policy for all requests to `application`, which has no limit yet.
    pub fn new(application: AppId) -> Self {
        Self {
            application,
            caller: None,
            prefix: None,
            requests_per_second: None,
            concurrent_requests: None,
            timeout_ms: None,
            circuit_breaker: None,
        }
    }

    /// Returns the policy as gateways need it, with the caller's id instead of a name relative to `scope`.
    #[must_use]
    pub fn resolved(&self, scope: &Scope) -> Self {
        let caller = self.caller.as_deref().map(|caller| match caller {
            ANONYMOUS => caller.to_owned(),
            _ => scope.resolve_id(caller).unwrap_or_default(),
        });
        Self {
            caller,
            ..self.clone()
        }
    }

    /// Whether a [resolved](Self::resolved) policy applies to the caller with this id.
    pub fn covers_caller(&self, id: &str) -> bool {
        self.caller.as_deref().is_none_or(|caller| caller == id)
    }

    fn validate_limits(&self, errors: &mut FieldErrors) {
        let limits = [
            (
                "spec.requests_per_second",
                self.requests_per_second,
                1_000_000,
            ),
            (
                "spec.concurrent_requests",
                self.concurrent_requests,
                100_000,
            ),
            ("spec.timeout_ms", self.timeout_ms, 3_600_000),
        ];
        for (field, limit, max) in limits {
            if let Some(limit) = limit {
                errors.range(field, limit, 1..=max);
            }
        }

        if let Some(breaker) = self.circuit_breaker {
            errors.range(
                "spec.circuit_breaker.failure_percent",
                breaker.failure_percent,
                1..=100,
            );
            errors.range(
                "spec.circuit_breaker.minimum_requests",
                breaker.minimum_requests,
                1..=1_000_000,
            );
            errors.range("spec.circuit_breaker.window_s", breaker.window_s, 1..=300);
            errors.range("spec.circuit_breaker.open_s", breaker.open_s, 1..=3_600);
        }

        errors.require(
            self.circuit_breaker.is_some() || limits.iter().any(|(_, limit, _)| limit.is_some()),
            "spec",
            "needs a rate limit, a concurrency limit, a timeout or a circuit breaker",
        );
    }
}

/// Whether `prefix` is a literal path. A pattern such as `/orders/**` would match no request.
fn is_literal_path(prefix: &str) -> bool {
    prefix.starts_with('/')
        && prefix.len() <= PREFIX_BYTES_MAX
        && !prefix.contains(['*', '{', '?', '#', ';', '%', '\\'])
        && !prefix.contains(char::is_control)
        && !prefix.split('/').any(|segment| segment == "..")
}

impl Kind for TrafficPolicySpec {
    type Status = Empty;

    const KIND: &'static str = "TrafficPolicy";
    const PLURAL: &'static str = "trafficpolicies";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Application", "/spec/application"),
        ("Caller", "/spec/caller"),
        ("Prefix", "/spec/prefix"),
        ("Requests per second", "/spec/requests_per_second"),
        ("Concurrent requests", "/spec/concurrent_requests"),
        ("Timeout ms", "/spec/timeout_ms"),
        ("Failure percent", "/spec/circuit_breaker/failure_percent"),
    ];
    const RELATED: &'static [&'static str] = &[
        ApplicationSpec::PLURAL,
        SubscriptionSpec::PLURAL,
        Self::PLURAL,
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Workload;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        qualify(scope, "spec.application", &mut self.application)
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        spec.validate_limits(errors);
        errors.require(
            old.is_none_or(|old| old.spec.application == spec.application),
            "spec.application",
            "cannot change",
        );
        errors.require(
            spec.prefix.as_deref().is_none_or(is_literal_path),
            "spec.prefix",
            "must be a path of at most 256 bytes, such as /orders, without wildcards, escapes or a query",
        );

        if old.is_none() {
            let policies = others.find::<Self>(spec.application.as_str());
            let count = policies
                .iter()
                .filter(|other| other.id() != new.id())
                .count();
            errors.require(
                count < POLICIES_PER_APPLICATION_MAX,
                "spec.application",
                "already has 64 traffic policies; delete one first",
            );
        }

        if let Some(caller) = spec.caller.as_deref()
            && caller != ANONYMOUS
            && old.is_none_or(|old| old.spec.caller != spec.caller)
        {
            // A misspelled caller would leave the application unprotected. Another scope is not searched, because the
            // author may not be allowed to know what exists there.
            let is_plausible = new.scope().resolve(caller).is_ok_and(|(scope, name)| {
                let id = scope.id_of(name);
                let exists = |kind| others.document(kind, &id).is_some();
                id != spec.application.as_str()
                    && (scope != *new.scope()
                        || exists(ApplicationSpec::KIND)
                        || exists(SubscriptionSpec::KIND))
            });
            errors.require(
                is_plausible,
                "spec.caller",
                "must be another application or a subscription in this environment, SCOPE/NAME, or _client",
            );
        }
    }

    fn lookup_keys(policy: &Object<Self>) -> Vec<String> {
        vec![policy.spec.application.to_string()]
    }

    fn references(policy: &Object<Self>) -> Vec<Reference> {
        vec![Reference::to::<ApplicationSpec>(
            "spec.application",
            &policy.spec.application,
        )]
    }

    fn attributes(policy: &Object<Self>) -> AuthzAttributes {
        attributes_of(policy.spec.application.as_str())
    }
}
