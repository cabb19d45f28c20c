//! The authenticated sender of a request, and the extractors that restrict a route to some senders.

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use dujiang_access::audit::AuthMethod;
use dujiang_access::{Grant, Role};
use dujiang_api::operation::Operation;
use dujiang_pki::SpiffeId;
use dujiang_types::{Code, Scope};

use crate::Cluster;
use crate::accounts::persons;
use crate::error::{ApiError, ApiResult};

/// How often a stream or terminal checks that its caller still has access.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The session, token or operator certificate with which a user has authenticated. The API server implements it.
#[async_trait]
pub trait Credential: Any + Debug + Send + Sync {
    /// Whether the credential belongs to a service account.
    fn is_service_account(&self) -> bool;

    /// Returns the name of the user who created this API token. `None` for other credentials.
    fn creator(&self) -> Option<&str>;

    /// Whether the credential has expired, been revoked or had its roles changed since `caller` authenticated with it.
    async fn has_ended(&self, cluster: &Cluster, caller: &Caller) -> ApiResult<bool>;
}

/// The authenticated sender of a request; available as a request extension.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The user name, or the SPIFFE ID of a platform process.
    pub name: String,
    /// The roles that the caller held when it authenticated, each with the scope in which it applies.
    pub grants: BTreeSet<Grant>,
    /// The method by which the caller authenticated, such as a login session or a client certificate.
    pub via: AuthMethod,
    /// The IP address from which the request came.
    pub from: IpAddr,
    /// The caller's identity if the caller is a platform process; `None` for a user.
    pub machine: Option<SpiffeId>,
    /// The credential with which a user has authenticated; `None` for a platform process.
    pub credential: Option<Arc<dyn Credential>>,
}

impl Caller {
    /// Creates a caller that stands for the requester of an approved write. This caller has no roles, because the
    /// request was authorized when it was made.
    pub fn requester(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            grants: BTreeSet::new(),
            via: AuthMethod::Session,
            from: IpAddr::from([0, 0, 0, 0]),
            machine: None,
            credential: None,
        }
    }

    /// Resolves when the credential ends or its roles change. Streams and terminals are authorized only once, when they open.
    pub async fn access_ended(self, cluster: Arc<Cluster>) {
        loop {
            tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
            // An outage of the store does not end a stream.
            if self.has_lost_access(&cluster).await.unwrap_or(false) {
                return;
            }
        }
    }

    /// Whether the caller's credential has expired or been revoked since the authentication, or its roles have changed.
    /// Always false for a caller without a credential, such as a platform process.
    pub(crate) async fn has_lost_access(&self, cluster: &Cluster) -> ApiResult<bool> {
        match &self.credential {
            Some(credential) => credential.has_ended(cluster, self).await,
            None => Ok(false),
        }
    }

    /// The name of the person who is responsible for this request: the user who created the token if the caller is a
    /// service account, and otherwise the caller's own name.
    pub fn person(&self) -> &str {
        match &self.credential {
            Some(credential) if credential.is_service_account() => {
                credential.creator().unwrap_or(&self.name)
            }
            _ => &self.name,
        }
    }

    /// Whether the caller is a service account.
    pub fn is_service_account(&self) -> bool {
        self.credential
            .as_ref()
            .is_some_and(|credential| credential.is_service_account())
    }

    /// Whether the caller requested an operation, and has lost no access since. A later account with the requester's name
    /// does not inherit what the operation permits.
    pub fn is_requester_of(&self, cluster: &Cluster, operation: &Operation) -> bool {
        let requested_at = persons::requested_at(operation);
        operation.spec.requested_by == self.name
            && persons::cached(&cluster.unguarded_snapshot(), &self.name)
                .is_ok_and(|person| person.check_request(requested_at).is_ok())
    }

    /// Whether the caller holds `role` for the whole platform.
    pub fn holds(&self, role: Role) -> bool {
        self.grants.contains(&role.into())
    }

    /// Whether the caller administers the platform.
    pub fn is_administrator(&self) -> bool {
        self.holds(Role::Administrator)
    }

    /// Whether the caller holds a role that is not limited to a tenant.
    pub fn is_staff(&self) -> bool {
        self.grants
            .iter()
            .any(|grant| grant.covers(&Scope::PLATFORM))
    }

    /// Returns the tenant against whose request limits the caller counts: the alphabetically first tenant among the
    /// caller's grants. `None` if any grant is for the whole platform, or if there are no grants.
    pub fn tenant(&self) -> Option<&str> {
        self.grants.iter().map(|grant| grant.scope.tenant()).min()?
    }

    /// Whether the caller presented a client certificate.
    pub fn has_certificate(&self) -> bool {
        self.via == AuthMethod::Certificate
    }
}

/// Whether a user name belongs to a service account, and so does not say which person acted.
pub async fn names_service_account(cluster: &Cluster, name: &str) -> ApiResult<bool> {
    let person = persons::read(&**cluster.store(), name).await?;
    Ok(person.has(|account| account.is_service))
}

/// Extracts the caller's user name, and denies platform processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operator(pub String);

impl<S: Sync> FromRequestParts<S> for Operator {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> ApiResult<Self> {
        match parts.extensions.get::<Caller>() {
            Some(caller) if !caller.grants.is_empty() => Ok(Self(caller.name.clone())),
            _ => Err(ApiError::new(
                Code::Forbidden,
                "this request is restricted to users",
            )),
        }
    }
}

/// An axum extractor that a handler takes as an argument to deny all callers who did not authenticate with an operator
/// certificate.
#[derive(Debug, Clone, Copy)]
pub struct OperatorCertificate;

impl<S: Sync> FromRequestParts<S> for OperatorCertificate {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> ApiResult<Self> {
        match parts.extensions.get::<Caller>() {
            Some(caller) if caller.has_certificate() && caller.machine.is_none() => Ok(Self),
            _ => Err(ApiError::new(
                Code::Forbidden,
                "this request requires an operator certificate",
            )),
        }
    }
}
