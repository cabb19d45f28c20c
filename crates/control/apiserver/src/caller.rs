//! Authentication of a request by client certificate, session cookie or API token.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::header;
use axum::http::request::Parts;
use dujiang_access::audit::AuthMethod;
use dujiang_access::person::AccessEnded;
use dujiang_access::{Action, Grant, Role};
use dujiang_api::operation::Operation;
use dujiang_pki::{self as pki, Peer, SpiffeId};
use dujiang_service::http::ClientAddr;
use dujiang_types::{Code, Scope};
use jiff::{SignedDuration, Timestamp};

use crate::authn::persons;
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
    /// Set for an operator certificate.
    certificate: Option<Validity>,
    /// Why a genuine credential is no longer accepted. The denial comes after authentication, so that it is audited.
    refusal: Option<String>,
}

/// The period for which an operator certificate was issued.
#[derive(Debug, Clone, Copy)]
struct Validity {
    issued_at: Timestamp,
    lifetime: SignedDuration,
}

impl Validity {
    fn of(peer: &Peer) -> ApiResult<Self> {
        let issued_at = Timestamp::try_from(peer.issued_at).map_err(ApiError::internal)?;
        let not_after = Timestamp::try_from(peer.not_after).map_err(ApiError::internal)?;
        Ok(Self {
            issued_at,
            lifetime: not_after.duration_since(issued_at),
        })
    }

    /// The roles that the certificate of `name` has now, or why it has none.
    fn roles(self, app: &App, name: &str) -> ApiResult<Result<BTreeSet<Grant>, AccessEnded>> {
        let person = persons::cached(&app.cache(), name)?;
        Ok(person.certificate_roles(self.issued_at, self.lifetime))
    }
}

/// Explains why an operator certificate is refused, and how to get one that works.
pub(crate) fn certificate_refusal(ended: &AccessEnded) -> String {
    match ended {
        AccessEnded::Disabled(_) => ended.to_string(),
        AccessEnded::NoAccount(name) => format!(
            "a certificate for more than one day needs an account that is older than the certificate; run `dujiang user create {name}` if there is none, and then `dujiang operator create {name}`"
        ),
        _ => format!(
            "the operator certificate is refused: {ended}; an administrator, operator or approver gets a new one with `dujiang operator create`"
        ),
    }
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
        let peer = parts.extensions.get::<Peer>();
        let is_forwarded =
            peer.is_some_and(|peer| peer.name.role() == pki::Role::Control) && token.is_some();

        if !is_forwarded && let Some(peer) = peer {
            return Self::of_certificate(app, peer, from).map(Some);
        }

        if matches!(action, Action::SessionsCreate | Action::HealthRead) {
            return Ok(None);
        }

        let token = token.ok_or_else(no_session)?;
        let interactive = sessions::is_interactive(&parts.headers);
        let active =
            sessions::find(app.audit_log.store(), token, interactive, Timestamp::now()).await?;
        let active = active.ok_or_else(no_session)?;
        let refusal = active.refusal(app.audit_log.store()).await?;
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
            certificate: None,
            refusal,
        }))
    }

    /// The holder of a client certificate: an operator, or a platform process.
    fn of_certificate(app: &App, peer: &Peer, from: IpAddr) -> ApiResult<Self> {
        let id = &peer.name;
        let mut caller = Self {
            via: AuthMethod::Certificate,
            from,
            ..Self::requester(&id.to_string())
        };
        let (pki::Role::Operator, Some(name)) = (id.role(), id.subject()) else {
            caller.machine = Some(id.clone());
            return Ok(caller);
        };

        let validity = Validity::of(peer)?;
        name.clone_into(&mut caller.name);
        caller.certificate = Some(validity);
        match validity.roles(app, name)? {
            Ok(grants) => caller.grants = grants,
            Err(ended) => caller.refusal = Some(certificate_refusal(&ended)),
        }

        Ok(caller)
    }

    /// Enforces the account state, the request rate limit and the CSRF token.
    pub(crate) fn check_credentials(
        &self,
        app: &App,
        parts: &Parts,
        action: Action,
    ) -> ApiResult<()> {
        if let Some(refusal) = &self.refusal {
            return Err(ApiError::new(Code::Forbidden, refusal.clone()));
        }

        let Some(active) = &self.session else {
            let cache = app.cache();
            let host = self.machine.as_ref().and_then(SpiffeId::host);
            if let Some(host) = host.filter(|host| cache.revoked_hosts.contains(*host)) {
                return Err(ApiError::new(
                    Code::Forbidden,
                    format!("{host} was removed from the platform"),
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

    /// Resolves when the credential ends or its roles change. Streams and terminals are authorized only once, when they open.
    pub async fn access_ended(self, app: App) {
        loop {
            tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
            // An outage of the store does not end a stream.
            if self.has_lost_access(&app).await.unwrap_or(false) {
                return;
            }
        }
    }

    /// Whether the credential has ended since the authentication, or its roles have changed.
    pub(crate) async fn has_lost_access(&self, app: &App) -> ApiResult<bool> {
        if let Some(validity) = self.certificate {
            return Ok(validity.roles(app, &self.name)?.as_ref() != Ok(&self.grants));
        }
        let Some(opened) = &self.session else {
            return Ok(false);
        };

        let store = app.audit_log.store();
        let Some(current) = sessions::lookup(store, &opened.token, Timestamp::now()).await? else {
            return Ok(true);
        };
        Ok(current.user.value.roles != opened.user.value.roles
            || current.refusal(store).await?.is_some())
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
            certificate: None,
            refusal: None,
        }
    }

    /// The person who acts: the creator of a service account's token, and otherwise the user.
    pub fn person(&self) -> &str {
        let scope = self
            .session
            .as_ref()
            .and_then(|active| active.session.scope.as_ref());
        match scope {
            Some(scope) if self.is_service_account() => &scope.created_by,
            _ => &self.name,
        }
    }

    /// Whether the caller requested an operation, and has lost no access since. A later account with the requester's name
    /// does not inherit what the operation permits.
    pub fn is_requester_of(&self, app: &App, operation: &Operation) -> bool {
        let requested_at = persons::requested_at(operation);
        operation.spec.requested_by == self.name
            && persons::cached(&app.cache(), &self.name)
                .is_ok_and(|person| person.check_request(requested_at).is_ok())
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

/// Whether a user name belongs to a service account, and so does not say which person acted.
pub async fn names_service_account(app: &App, name: &str) -> ApiResult<bool> {
    let person = persons::read(&**app.store(), name).await?;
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
