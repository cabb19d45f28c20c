//! Authentication of a request by client certificate, session cookie or API token.

use std::any::Any;
use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use axum::http::header;
use axum::http::request::Parts;
use dujiang_access::Action;
use dujiang_access::audit::AuthMethod;
use dujiang_access::person::AccessEnded;
use dujiang_control_core::caller::{Caller, Credential};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::{Cluster, UnfencedStore, proxy};
use dujiang_pki as pki;
use dujiang_pki::{Peer, SpiffeId};
use dujiang_service::http::ClientAddr;
use dujiang_types::Code;
use jiff::Timestamp;

use super::certificate_expiry::{CertificateExpiries, Validity};
use super::limits::Limits;
use super::restrictions;
use super::sessions::{self, ActiveSession};

const CSRF_HEADER: &str = "x-csrf-token";

/// The credential with which a user has authenticated a request, such as a session cookie or an API token, and any
/// reason why the credential is no longer accepted.
#[derive(Debug)]
struct Presented {
    proof: Proof,
    /// The reason why this credential, although genuine, is no longer accepted. The request is denied after
    /// authentication, so that the denial is audited.
    refusal: Option<String>,
}

#[derive(Debug)]
enum Proof {
    /// The caller has presented the cookie of a login session, or an API token.
    Session(Box<ActiveSession>),
    /// The caller has presented an operator certificate, which was issued for this period.
    Certificate(Validity),
}

impl Presented {
    fn of(caller: &Caller) -> Option<&Self> {
        let credential: &dyn Any = caller.credential.as_deref()?;
        credential.downcast_ref()
    }

    fn session(&self) -> Option<&ActiveSession> {
        match &self.proof {
            Proof::Session(active) => Some(active),
            Proof::Certificate(_) => None,
        }
    }
}

#[async_trait]
impl Credential for Presented {
    fn is_service_account(&self) -> bool {
        self.session()
            .is_some_and(|active| active.user.value.service)
    }

    fn creator(&self) -> Option<&str> {
        Some(&self.session()?.session.scope.as_ref()?.created_by)
    }

    async fn has_ended(&self, cluster: &Cluster, caller: &Caller) -> ApiResult<bool> {
        if restrictions::check_person(cluster, caller, active_session(caller)).is_err() {
            return Ok(true);
        }

        let opened = match &self.proof {
            Proof::Session(opened) => opened,
            Proof::Certificate(validity) => {
                return Ok(validity.roles(cluster, &caller.name)?.as_ref() != Ok(&caller.grants));
            }
        };

        let store = &*cluster.extension::<UnfencedStore>().0;
        let Some(current) = sessions::lookup(store, &opened.token, Timestamp::now()).await? else {
            return Ok(true);
        };
        let cache = cluster.unguarded_snapshot();
        let security = &cache.settings().security;
        Ok(current.user.value.roles != opened.user.value.roles
            || restrictions::must_enroll(cluster, &current)
            || current.refusal(store, security).await?.is_some())
    }
}

/// The caller's login session or API token; `None` for a certificate.
pub(crate) fn active_session(caller: &Caller) -> Option<&ActiveSession> {
    Presented::of(caller)?.session()
}

/// Identifies the caller of an API request by client certificate, session cookie or API token. Fails if the request
/// needs a credential and has no valid one. Returns `None` for requests that need none: webhooks, and logins and health
/// probes without a certificate.
pub(crate) async fn authenticate(
    cluster: &Cluster,
    parts: &Parts,
    action: Action,
) -> ApiResult<Option<Caller>> {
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
        return certificate_holder(cluster, peer, from).map(Some);
    }

    if matches!(action, Action::SessionsCreate | Action::HealthRead) {
        return Ok(None);
    }

    let store = &*cluster.extension::<UnfencedStore>().0;
    let token = token.ok_or_else(no_session)?;
    let interactive = sessions::is_interactive(&parts.headers);
    let active = sessions::find(store, token, interactive, Timestamp::now()).await?;
    let active = active.ok_or_else(no_session)?;
    let cache = cluster.unguarded_snapshot();
    let refusal = active.refusal(store, &cache.settings().security).await?;
    let forwarded_for = if is_forwarded {
        parts.headers.get(proxy::FROM)
    } else {
        None
    };
    Ok(Some(Caller {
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
        machine: None,
        credential: Some(Arc::new(Presented {
            proof: Proof::Session(Box::new(active)),
            refusal,
        })),
    }))
}

/// Identifies the caller from a client certificate. An operator gets the roles that the person has now; if that access
/// has ended, the caller is marked to be refused later. Any other certificate identifies a platform process.
fn certificate_holder(cluster: &Cluster, peer: &Peer, from: IpAddr) -> ApiResult<Caller> {
    let id = &peer.name;
    let mut caller = Caller {
        via: AuthMethod::Certificate,
        from,
        ..Caller::requester(&id.to_string())
    };
    let (pki::Role::Operator, Some(name)) = (id.role(), id.subject()) else {
        caller.machine = Some(id.clone());
        return Ok(caller);
    };

    let validity = Validity::of(peer)?;
    let mut refusal = None;
    match validity.roles(cluster, name)? {
        Ok(grants) => {
            caller.grants = grants;
            cluster
                .extension::<Arc<CertificateExpiries>>()
                .record(name, validity);
        }
        Err(ended) => refusal = Some(certificate_refusal(&ended)),
    }

    name.clone_into(&mut caller.name);
    caller.credential = Some(Arc::new(Presented {
        proof: Proof::Certificate(validity),
        refusal,
    }));
    Ok(caller)
}

/// Checks whether an authenticated caller may make requests at all. Refuses a credential whose access has ended, a
/// removed host, a user over the rate limit, a cookie request with side effects but no CSRF token, and a user whom the
/// [security settings](restrictions) restrict.
pub(crate) fn check_credentials(
    cluster: &Cluster,
    limits: &Limits,
    caller: &Caller,
    parts: &Parts,
    action: Action,
) -> ApiResult<()> {
    if let Some(refusal) = Presented::of(caller).and_then(|presented| presented.refusal.as_ref()) {
        return Err(ApiError::new(Code::Forbidden, refusal.clone()));
    }

    if caller.machine.is_none() {
        restrictions::check_person(cluster, caller, active_session(caller))?;
    }

    let Some(active) = active_session(caller) else {
        let cache = cluster.unguarded_snapshot();
        let host = caller.machine.as_ref().and_then(SpiffeId::host);
        if let Some(host) = host.filter(|host| cache.revoked_hosts.contains(*host)) {
            return Err(ApiError::new(
                Code::Forbidden,
                format!("{host} was removed from the platform"),
            ));
        }

        return Ok(());
    };

    if !limits.allow_request(&caller.name, Timestamp::now()) {
        return Err(ApiError::retry_after(
            1,
            Code::TooManyRequests,
            "request rate limit exceeded",
        ));
    }

    // Browsers attach cookies to cross-site requests, but not bearer tokens. A terminal opens with GET.
    let has_effect = !parts.method.is_safe() || action == Action::MachinesExec;
    if caller.via == AuthMethod::Session
        && has_effect
        && csrf_token(parts).is_none_or(|sent| sent != sessions::csrf(&active.token))
    {
        return Err(ApiError::new(
            Code::CsrfMissing,
            format!("send `csrf` from GET /v1/session as {CSRF_HEADER}"),
        ));
    }

    restrictions::check_session(cluster, active, action)
}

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

/// Explains why an operator certificate is refused, and how to get one that works.
pub(crate) fn certificate_refusal(ended: &AccessEnded) -> String {
    match ended {
        AccessEnded::Disabled(_) => ended.to_string(),
        AccessEnded::AuditGap(_) => format!(
            "the operator certificate is refused: {ended}; as root on a control host, issue a new one with `dujiang operator create`"
        ),
        AccessEnded::NoAccount(name) => format!(
            "a certificate for more than one day needs an account that is older than the certificate; run `dujiang user create {name}` if there is none, and then `dujiang operator create {name}`"
        ),
        _ => format!(
            "the operator certificate is refused: {ended}; an administrator, operator or approver gets a new one with `dujiang operator create`"
        ),
    }
}
