//! `/v1/session`: login, logout and password changes, with lockout and auditing. Followers serve these routes
//! too.

use std::collections::BTreeSet;
use std::net::IpAddr;

use axum::extract::{Extension, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dujiang_access::api::Session;
use dujiang_access::audit::{AuditEvent, AuthMethod, DONE};
use dujiang_access::lockout::LoginFailures;
use dujiang_access::quota::Urgency;
use dujiang_access::{Action, Grant, member, password};
use dujiang_control_core::accounts::users::{self, User};
use dujiang_control_core::body::Json;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::codec::{self, Stored};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::policies;
use dujiang_service::http::ClientAddr;
use dujiang_store::{Txn, TxnOutcome};
use dujiang_types::Code;
use jiff::Timestamp;
use serde::Deserialize;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::audit;
use crate::authn::credentials::active_session;
use crate::authn::devices;
use crate::authn::factors::{self, CodeCheck};
use crate::authn::passwords::HashPermit;
use crate::authn::restrictions;
use crate::authn::sessions::{self, ActiveSession, SignIn};
use crate::state::App;

/// How long login failures are stored after the last one.
const FAILURE_RETENTION: std::time::Duration = std::time::Duration::from_secs(24 * 60 * 60);
/// How many times the update of a login failure counter is tried while other guesses for the same user name conflict
/// with the update.
const COUNT_ATTEMPTS: usize = 32;

/// The user name, password and optional second-factor code with which a user signs in.
#[derive(Deserialize, ToSchema)]
pub(super) struct Credentials {
    user: String,
    #[schema(format = Password)]
    password: String,
    /// A TOTP or recovery code, if the user has a second factor.
    #[serde(default)]
    code: String,
}

/// A request to change the caller's password. It holds the current password and the new password.
#[derive(Deserialize, ToSchema)]
pub(super) struct NewPassword {
    #[schema(format = Password)]
    old: String,
    #[schema(format = Password)]
    new: String,
    /// A TOTP or recovery code, if the user has a second factor.
    #[serde(default)]
    code: String,
}

/// Signs in with a password and, if the user has a second factor, a code. Starts a session and sets its cookie. Wrong
/// passwords and codes count toward a lockout.
#[utoipa::path(post, path = "/v1/session", tag = "users", request_body = Credentials, responses(
    (status = 200, body = Session, headers(("Set-Cookie" = String, description = "the session"))), (status = 401, description = "invalid credentials"),
    (status = 429, description = "too many failures; `Retry-After` says when to try again")))]
pub(super) async fn login(
    State(app): State<App>,
    Extension(ClientAddr(from)): Extension<ClientAddr>,
    headers: HeaderMap,
    Json(request): Json<Credentials>,
) -> ApiResult<Response> {
    let name = request.user.trim().to_owned();
    let device_user = devices::user_of(
        app.audit_log.store(),
        &app.trust.secret().active().value,
        &headers,
    )
    .await?;
    let known_device = device_user.as_ref() == Some(&name);
    let attempt = Attempt {
        action: Action::SessionsCreate,
        name,
        from,
        via: AuthMethod::Password,
        known_device,
    };

    let permit = app.hasher.acquire().await?;
    let user = attempt.check(&app, &permit, request.password).await?;
    let sign_in = attempt.password_sign_in(&app).await?;
    let consumed = attempt.consume_code(&app, &request.code).await?;

    let store = app.audit_log.store();
    let (txn, active) = sessions::create(store, consumed, &attempt.name, user, sign_in).await?;
    let txn = txn.delete(users::failures_key(&attempt.name, known_device));
    attempt.commit(&app, txn).await?;
    tracing::info!(user = attempt.name, %from, "login succeeded");

    login_response(&app, &active).await
}

/// Returns the caller's identity and permissions.
#[utoipa::path(get, path = "/v1/session", tag = "users",
    responses((status = 200, body = Session)))]
pub(super) async fn get(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
) -> ApiResult<axum::Json<Session>> {
    let active = active_session(&caller);
    Ok(axum::Json(
        session(&app, &caller.name, caller.grants.clone(), active).await?,
    ))
}

/// Signs out: deletes the caller's session and clears the session cookie.
#[utoipa::path(delete, path = "/v1/session", tag = "users",
    responses((status = 204)))]
pub(super) async fn logout(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
) -> ApiResult<(StatusCode, HeaderMap)> {
    let active = active_session(&caller).ok_or_else(no_session)?;
    let attempt = Attempt {
        action: Action::SessionsDelete,
        name: caller.name.clone(),
        from: caller.from,
        via: AuthMethod::Session,
        known_device: true,
    };
    attempt
        .commit(&app, Txn::new().delete(sessions::key(&active.token)))
        .await?;

    Ok((
        StatusCode::NO_CONTENT,
        with_cookies(&[sessions::cookie("")]),
    ))
}

/// Changes the caller's password, ends all other sessions and issues a new cookie. It needs a login session, and a code if
/// the user has a second factor.
#[utoipa::path(post, path = "/v1/session/password", tag = "users", request_body = NewPassword, responses(
    (status = 200, body = Session), (status = 422, description = "the new one is too weak")))]
pub(super) async fn change_password(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<NewPassword>,
) -> ApiResult<Response> {
    let active = require_login(&app, &caller, Action::PasswordsChange).await?;
    let attempt = Attempt {
        action: Action::PasswordsChange,
        name: caller.name.clone(),
        from: caller.from,
        via: AuthMethod::Password,
        known_device: true,
    };
    let weak =
        |reason: password::PasswordError| ApiError::new(Code::PasswordWeak, reason.to_string());
    if request.old == request.new {
        return Err(weak(password::PasswordError::Same));
    }

    password::validate(&attempt.name, &request.new).map_err(weak)?;
    let permit = app.hasher.acquire().await?;
    let Stored {
        value: user,
        revision,
    } = attempt.check(&app, &permit, request.old).await?;
    let sign_in = attempt.password_sign_in(&app).await?;
    let consumed = attempt.consume_code(&app, &request.code).await?;

    let remembered = app
        .unguarded_snapshot()
        .settings()
        .security
        .remembered_passwords();
    let mut previous_passwords = user.recent_passwords(remembered);
    for hash in previous_passwords
        .iter()
        .filter(|hash| **hash != user.password)
    {
        if permit
            .verify(request.new.clone(), Some(hash.clone()))
            .await?
        {
            return Err(weak(password::PasswordError::Reused));
        }
    }
    previous_passwords.truncate(remembered - 1);

    let password = permit.hash(request.new).await?;
    let user = User {
        password,
        password_changed_at: Some(app.now()),
        previous_passwords,
        must_change: false,
        activated: true,
        generation: Uuid::new_v4(),
        ..user
    };

    let key = users::key(&attempt.name);
    let txn = consumed
        .check(&*key, revision)
        .put(key, codec::encode(&user)?);
    let txn = txn
        .delete(sessions::key(&active.token))
        .delete(users::failures_key(&attempt.name, true));
    let user = Stored {
        value: user,
        revision,
    };

    let store = app.audit_log.store();
    let (txn, active) = sessions::create(store, txn, &attempt.name, user, sign_in).await?;
    attempt.commit(&app, txn).await?;
    login_response(&app, &active).await
}

/// Returns the caller's login session, and refuses a caller with an API token. A token must not change credentials,
/// because the token may have fewer roles than its user.
pub(super) async fn require_login<'a>(
    app: &App,
    caller: &'a Caller,
    action: Action,
) -> ApiResult<&'a ActiveSession> {
    let active = active_session(caller).ok_or_else(no_session)?;
    if caller.via == AuthMethod::Session {
        return Ok(active);
    }

    let attempt = Attempt {
        action,
        name: caller.name.clone(),
        from: caller.from,
        via: caller.via,
        known_device: true,
    };
    attempt.deny(app, Code::Forbidden).await?;
    Err(ApiError::new(
        Code::Forbidden,
        "an access token cannot change a password or a second factor; sign in to the console",
    ))
}

/// One attempt to sign in, to sign out or to change credentials. Its methods verify passwords and codes, apply the
/// lockout, and write the audit entries.
pub(super) struct Attempt {
    pub(super) action: Action,
    pub(super) name: String,
    pub(super) from: IpAddr,
    pub(super) via: AuthMethod,
    /// Whether the attempt comes from the user's session or from a browser with the user's device cookie. Failures from
    /// such devices are counted separately, so that a stranger's guesses do not lock the user out.
    pub(super) known_device: bool,
}

impl Attempt {
    /// Verifies the password and returns the user's account. Fails during a lockout. A wrong password, an unknown user
    /// and a disabled user all give the same error, which is audited and counts toward the lockout.
    ///
    /// The caller holds `permit`, the right to compute a password hash, which limits parallel guesses.
    pub(super) async fn check(
        &self,
        app: &App,
        permit: &HashPermit,
        password: String,
    ) -> ApiResult<Stored<User>> {
        let store = app.audit_log.store();
        let is_name = member::check_user_name(&self.name).is_ok();
        let user = if is_name {
            users::get(store, &self.name).await?
        } else {
            None
        };

        // Staff outside the administrators' networks is refused like an unknown user, whatever the password is. These
        // failures have their own counter. Nobody can then test passwords or names from there, or lock the staff out.
        let is_outside = user.as_ref().is_some_and(|user| {
            restrictions::check_address(app, &user.value.roles, self.from).is_err()
        });
        let counter = if is_outside {
            format!("{}/outside", self.name)
        } else {
            self.name.clone()
        };

        let failures = if is_name {
            Some(users::failures(store, &counter, self.known_device).await?)
        } else {
            None
        };
        self.check_lockout(app, failures.as_ref().map(|failures| failures.value))
            .await?;

        // Service accounts and OIDC users may have no password.
        let hash = user
            .as_ref()
            .map(|user| &user.value.password)
            .filter(|hash| !hash.is_empty())
            .cloned();
        let matches = permit.verify(password, hash).await?;

        let has_account = user.is_some();
        if let Some(user) = user.filter(|user| matches && !is_outside && !user.value.disabled) {
            return Ok(user);
        }

        let reason = if is_outside {
            Code::Forbidden
        } else {
            Code::InvalidCredentials
        };
        self.fail(app, &counter, has_account, reason).await?;
        Err(self.invalid_credentials(app))
    }

    /// The error of a refused password. The error depends only on the client's address, so it reveals nothing about the account.
    fn invalid_credentials(&self, app: &App) -> ApiError {
        let detail = if restrictions::admits_staff_from(app, self.from) {
            "check the user name and password"
        } else {
            "check the user name and password; the platform's staff must also use the administrators' network"
        };

        ApiError::new(Code::InvalidCredentials, detail)
    }

    /// Fails, and audits the refusal, if the user name is locked out after too many login `failures`, or if the
    /// client's address is throttled and the device is unknown. The error says how many seconds to wait.
    pub(super) async fn check_lockout(
        &self,
        app: &App,
        failures: Option<LoginFailures>,
    ) -> ApiResult<()> {
        let now = Timestamp::now();
        let locked = failures.and_then(|failures| failures.locked_until(now));
        let throttled = if self.known_device {
            None
        } else {
            app.limits.login_retry_after(self.from, now)
        };
        let Some(wait) = locked.map(|until| until.duration_since(now)).max(throttled) else {
            return Ok(());
        };

        self.deny(app, Code::SessionLocked).await?;
        let seconds = u32::try_from(wait.as_secs() + 1).unwrap_or(u32::MAX);
        Err(ApiError::retry_after(
            seconds,
            Code::SessionLocked,
            format!("try again in {seconds} s"),
        ))
    }

    /// Fails, and audits the refusal, if the user may not work from the client's address.
    pub(super) async fn check_address(&self, app: &App, user: &User) -> ApiResult<()> {
        let result = restrictions::check_address(app, &user.roles, self.from);
        if result.is_err() {
            self.reject(app, Code::Forbidden).await?;
        }
        result
    }

    /// Describes a sign-in with a password. Call this before [`Self::consume_code`], which then demands a code if this
    /// has found a second factor.
    async fn password_sign_in(&self, app: &App) -> ApiResult<SignIn> {
        Ok(SignIn {
            is_federated: false,
            has_second_factor: factors::exists(app.audit_log.store(), &self.name).await?,
        })
    }

    /// Verifies a TOTP or recovery code, and returns the transaction that marks the code as used. A wrong code counts
    /// toward the lockout.
    ///
    /// Call this only after [`Self::check`] has accepted the password, so that a stranger does not learn whether the
    /// user has a second factor.
    pub(super) async fn consume_code(&self, app: &App, code: &str) -> ApiResult<Txn> {
        let store = app.audit_log.store();
        match factors::verify(store, &self.name, code, Timestamp::now()).await? {
            CodeCheck::Valid(txn) => Ok(txn),
            // Not counted as a failure, but audited: it may indicate a stolen password.
            CodeCheck::Missing => {
                self.deny(app, Code::CodeRequired).await?;
                Err(ApiError::new(
                    Code::CodeRequired,
                    "send a TOTP or recovery code as `code`",
                ))
            }
            CodeCheck::Invalid => {
                self.fail(app, &self.name, true, Code::CodeInvalid).await?;
                Err(ApiError::new(
                    Code::CodeInvalid,
                    "the code is wrong or already used; wait for the next one",
                ))
            }
        }
    }

    /// Counts a wrong password or code under the name `counter`, and audits the failure. A guess at an existing account
    /// always gets an audit entry, regardless of the audit quota, because the lockout limits such guesses.
    async fn fail(
        &self,
        app: &App,
        counter: &str,
        has_account: bool,
        reason: Code,
    ) -> ApiResult<()> {
        if member::check_user_name(&self.name).is_err() {
            return self.reject(app, reason).await;
        }

        self.throttle(app, reason);
        let audit_log = &app.audit_log;
        let store = audit_log.store();
        let event = self.audit_event(reason.as_str());
        let gets_entry = has_account || audit_log.record_denial(&event);
        let key = users::failures_key(counter, self.known_device);
        let lease = store.grant(FAILURE_RETENTION).await?;

        // A guess that conflicts with a parallel one has been tested too, and must not go uncounted.
        let mut attempts = 0;
        loop {
            let failures = users::failures(store, counter, self.known_device).await?;
            let counted = codec::encode(&failures.value.with_failure(Timestamp::now()))?;
            let txn = Txn::new()
                .check(&*key, failures.revision)
                .put_leased(&*key, counted, lease);
            let outcome = if gets_entry {
                audit_log.write(txn, event.clone()).await
            } else {
                store.transact(txn).await
            };

            attempts += 1;
            if !matches!(outcome, Ok(TxnOutcome::Conflict { .. })) || attempts == COUNT_ATTEMPTS {
                return require_commit(outcome);
            }
        }
    }

    /// Audits a failed login that counts toward no user's lockout, such as a rejected OIDC login. Unless the device is
    /// known, the failure still counts against the client's address.
    pub(super) async fn reject(&self, app: &App, reason: Code) -> ApiResult<()> {
        self.throttle(app, reason);
        self.deny(app, reason).await
    }

    /// Logs a failed login. Unless the device is known, also counts the failure against the client's address, which is
    /// throttled after too many failures.
    fn throttle(&self, app: &App, reason: Code) {
        if !self.known_device {
            app.limits.record_login_failure(self.from, Timestamp::now());
        }
        tracing::warn!(user = self.loggable_name(), from = %self.from, %reason, "login failed");
    }

    /// Commits the writes of a successful attempt, such as a new session, together with its audit entry. Fails if the
    /// quota of audit entries is used up, except for a logout.
    pub(super) async fn commit(&self, app: &App, txn: Txn) -> ApiResult<()> {
        let audit_log = &app.audit_log;
        let event = self.audit_event(DONE);
        // Logout is exempt from the audit quota.
        if self.action != Action::SessionsDelete
            && let Err(error) = audit_log.reserve(&event, Urgency::Urgent)
        {
            self.deny(app, Code::TooManyRequests).await?;
            return Err(error);
        }
        require_commit(audit_log.write(txn, event).await)
    }

    /// Audits a denial: with its own entry if the quota allows, and otherwise in a summary.
    async fn deny(&self, app: &App, reason: Code) -> ApiResult<()> {
        let event = self.audit_event(reason.as_str());
        if !app.audit_log.record_denial(&event) {
            return Ok(());
        }
        require_commit(app.audit_log.write(Txn::new(), event).await)
    }

    fn audit_event(&self, result: &str) -> AuditEvent {
        let event = audit::event(
            &self.loggable_name(),
            self.via,
            self.from,
            self.action,
            "session",
        );
        AuditEvent {
            result: result.to_owned(),
            ..event
        }
    }

    /// Returns the user name for logs and audit entries, or `?` if the name is invalid. An invalid name may be a
    /// password typed into the wrong field.
    fn loggable_name(&self) -> String {
        if member::check_user_name(&self.name).is_ok() {
            self.name.clone()
        } else {
            "?".to_owned()
        }
    }
}

fn require_commit(outcome: dujiang_store::Result<TxnOutcome>) -> ApiResult<()> {
    match outcome.map_err(|error| ApiError::of_write(&error))? {
        TxnOutcome::Committed(_) => Ok(()),
        TxnOutcome::Conflict { .. } => Err(ApiError::new(
            Code::RevisionConflict,
            "a concurrent login changed this user; try again",
        )),
    }
}

pub(super) fn no_session() -> ApiError {
    ApiError::new(
        Code::NotFound,
        "a certificate has no session and no password",
    )
}

pub(super) async fn login_response(app: &App, active: &ActiveSession) -> ApiResult<Response> {
    let session = session(app, &active.name, active.grants(), Some(active)).await?;
    let browser = devices::cookie(
        &app.trust.secret().active().value,
        &active.name,
        &active.user.value,
    );
    Ok((
        with_cookies(&[sessions::cookie(&active.token), browser]),
        axum::Json(session),
    )
        .into_response())
}

fn with_cookies(cookies: &[String]) -> HeaderMap {
    let values = cookies
        .iter()
        .filter_map(|cookie| HeaderValue::from_str(cookie).ok());
    values.map(|value| (header::SET_COOKIE, value)).collect()
}

async fn session(
    app: &App,
    name: &str,
    roles: BTreeSet<Grant>,
    active: Option<&ActiveSession>,
) -> ApiResult<Session> {
    let policies = policies::current(app);
    let user = name.to_owned();
    let grants = roles.clone();

    // Evaluating every action takes tens of milliseconds, which must not block lease renewals.
    let allowed =
        tokio::task::spawn_blocking(move || policies.allowed_actions(&user, &grants)).await;
    let allowed = allowed.map_err(|error| {
        ApiError::new(
            Code::Internal,
            format!("cannot evaluate the permissions of {name}: {error}"),
        )
    })?;

    let second_factor = active.is_some() && factors::exists(app.audit_log.store(), name).await?;
    Ok(Session {
        user: name.to_owned(),
        roles,
        csrf: active.map_or_default(|active| sessions::csrf(&active.token)),
        expires_at: active.map(|active| active.session.expires_at),
        must_change_password: active
            .is_some_and(|active| restrictions::must_change_password(app, active)),
        must_enroll_second_factor: active
            .is_some_and(|active| restrictions::must_enroll(app, active)),
        second_factor,
        allowed_actions: allowed
            .into_iter()
            .map(|action| action.to_string())
            .collect(),
    })
}
