//! Authentication of a request by client certificate, session cookie or API token.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::header;
use axum::http::request::Parts;
use dujiang_access::audit::AuthMethod;
use dujiang_access::{Action, Grant, Role};
use dujiang_api::{Code, Scope};
use dujiang_pki::{self as pki, Peer, SpiffeId};
use dujiang_service::http::ClientAddr;
use jiff::Timestamp;

use crate::authn::sessions::{self, ActiveSession};
use crate::error::{ApiError, ApiResult};
use crate::proxy;
use crate::state::App;

const CSRF_HEADER: &str = "x-csrf-token";
/// How often a stream or terminal checks that its caller still has access.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The CSRF token of a request. A browser cannot set headers on a WebSocket, so there it is the last subprotocol.
fn csrf_token(parts: &Parts) -> Option<&str> {
    if let Some(token) = parts.headers.get(CSRF_HEADER) {
        return token.to_str().ok();
    }

    let subprotocols = parts.headers.get(header::SEC_WEBSOCKET_PROTOCOL)?;
    subprotocols
        .to_str()
        .ok()?
        .rsplit(',')
        .next()
        .map(str::trim)
}

/// The authenticated sender of a request; available as a request extension.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The user name, or the SPIFFE ID of a platform process.
    pub name: String,
    pub(crate) grants: BTreeSet<Grant>,
    pub(crate) via: AuthMethod,
    pub(crate) from: IpAddr,
    /// `None` for a certificate.
    pub(crate) session: Option<ActiveSession>,
    /// Set for a platform process.
    pub(crate) machine: Option<SpiffeId>,
}

impl Caller {
    /// Identifies the caller. Returns `None` for webhooks, and for logins and health probes without a certificate.
    pub(crate) async fn authenticate(
        app: &App,
        parts: &Parts,
        action: Action,
    ) -> ApiResult<Option<Self>> {
        if action == Action::WebhooksReceive {
            return Ok(None);
        }

        let no_session = || ApiError::new(Code::SessionRequired, "sign in with POST /v1/session");
        let from = parts
            .extensions
            .get::<ClientAddr>()
            .ok_or_else(no_session)?
            .0;
        let token = sessions::token_of(&parts.headers);
        let peer = parts.extensions.get::<Peer>().map(|peer| &peer.name);
        let is_forwarded =
            peer.is_some_and(|id| id.role() == pki::Role::Control) && token.is_some();

        if let Some(id) = peer.filter(|_| !is_forwarded) {
            let (name, grants, machine) =
                match id.subject().filter(|_| id.role() == pki::Role::Operator) {
                    Some(name) => (
                        name.to_owned(),
                        Role::CERTIFICATE_ROLES.map(Grant::from).into(),
                        None,
                    ),
                    None => (id.to_string(), BTreeSet::new(), Some(id.clone())),
                };
            return Ok(Some(Self {
                name,
                grants,
                via: AuthMethod::Certificate,
                from,
                session: None,
                machine,
            }));
        }

        if matches!(action, Action::SessionsCreate | Action::HealthRead) {
            return Ok(None);
        }

        let token = token.ok_or_else(no_session)?;
        let interactive = sessions::is_interactive(&parts.headers);
        let active =
            sessions::find(app.audit_log.store(), token, interactive, Timestamp::now()).await?;
        let active = active.ok_or_else(no_session)?;
        let forwarded_for = parts.headers.get(proxy::FROM).filter(|_| is_forwarded);
        Ok(Some(Self {
            name: active.name.clone(),
            grants: active.grants(),
            via: if active.session.scope.is_some() {
                AuthMethod::Token
            } else {
                AuthMethod::Session
            },
            from: forwarded_for
                .and_then(|value| value.to_str().ok()?.parse().ok())
                .unwrap_or(from),
            session: Some(active),
            machine: None,
        }))
    }

    /// Enforces the account state, the request rate limit and the CSRF token.
    pub(crate) fn check_credentials(
        &self,
        app: &App,
        parts: &Parts,
        action: Action,
    ) -> ApiResult<()> {
        let Some(active) = &self.session else {
            let cache = app.cache();
            let host = self.machine.as_ref().and_then(SpiffeId::host);
            if let Some(host) = host.filter(|host| cache.revoked_hosts.contains(*host)) {
                return Err(ApiError::new(
                    Code::Forbidden,
                    format!("{host} was removed from the platform"),
                ));
            }

            if cache.disabled_users.contains(&self.name) {
                return Err(ApiError::new(
                    Code::Forbidden,
                    format!("{} is disabled", self.name),
                ));
            }

            return Ok(());
        };

        if !app.limits.allow_request(&self.name, Timestamp::now()) {
            return Err(ApiError::retry_after(
                1,
                Code::TooManyRequests,
                "request rate limit exceeded",
            ));
        }

        // Browsers attach cookies to cross-site requests, but not bearer tokens. A terminal opens with GET.
        let has_effect = !parts.method.is_safe() || action == Action::MachinesExec;
        if self.via == AuthMethod::Session
            && has_effect
            && csrf_token(parts).is_none_or(|sent| sent != sessions::csrf(&active.token))
        {
            return Err(ApiError::new(
                Code::CsrfMissing,
                format!("send `csrf` from GET /v1/session as {CSRF_HEADER}"),
            ));
        }

        let exempt = [
            Action::SessionsRead,
            Action::SessionsDelete,
            Action::PasswordsChange,
        ];
        if active.user.value.must_change && !exempt.contains(&action) {
            return Err(ApiError::new(
                Code::PasswordExpired,
                "change it with POST /v1/session/password",
            ));
        }

        Ok(())
    }

    /// Resolves when the session ends, its user's roles change, or a certificate's user is disabled. Streams and
    /// terminals are authorized only once, when they open.
    pub async fn access_ended(self, app: App) {
        loop {
            tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
            let has_ended = if let Some(opened) = &self.session {
                let lookup =
                    sessions::lookup(app.audit_log.store(), &opened.token, Timestamp::now());
                lookup.await.is_ok_and(|current| {
                    current
                        .is_none_or(|current| current.user.value.roles != opened.user.value.roles)
                })
            } else {
                app.cache().disabled_users.contains(&self.name)
            };

            if has_ended {
                return;
            }
        }
    }

    /// The requester of an approved write. It has no roles, because the request was authorized when it was made.
    pub(crate) fn requester(name: &str) -> Self {
        let grants = BTreeSet::new();
        let from = IpAddr::from([0, 0, 0, 0]);
        Self {
            name: name.to_owned(),
            grants,
            via: AuthMethod::Session,
            from,
            session: None,
            machine: None,
        }
    }

    /// Whether the caller administers the platform.
    pub fn is_administrator(&self) -> bool {
        self.grants.contains(&Role::Administrator.into())
    }

    /// Whether the caller holds a role that is not limited to a tenant.
    pub fn is_staff(&self) -> bool {
        self.grants
            .iter()
            .any(|grant| grant.covers(&Scope::PLATFORM))
    }

    /// The tenant whose share of the server the caller uses: that of the first grant, unless one is the platform's.
    pub(crate) fn tenant(&self) -> Option<&str> {
        self.grants.iter().map(|grant| grant.scope.tenant()).min()?
    }

    /// Whether the caller is a service account.
    pub fn is_service_account(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|active| active.user.value.service)
    }

    /// Whether the caller presented a client certificate.
    pub fn has_certificate(&self) -> bool {
        self.via == AuthMethod::Certificate
    }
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

/// Extractor that denies callers without an operator certificate.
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
