//! `/v1/session/oidc`: login through an OpenID Connect provider.
//!
//! The platform's provider signs in the platform's users. A tenant's provider signs in only that tenant's members: the
//! name `li` from the provider of `emei` means the account `li@emei`. A name such as `li.wei@bank.example` or `10023`
//! means the account that has this name as its `provider_name`.
//!
//! People can often choose their name at a provider, so an account's own name binds only an account that nobody has used.

use axum::extract::{Extension, Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use dujiang_access::api::Session;
use dujiang_access::audit::AuthMethod;
use dujiang_access::{Action, member};
use dujiang_api::settings::OidcConfig;
use dujiang_control_core::accounts::users::{self, User};
use dujiang_control_core::body::Json;
use dujiang_control_core::codec::{self, Stored};
use dujiang_control_core::error::{ApiError, ApiResult, chain};
use dujiang_service::http::ClientAddr;
use dujiang_store::Txn;
use dujiang_types::ids::check_name;
use dujiang_types::{Code, tolerant};
use serde::Deserialize;
use utoipa::IntoParams;
use uuid::Uuid;

use super::sessions::{Attempt, login_response};
use crate::authn::oidc::{Error, OidcCallback, OidcIdentity, OidcRedirect, TENANTS};
use crate::authn::sessions::SignIn;
use crate::authn::{FIRST_USER, devices, sessions};
use crate::state::App;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ProviderQuery {
    /// The tenant whose own provider is used, instead of the platform's provider.
    tenant: Option<String>,
}

/// Starts an OIDC login and returns the authorization URL.
#[utoipa::path(get, path = "/v1/session/oidc", tag = "users", params(ProviderQuery), responses(
    (status = 200, body = OidcRedirect), (status = 404, description = "OIDC is not configured")))]
pub(super) async fn start(
    State(app): State<App>,
    Query(query): Query<ProviderQuery>,
) -> ApiResult<axum::Json<OidcRedirect>> {
    let tenant = query.tenant.as_deref();
    let config = load_config(&app, tenant).await?;
    let redirect = app.oidc.redirect(&config, tenant).await;
    Ok(axum::Json(redirect.map_err(|error| unavailable(&error))?))
}

/// Completes an OIDC login: exchanges the authorization code for the user's identity, and starts a session. The first
/// login binds the user to the provider's subject ID.
#[utoipa::path(post, path = "/v1/session/oidc", tag = "users", request_body = OidcCallback, responses(
    (status = 200, body = Session, headers(("Set-Cookie" = String, description = "the session")))))]
pub(super) async fn complete(
    State(app): State<App>,
    Extension(ClientAddr(from)): Extension<ClientAddr>,
    headers: HeaderMap,
    Json(request): Json<OidcCallback>,
) -> ApiResult<Response> {
    let tenant = request.tenant.as_deref();
    let config = load_config(&app, tenant).await?;
    let store = app.audit_log.store();
    let known_device = devices::user_of(store, &app.trust.secret().active().value, &headers)
        .await?
        .is_some();
    let action = Action::SessionsCreate;
    let via = AuthMethod::Oidc;
    let mut attempt = Attempt {
        action,
        name: String::new(),
        from,
        via,
        known_device,
    };

    attempt.check_lockout(&app, None).await?;
    let identity = match app.oidc.exchange(&config, &request).await {
        Ok(identity) => identity,
        Err(error) if error.is_rejection() => {
            tracing::info!(%from, error = chain(&error), "OIDC login rejected");
            attempt.reject(&app, Code::InvalidCredentials).await?;
            return Err(ApiError::new(
                Code::InvalidCredentials,
                "the identity provider rejected the login; start it again",
            ));
        }
        Err(error) => return Err(unavailable(&error)),
    };

    let user;
    (attempt.name, user) = find_user(&app, tenant, &identity).await?;
    let Some(user) = user else {
        // Every cause has the same answer, which therefore does not reveal whether the account exists.
        attempt.reject(&app, Code::NotAdmitted).await?;
        return Err(ApiError::new(
            Code::NotAdmitted,
            format!(
                "no enabled user accepts single sign-on as {:?}; an administrator can create the user, or set this name as an existing user's provider name, even if it is that user's own name",
                identity.name
            ),
        ));
    };

    attempt.check_address(&app, &user.value).await?;
    let cache = app.unguarded_snapshot();
    if cache.settings().security.requires_second_factor() && !identity.has_second_factor {
        attempt.reject(&app, Code::SecondFactorRequired).await?;
        return Err(ApiError::new(
            Code::SecondFactorRequired,
            "the identity provider reports no second factor in the claim `amr`; use a second factor there",
        ));
    }

    let sign_in = SignIn {
        is_federated: true,
        has_second_factor: identity.has_second_factor,
    };
    let (txn, user) = bind_subject(&attempt.name, user, identity)?;
    let (txn, active) = sessions::create(store, txn, &attempt.name, user, sign_in).await?;
    attempt.commit(&app, txn).await?;
    tracing::info!(user = attempt.name, %from, "OIDC login succeeded");
    login_response(&app, &active).await
}

/// Returns the provider of `tenant`, or of the platform. A tenant that does not exist and a tenant without a provider
/// give the same error.
async fn load_config(app: &App, tenant: Option<&str>) -> ApiResult<OidcConfig> {
    let config = match (tenant, app.kinds.get(TENANTS)) {
        (None, _) => app.unguarded_snapshot().settings().oidc.clone(),
        (Some(tenant), Some(kind)) if check_name(tenant).is_ok() => {
            let document = app.document(kind, tenant).await?;
            let live = document.filter(|document| document.metadata.deleted_at.is_none());
            live.and_then(|document| tolerant::from_value(&document.spec["oidc"]).ok())
        }
        (Some(_), _) => None,
    };

    config.ok_or_else(|| {
        ApiError::new(
            Code::NotFound,
            "OIDC is not configured; sign in with a password",
        )
    })
}

fn unavailable(error: &Error) -> ApiError {
    tracing::error!(error = chain(error), "OIDC provider unavailable");
    ApiError::new(
        Code::ProviderUnavailable,
        "sign in with a password, or try again",
    )
}

/// Finds the account for an identity that the OIDC provider of `tenant`, or of the platform, has confirmed. Returns the
/// name for the audit log, and the account if it exists and [`admits`] the identity.
async fn find_user(
    app: &App,
    tenant: Option<&str>,
    identity: &OidcIdentity,
) -> ApiResult<(String, Option<Stored<User>>)> {
    let store = app.audit_log.store();
    let own_name = tenant.map_or_else(
        || identity.name.clone(),
        |tenant| member::user_name(tenant, &identity.name),
    );
    let name = match &users::with_provider_name(store, tenant, &identity.name).await?[..] {
        [only] => only.clone(),
        // A name with the separator could be a member of another tenant.
        [] if check_name(&identity.name).is_ok() => own_name,
        _ => return Ok((own_name, None)),
    };

    let user = users::get(store, &name).await?;
    let user = user.filter(|user| admits(&name, &user.value, identity));
    Ok((name, user))
}

/// Whether `identity` may sign in to the account `name`, which was found by the identity's name.
fn admits(name: &str, user: &User, identity: &OidcIdentity) -> bool {
    // At the provider, the name of an account with a provider name may belong to another person.
    let has_name = user
        .provider_name
        .as_ref()
        .is_none_or(|provider_name| *provider_name == identity.name);
    // Only an activated user can have a second factor. The account stays activated after a reset.
    let is_new = !user.is_activated() && name != FIRST_USER;
    let is_owner = match &user.subject {
        Some(subject) => *subject == identity.subject,
        None => is_new || user.provider_name.is_some(),
    };

    has_name && is_owner && !user.service && !user.disabled
}

/// Returns the transaction that binds the user to the provider's subject ID at the first OIDC login, and the updated
/// user. The transaction also invalidates an unused one-time password, and is empty if the user is already bound.
fn bind_subject(
    name: &str,
    user: Stored<User>,
    identity: OidcIdentity,
) -> ApiResult<(Txn, Stored<User>)> {
    let Stored {
        mut value,
        revision,
    } = user;
    if value.subject.is_some() {
        return Ok((Txn::new(), Stored { value, revision }));
    }

    if value.must_change {
        value = User {
            password: String::new(),
            must_change: false,
            generation: Uuid::new_v4(),
            ..value
        };
    }

    let value = User {
        subject: Some(identity.subject),
        activated: true,
        ..value
    };
    let key = users::key(name);
    let txn = Txn::new()
        .check(&*key, revision)
        .put(key, codec::encode(&value)?);

    Ok((txn, Stored { value, revision }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Whether the provider's user `name` may sign in to a new account of that name, which has had these `changes`.
    fn is_admitted(name: &str, changes: &Value) -> bool {
        let mut record = json!({
            "display": "", "roles": [], "disabled": false, "password": "hash", "must_change": true,
            "generation": Uuid::nil(), "created_at": "2026-01-01T00:00:00Z",
        });
        for (field, value) in changes.as_object().unwrap() {
            record[field] = value.clone();
        }

        let identity = OidcIdentity {
            name: name.to_owned(),
            subject: "issuer 1".to_owned(),
            has_second_factor: true,
        };
        admits(name, &serde_json::from_value(record).unwrap(), &identity)
    }

    #[test]
    fn own_name_binds_only_an_unused_account() {
        assert!(is_admitted("li", &json!({})));

        let own_password = json!({"must_change": false, "activated": true});
        let without_flag = json!({"must_change": false});
        let reset = json!({"activated": true});
        let restored = json!({"must_change": false, "activated": true, "password": ""});
        for (name, mut account) in [
            ("li", own_password),
            ("li", without_flag),
            ("li", reset),
            ("li", restored),
            ("admin", json!({})),
        ] {
            assert!(!is_admitted(name, &account), "{name}: {account}");

            account["provider_name"] = json!("another");
            assert!(!is_admitted(name, &account), "{name}: {account}");

            account["provider_name"] = json!(name);
            assert!(is_admitted(name, &account), "{name}: {account}");
        }
    }

    #[test]
    fn bound_account_admits_only_its_subject() {
        let mut account = json!({"must_change": false, "activated": true, "subject": "issuer 1"});
        assert!(is_admitted("admin", &account));

        account["subject"] = json!("issuer 2");
        account["provider_name"] = json!("admin");
        assert!(!is_admitted("admin", &account));
    }

    #[test]
    fn provider_name_opens_no_disabled_or_service_account() {
        for field in ["disabled", "service"] {
            let mut account = json!({"provider_name": "li"});
            account[field] = json!(true);
            assert!(!is_admitted("li", &account), "{field}");
        }
    }
}
