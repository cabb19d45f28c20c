//! `/v1/session/second-factor`: TOTP enrollment. A user can replace the factor; only an administrator's reset
//! removes it.

use axum::extract::{Extension, State};
use dujiang_access::Action;
use dujiang_access::api::{RecoveryCodes, TotpSetup};
use dujiang_access::audit::AuthMethod;
use dujiang_access::totp::Secret;
use dujiang_control_core::body::Json;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::Code;
use jiff::Timestamp;
use serde::Deserialize;
use utoipa::ToSchema;

use super::sessions::{Attempt, no_session, require_login};
use crate::authn::credentials::active_session;
use crate::authn::{factors, sessions};
use crate::state::App;

/// A request to enroll a TOTP secret as the caller's second factor: the body of `POST /v1/session/second-factor`.
#[derive(Deserialize, ToSchema)]
pub(super) struct TotpEnrollment {
    /// The caller's password.
    #[schema(format = Password)]
    password: String,
    /// A TOTP or recovery code of the current factor, if there is one.
    #[serde(default)]
    code: String,
    /// The TOTP secret to enroll as the new second factor.
    #[schema(value_type = String)]
    secret: Secret,
    /// A TOTP code computed from the new secret, which proves that the caller's authenticator app is set up correctly.
    new_code: String,
}

/// Generates a TOTP secret for the caller's authenticator app. Nothing is stored until the caller enrolls the secret as
/// a second factor.
#[utoipa::path(get, path = "/v1/session/second-factor", tag = "users",
    responses((status = 200, body = TotpSetup)))]
pub(super) async fn generate(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
) -> ApiResult<axum::Json<TotpSetup>> {
    active_session(&caller).ok_or_else(no_session)?;
    let secret = factors::new_secret();
    let uri = secret.uri(app.trust.ca().platform().as_str(), &caller.name);
    Ok(axum::Json(TotpSetup {
        secret: secret.into(),
        uri,
    }))
}

/// Enrolls or replaces the caller's second factor, and returns new recovery codes. Requires a login session and the
/// caller's password.
#[utoipa::path(post, path = "/v1/session/second-factor", tag = "users", request_body = TotpEnrollment, responses(
    (status = 200, body = RecoveryCodes)))]
pub(super) async fn enroll(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<TotpEnrollment>,
) -> ApiResult<axum::Json<RecoveryCodes>> {
    let active = require_login(&app, &caller, Action::SecondFactorsChange).await?;
    let attempt = Attempt {
        action: Action::SecondFactorsChange,
        name: caller.name.clone(),
        from: caller.from,
        via: AuthMethod::Password,
        known_device: true,
    };
    let permit = app.hasher.acquire().await?;
    attempt.check(&app, &permit, request.password).await?;

    let consumed = attempt.consume_code(&app, &request.code).await?;
    let replaced = factors::replace(
        consumed,
        &attempt.name,
        request.secret,
        &request.new_code,
        Timestamp::now(),
    )?;
    let (txn, recovery_codes) = replaced.ok_or_else(|| {
        ApiError::new(
            Code::CodeInvalid,
            "new_code does not match the secret; check the authenticator's clock",
        )
    })?;

    let txn = sessions::add_second_factor(app.audit_log.store(), txn, active).await?;
    attempt.commit(&app, txn).await?;
    Ok(axum::Json(RecoveryCodes { recovery_codes }))
}
