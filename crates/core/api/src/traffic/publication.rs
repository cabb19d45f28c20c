//! The `Api` and `Subscription` kinds: the catalog of APIs, and who may call them.

use dujiang_types::{AppId, FieldError, FieldErrors, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::application::ApplicationSpec;
use crate::config::attributes_of;
use crate::resource::Empty;
use crate::resource::kind::{Harmless, qualify};
use crate::{AccessClass, AuthzAttributes, Kind, Object, Reference, Resource, ResourceSet};

const OPENAPI_BYTES_MAX: usize = 192 << 10;

/// Why an application cannot be published under a hostname.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HostnameError {
    #[error("{hostname:?} is not a lowercase DNS name, such as shop.example")]
    Malformed { hostname: String },
    #[error("{hostname} belongs to {other}")]
    Taken { hostname: String, other: String },
}

/// One version of an application's API, as an entry of the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApiSpec {
    /// The application that serves the API. Cannot change.
    pub application: AppId,
    /// The API's version, such as `v1`.
    pub version: String,
    /// The responsible team or person.
    pub owner: String,
    /// A description of the API's purpose.
    #[serde(default)]
    pub description: String,
    /// The path prefixes that subscribers may call.
    pub prefixes: Vec<String>,
    /// The zone to which the API is published, after approval. An unpublished API accepts subscriptions only if both
    /// the API and the subscriber are in dev/test.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<PublicationZone>,
    /// The hostname under which gateways serve the API to the holders of API keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// The API's end of life. Setting this time deprecates the API: new subscriptions are refused, and responses
    /// announce the time (RFC 8594).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub sunset: Option<Timestamp>,
    /// The API's OpenAPI document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub openapi: Option<Value>,
}

/// Who may use a published API: only the platform's applications, or also consumers outside the platform.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PublicationZone {
    /// The API is offered to the platform's production applications.
    Internal,
    /// The API is also offered to consumers outside the platform, which authenticate with API keys.
    Dmz,
}

/// The permission of one consumer to call one API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SubscriptionSpec {
    /// The API: `NAME`, or `SCOPE/NAME` in another environment, where the subscriber needs write permission too.
    pub api: String,
    /// The application that may call the API. The application is identified by its certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<AppId>,
    /// For a consumer outside the platform, the SHA-256 of its API key in hexadecimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_sha256: Option<String>,
    /// The number of requests per second that each gateway allows this subscriber.
    pub requests_per_second: u32,
}

impl Resource<SubscriptionSpec, Empty> {
    /// The id of the API to which this subscription refers.
    pub fn api_id(&self) -> String {
        self.scope().resolve_id(&self.spec.api).unwrap_or_default()
    }
}

/// Whether `name` is a lowercase DNS name with at least two labels (RFC 1123, section 2.1).
pub fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        (1..=63).contains(&label.len())
            && label.bytes().all(is_allowed)
            && label.trim_matches('-') == label
    };
    let has_domain = name
        .rsplit_once('.')
        .is_some_and(|(_, last)| last.starts_with(char::is_alphabetic));

    has_domain && name.len() <= 253 && name.split('.').all(is_label)
}

/// Checks that `hostname` is a valid DNS name, and is used neither by another application than `owner` nor by another
/// application's API.
pub(crate) fn check_hostname(
    hostname: &str,
    owner: &str,
    scope: &Scope,
    others: &ResourceSet,
) -> Result<(), HostnameError> {
    if !is_dns_name(hostname) {
        return Err(HostnameError::Malformed {
            hostname: hostname.to_owned(),
        });
    }

    let applications = others.find::<ApplicationSpec>(hostname);
    let application = applications
        .iter()
        .find(|application| application.id() != owner);
    let apis = others.find::<ApiSpec>(hostname);
    let api = apis
        .iter()
        .find(|api| api.spec.application.as_str() != owner);

    match application
        .map(|application| application.name_for(scope))
        .or(api.map(|api| api.name_for(scope)))
    {
        Some(other) => Err(HostnameError::Taken {
            hostname: hostname.to_owned(),
            other,
        }),
        None => Ok(()),
    }
}

impl Kind for ApiSpec {
    type Status = Empty;

    const KIND: &'static str = "Api";
    const PLURAL: &'static str = "apis";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Application", "/spec/application"),
        ("Version", "/spec/version"),
        ("Owner", "/spec/owner"),
        ("Zone", "/spec/zone"),
        ("Sunset", "/spec/sunset"),
    ];
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL, Self::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Workload;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const HARMLESS: &'static [Harmless] = &[Harmless::Field("spec.description")];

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
        errors.require(
            old.is_none_or(|old| old.spec.application == spec.application),
            "spec.application",
            "cannot change",
        );
        errors.length("spec.version", spec.version.len(), 1..=32);
        errors.length("spec.owner", spec.owner.len(), 1..=128);
        errors.length("spec.description", spec.description.len(), 0..=1_024);
        errors.length("spec.prefixes", spec.prefixes.len(), 1..=32);
        errors.require(
            spec.prefixes.iter().all(|prefix| prefix.starts_with('/')),
            "spec.prefixes",
            "must start with '/'",
        );

        if let Some(hostname) = &spec.hostname {
            errors.check(
                "spec.hostname",
                check_hostname(hostname, spec.application.as_str(), new.scope(), others),
            );

            let application = others.get::<ApplicationSpec>(spec.application.as_str());
            let is_public = application
                .is_some_and(|application| application.spec.dns_names().contains(hostname));
            errors.require(
                !is_public,
                "spec.hostname",
                "the application serves it without API keys; choose another",
            );
            errors.require(
                spec.zone == Some(PublicationZone::Dmz),
                "spec.hostname",
                "requires `zone: dmz`",
            );
        }

        if let Some(openapi) = &spec.openapi {
            let is_document = openapi["openapi"].is_string() && openapi["paths"].is_object();
            errors.require(
                is_document,
                "spec.openapi",
                "must be an OpenAPI 3 document with `openapi` and `paths`",
            );
            errors.require(
                openapi.to_string().len() <= OPENAPI_BYTES_MAX,
                "spec.openapi",
                "exceeds 192 KiB",
            );
        }
    }

    fn lookup_keys(api: &Object<Self>) -> Vec<String> {
        api.spec.hostname.iter().cloned().collect()
    }

    fn references(api: &Object<Self>) -> Vec<Reference> {
        vec![Reference::to::<ApplicationSpec>(
            "spec.application",
            &api.spec.application,
        )]
    }

    fn attributes(api: &Object<Self>) -> AuthzAttributes {
        attributes_of(api.spec.application.as_str())
    }
}

impl Kind for SubscriptionSpec {
    type Status = Empty;

    const KIND: &'static str = "Subscription";
    const PLURAL: &'static str = "subscriptions";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("API", "/spec/api"),
        ("Application", "/spec/application"),
        ("Requests per second", "/spec/requests_per_second"),
    ];
    const RELATED: &'static [&'static str] =
        &[ApplicationSpec::PLURAL, ApiSpec::PLURAL, "environments"];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Workload;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL, ApiSpec::PLURAL];

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        scope
            .resolve(&self.api)
            .map_err(|error| FieldError::new("spec.api", error.to_string()))?;

        self.application
            .iter_mut()
            .try_for_each(|application| qualify(scope, "spec.application", application))
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        errors.range(
            "spec.requests_per_second",
            spec.requests_per_second,
            1..=1_000_000,
        );
        errors.require(
            old.is_none_or(|old| old.spec.api == spec.api),
            "spec.api",
            "cannot change",
        );
        errors.require(
            spec.application.is_some() != spec.key_sha256.is_some(),
            "spec",
            "needs either application or key_sha256",
        );

        let Some(api) = others.get::<ApiSpec>(&new.api_id()) else {
            return;
        };

        errors.require(
            old.is_some() || api.spec.sunset.is_none(),
            "spec.api",
            "is deprecated; subscribe to a later version",
        );
        if let Some(digest) = &spec.key_sha256 {
            let is_digest = digest.len() == 64
                && digest
                    .bytes()
                    .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            errors.require(
                is_digest,
                "spec.key_sha256",
                "must be 64 lowercase hexadecimal digits",
            );
            errors.require(
                api.spec.hostname.is_some(),
                "spec.api",
                "is not published to the DMZ under a hostname",
            );

            // The name is the caller's identity.
            let is_taken = others.document(ApplicationSpec::KIND, new.id()).is_some();
            errors.require(!is_taken, "metadata.name", "is the name of an application");
        }
    }

    fn references(subscription: &Object<Self>) -> Vec<Reference> {
        let consumer =
            subscription.spec.application.iter().map(|application| {
                Reference::to::<ApplicationSpec>("spec.application", application)
            });
        consumer
            .chain([Reference::to::<ApiSpec>("spec.api", subscription.api_id())])
            .chain(Reference::to_scope("metadata.scope", subscription.scope()))
            .collect()
    }

    fn attributes(subscription: &Object<Self>) -> AuthzAttributes {
        let consumer = subscription.spec.application.as_ref();
        let provider = subscription.scope().resolve(&subscription.spec.api).ok();

        AuthzAttributes {
            target: consumer.map(|application| ApplicationSpec::key(application.as_str())),
            other_scope: provider.map(|(scope, _)| scope),
            ..AuthzAttributes::default()
        }
    }
}
