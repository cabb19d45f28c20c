//! `/v1/tokens` and `/v1/join`: single-use tokens with which a host obtains its credentials.

use std::iter;
use std::time::Duration;

use axum::extract::{Extension, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use dujiang_api::host::HostSpec;
use dujiang_api::operation::Join;
use dujiang_api::protocol::join::{JoinToken, JoinTokenList, JoinTokenRequest, JoinTokenResponse};
use dujiang_api::protocol::{Certificate, JoinReply, JoinRequest};
use dujiang_api::{AuthzAttributes, Kind as _};
use dujiang_control_core::approval::works_alone;
use dujiang_control_core::authz::UnauthorizedBody;
use dujiang_control_core::body::Json;
use dujiang_control_core::cache::transaction;
use dujiang_control_core::caller::{Caller, Operator};
use dujiang_control_core::codec::{self, Stored};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_pki::{Peer, Role, SpiffeId};
use dujiang_store::Txn;
use dujiang_types::{Code, Revision};
use jiff::Timestamp;
use uuid::Uuid;

use crate::join_tokens::{self, Usage};
use crate::state::App;
use crate::{host_keys, operations};

/// The maximum lifetime of a join token, in seconds: seven days.
const TTL_S_MAX: u32 = 7 * 24 * 60 * 60;
/// The maximum number of join tokens in the control store, including used and expired tokens.
const TOKENS_MAX: usize = 1_000;
/// The number of random characters in the ID of a join token, with which a new host joins the platform.
const ID_LEN: usize = 12;

/// Creates a join token. If four-eyes approval applies, the token is unusable until approved.
#[utoipa::path(post, path = "/v1/tokens", tag = "identities", request_body = JoinTokenRequest,
    responses((status = 201, body = JoinTokenResponse),
    (status = 409, description = "too many")))]
pub(super) async fn create(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    body: UnauthorizedBody,
) -> ApiResult<Response> {
    let scope = |body: &JoinTokenRequest| {
        Ok(AuthzAttributes {
            target: Some(HostSpec::key(body.host.as_str())),
            ..AuthzAttributes::default()
        })
    };
    let body = body.authorize(&app, scope).await?;

    if body.ttl_s == 0 || body.ttl_s > TTL_S_MAX {
        return Err(ApiError::invalid(format!(
            "ttl_s: must be between 1 and {TTL_S_MAX}"
        )));
    }

    transaction(|| issue_token(&app, &caller, &body)).await
}

async fn issue_token(app: &App, caller: &Caller, body: &JoinTokenRequest) -> ApiResult<Response> {
    let host = app.require::<HostSpec>(body.host.as_str()).await?.spec;
    if host.is_store_member() && !caller.has_certificate() {
        let detail = "a control host receives the CA keys and a witness the store, so their tokens require an operator certificate";
        return Err(ApiError::new(Code::Forbidden, detail));
    }

    let now = Timestamp::now();
    prune(app, now).await?;

    let id = format!("t-{}", &Uuid::new_v4().simple().to_string()[..ID_LEN]);
    let lifetime = Duration::from_secs(body.ttl_s.into());
    let ca = app.trust.ca();
    let joiner = SpiffeId::joiner(ca.platform(), &host.dc, &id);
    let joiner = joiner.map_err(ApiError::internal)?.on(&body.host);
    let signed = ca.sign_for(&body.request, &joiner, &[], lifetime);
    let certificate = signed.map_err(|error| ApiError::invalid(format!("request: {error}")))?;
    let expires_at = now + lifetime;
    let mut approval = None;

    if !works_alone(app, caller).await? {
        approval = Some(
            operations::submit(
                app,
                caller,
                &Join {
                    host: body.host.clone(),
                    token: id.clone(),
                },
            )
            .await?,
        );
    }

    let pending_approval = approval
        .as_ref()
        .map(|submitted| submitted.response.operation.name().to_owned());
    let control = servers(app, &host);
    let created_by = caller.person().to_owned();
    let token = JoinToken {
        id,
        host: body.host.clone(),
        created_by,
        created_at: now,
        expires_at,
        pending_approval,
        used: None,
        refusal: None,
    };

    let txn = join_tokens::save(&token, Revision(0))?;
    if let Some(mut submitted) = approval {
        submitted.txn = txn;
        submitted.commit(app).await?;
    } else {
        app.commit(txn).await?;
    }

    tracing::warn!(token = token.id, host = %token.host, by = token.created_by, %expires_at, "join token created");
    let certificate = Certificate {
        certificate,
        ca_certificate: ca.issuer_certificate().to_owned(),
        revocation_list: String::new(),
    };
    Ok((
        StatusCode::CREATED,
        axum::Json(JoinTokenResponse {
            token,
            certificate,
            control,
        }),
    )
        .into_response())
}

/// The control plane URLs that a joining host may contact: this server first, then the other control hosts if they
/// share its store. The joining host is left out of the other hosts.
fn servers(app: &App, joining: &HostSpec) -> Vec<String> {
    let cache = app.unguarded_snapshot();
    let others = cache
        .control_hosts()
        .filter(|host| app.store().is_shared() && *host != joining);
    let others = others
        .map(HostSpec::control_address)
        .filter(|other| *other != app.address);

    iter::once(app.address)
        .chain(others)
        .map(|address| format!("https://{address}"))
        .collect()
}

/// Lists the join tokens, with which new hosts join the platform.
#[utoipa::path(get, path = "/v1/tokens", tag = "identities",
    responses((status = 200, body = JoinTokenList)))]
pub(super) async fn list(
    State(app): State<App>,
    _: Operator,
) -> ApiResult<axum::Json<JoinTokenList>> {
    let mut items = read_all(&app).await?;
    items.sort_by_key(|token| std::cmp::Reverse(token.created_at));

    let cache = app.cache.linearizable().await?;
    let now = Timestamp::now();
    for token in &mut items {
        if token.used.is_none() && now < token.expires_at {
            token.refusal = join_tokens::refusal(&app, &cache, token)?;
        }
    }

    Ok(axum::Json(JoinTokenList { items }))
}

/// Revokes a join token, so that no host can use the token to join the platform.
#[utoipa::path(delete, path = "/v1/tokens/{id}", tag = "identities", params(("id" = String, Path,)),
    responses((status = 204)))]
pub(super) async fn delete(
    State(app): State<App>,
    Operator(by): Operator,
    Path(id): Path<String>,
) -> ApiResult<StatusCode> {
    let key = join_tokens::key(&id);
    let revision = join_tokens::require(&app, &id).await?.revision;
    app.commit(Txn::new().check(&*key, revision).delete(&*key))
        .await?;
    tracing::warn!(token = id, by, "join token deleted");
    Ok(StatusCode::NO_CONTENT)
}

/// Exchanges a join token for an agent certificate and, on a control host, the CA keys. Only the identical request can be
/// repeated.
#[utoipa::path(post, path = "/v1/join", tag = "identities", request_body = JoinRequest,
    responses((status = 200, body = JoinReply)))]
pub(super) async fn join(
    State(app): State<App>,
    Extension(peer): Extension<Peer>,
    Json(body): Json<JoinRequest>,
) -> ApiResult<axum::Json<JoinReply>> {
    let forbidden = |reason: String| ApiError::new(Code::Forbidden, reason);
    let presented = if peer.name.role() == Role::Joiner {
        peer.name.subject().zip(peer.name.host())
    } else {
        None
    };
    let (id, name) =
        presented.ok_or_else(|| forbidden(format!("{} is not a join token", peer.name)))?;
    let mut host = app.require::<HostSpec>(name.as_str()).await?;

    let Some(Stored {
        value: token,
        revision,
    }) = codec::read::<JoinToken>(&**app.store(), &join_tokens::key(id)).await?
    else {
        return Err(forbidden(format!(
            "token {id} does not exist; it may have been deleted"
        )));
    };

    let cache = app.cache.linearizable().await?;
    if let Some(reason) = join_tokens::refusal(&app, &cache, &token)? {
        return Err(forbidden(reason));
    }

    let now = Timestamp::now();
    let agent = SpiffeId::in_dc(peer.name.platform(), &host.spec.dc, Role::Agent).on(name);
    let ca = app.trust.ca();
    let signed = ca.sign(&body.request, &agent, &[host.spec.address]);
    let certificate = signed.map_err(|error| ApiError::invalid(format!("request: {error}")))?;
    let usage = join_tokens::check(&token, name, &body.request, now)
        .map_err(|error| forbidden(error.to_string()))?;

    if usage == Usage::Repeated {
        // A used token must not fetch the root keys for a host that has been revoked or replaced since.
        host_keys::check_not_revoked(&app, &host)?;
        if token.used.as_ref().map(|used| used.at) != host.status.joined_at {
            return Err(forbidden(format!(
                "{name} has joined again since token {id} was used"
            )));
        }
    } else {
        body.host_key.iter().try_for_each(host_keys::validate)?;

        // Two agents must never manage the same databases.
        if app.is_reporting(name) {
            let detail = format!(
                "the agent of {name} is still running; stop it before the host joins again"
            );
            return Err(ApiError::new(Code::Rejected, detail));
        }

        // Commit before responding, so that the token works only once.
        let mut txn =
            join_tokens::save(&join_tokens::mark_used(token, &body.request, now), revision)?;
        if host.status.host_key != body.host_key {
            txn = host_keys::revoke(txn, &host, app.now())?;
            host.status.host_key.clone_from(&body.host_key);
        }
        host.status.joined_at = Some(now);
        txn.save(&host)?;
        app.commit(txn).await?;
    }

    tracing::warn!(token = id, %agent, again = usage == Usage::Repeated, "host joined");
    Ok(axum::Json(JoinReply {
        certificate: Certificate {
            certificate,
            ca_certificate: ca.certificate().to_owned(),
            revocation_list: String::new(),
        },
        members: cache
            .control_hosts()
            .map(|member| (member.dc.clone(), member.address))
            .collect(),
        root_keys: host.spec.control.then(|| app.trust.keys.current().export()),
        host: host.spec,
    }))
}

/// Deletes the join tokens that are past their retention period. Fails if [`TOKENS_MAX`] tokens remain, so that no
/// further token is created.
async fn prune(app: &App, now: Timestamp) -> ApiResult<()> {
    let all = read_all(app).await?;
    let (expired, retained): (Vec<_>, Vec<_>) = all
        .into_iter()
        .partition(|token| join_tokens::is_past_retention(token, now));
    for token in expired {
        app.commit(Txn::new().delete(join_tokens::key(&token.id)))
            .await?;
    }

    if retained.len() < TOKENS_MAX {
        return Ok(());
    }

    let detail = format!("there are already {TOKENS_MAX} tokens; delete unused ones");
    Err(ApiError::new(Code::Rejected, detail))
}

async fn read_all(app: &App) -> ApiResult<Vec<JoinToken>> {
    let listing = app.store().list(join_tokens::PREFIX).await?;
    listing
        .entries
        .iter()
        .map(|entry| Ok(codec::decode(entry)?.value))
        .collect()
}
