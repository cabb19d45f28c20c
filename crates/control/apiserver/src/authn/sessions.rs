//! Stored login sessions and API tokens.
//!
//! The store holds only the hash of each random token, and the CSRF token is derived from it. A session ends
//! when it idles or expires, or when its user's credentials change. An API token is a session without an idle
//! timeout that may have fewer roles.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::{HeaderMap, header};
use cookie::{Cookie, SameSite};
use data_encoding::HEXLOWER;
use dujiang_access::{Grant, duty};
use dujiang_api::settings::security::SecuritySettings;
use dujiang_control_core::accounts::persons;
use dujiang_control_core::accounts::users::{self, User};
use dujiang_control_core::codec::{self, Stored};
use dujiang_store::{Entry, Result, Store, Txn};
use dujiang_types::Revision;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

/// The prefix of the store keys of sessions and API tokens. A restore of the store drops these records, because revoked
/// tokens would otherwise work again.
pub(crate) const PREFIX: &str = dujiang_control_core::accounts::SESSIONS_PREFIX;
/// Prefix of API tokens, which separates them from cookies and helps secret scanners.
const API_TOKEN_PREFIX: &str = "djt_";
/// Maximum number of expired tokens deleted when one is issued.
const PRUNE_MAX: usize = 32;
/// The number of characters in an API token's public ID, which is the beginning of the token's digest.
const ID_LEN: usize = 12;
/// The header with which the console marks its background requests, such as polling. Such a request does not reset the
/// session's idle timeout.
const UNATTENDED: &str = "dujiang-unattended";
/// The name of the cookie that holds the token of a login session.
pub(crate) const COOKIE: &str = "dujiang_session";
/// How long a login session lasts at most, however active its user is.
pub(crate) const LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
/// How long a login session may be unused before it ends. Background requests do not count as use.
const IDLE_MAX: SignedDuration = SignedDuration::from_mins(30);
/// How often at most a session's time of last use is written to the store.
const TOUCH_INTERVAL: SignedDuration = SignedDuration::from_mins(1);

/// The control store's record of a login session or an API token: its user, its expiry and its last use. The secret
/// token itself is not stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    user: String,
    /// The ID that the user's credentials had when the session was created. When the credentials change, the IDs differ
    /// and the session ends.
    generation: Uuid,
    pub(crate) expires_at: Timestamp,
    pub(crate) seen_at: Timestamp,
    /// The roles and origin of an API token. `None` for a login session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scope: Option<Scope>,
    /// How the person has signed in. A personal token inherits this from the session that created the token.
    #[serde(default)]
    pub(crate) sign_in: SignIn,
}

/// How a person has proven their identity. Version 0.1 did not record this, so its sessions count as password only.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SignIn {
    /// Whether an OIDC provider, and not the platform, has checked the credentials.
    pub(crate) is_federated: bool,
    /// Whether a second factor was presented, to the platform or to the provider.
    pub(crate) has_second_factor: bool,
}

/// The details that an API token has in addition to a login session: its label, its roles, and who created it and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub(crate) label: String,
    /// The roles given to the token. Each role is effective only while the token's user also has that role.
    pub(crate) roles: BTreeSet<Grant>,
    pub(crate) created_by: String,
    pub(crate) created_at: Timestamp,
    /// The kind of person who created a service account's token. `None` for a user's own token, and for tokens that
    /// version 0.1 issued without an approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) creator: Option<Creator>,
}

/// Whether a service account's token was created by a user with an account, or with a break-glass certificate. Only in
/// the first case does the token need its creator's account in order to stay valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Creator {
    /// The service account's token was created by a user with an account, and stops working when that user's access
    /// ends.
    Account,
    /// The service account's token was created with a break-glass certificate, whose holder has no user account.
    BreakGlass,
}

impl Scope {
    /// Returns the reason why this token of `user` no longer works, with the remedy, or `None` if the token is usable.
    /// Any token stops working if it would give its creator a second duty while the duties are separated. A service
    /// account's token also stops working when its creator's access ends.
    pub(crate) async fn refusal(
        &self,
        store: &dyn Store,
        user: &User,
        security: &SecuritySettings,
    ) -> Result<Option<String>> {
        let duty_conflict = |creator_roles: &BTreeSet<Grant>| {
            if !security.separates_duties() {
                return None;
            }

            let checked = duty::check_token(&self.created_by, creator_roles, &self.roles);
            checked.err().map(|conflict| conflict.to_string())
        };
        if !user.service {
            return Ok(duty_conflict(&user.roles));
        }

        let person = persons::read(store, &self.created_by).await?;
        let account = person.check_account(self.created_at);
        let mut checked = person.check_creator(self.created_at);
        if self.creator != Some(Creator::BreakGlass) {
            checked = checked.and(account.clone().map(drop));
        }
        if let Err(ended) = checked {
            return Ok(Some(format!(
                "the token ended with its creator's access: {ended}; replace it with `dujiang user token create`"
            )));
        }

        if let Ok(account) = &account
            && let Some(conflict) = duty_conflict(&account.roles)
        {
            return Ok(Some(conflict));
        }

        let has_roles = account.is_ok_and(|account| {
            let mut roles = self.roles.iter();
            roles.all(|role| role.is_implied_by(&account.roles))
        });
        if self.creator.is_none() && !has_roles {
            return Ok(Some(format!(
                "the token has roles that {} lacks, and was never approved; replace it with `dujiang user token create`",
                self.created_by
            )));
        }

        Ok(None)
    }
}

/// A login session or API token that was found to be valid, together with the account of its user.
#[derive(Debug, Clone)]
pub(crate) struct ActiveSession {
    pub(crate) token: String,
    pub(crate) name: String,
    pub(crate) user: Stored<User>,
    pub(crate) session: Session,
}

impl ActiveSession {
    /// The roles that this credential has now: the user's current roles, limited for an API token to the roles that
    /// were given to the token.
    pub(crate) fn grants(&self) -> BTreeSet<Grant> {
        let roles = &self.user.value.roles;
        match &self.session.scope {
            Some(scope) => intersect(roles, &scope.roles),
            None => roles.clone(),
        }
    }

    /// Returns the reason why this API token no longer works, or `None` for a usable token or a login session. See
    /// [`Scope::refusal`].
    pub(crate) async fn refusal(
        &self,
        store: &dyn Store,
        security: &SecuritySettings,
    ) -> Result<Option<String>> {
        match &self.session.scope {
            Some(scope) => scope.refusal(store, &self.user.value, security).await,
            None => Ok(None),
        }
    }
}

/// Returns the roles that both sets allow: each grant of either set that the other set implies.
fn intersect(ours: &BTreeSet<Grant>, theirs: &BTreeSet<Grant>) -> BTreeSet<Grant> {
    let within = |some: &BTreeSet<Grant>, others: &BTreeSet<Grant>| {
        some.iter()
            .filter(|grant| grant.is_implied_by(others))
            .cloned()
            .collect::<BTreeSet<_>>()
    };
    &within(ours, theirs) | &within(theirs, ours)
}

/// Generates a 256-bit random token.
pub(crate) fn new_token() -> String {
    HEXLOWER.encode(&rand::random::<[u8; 32]>())
}

/// Derives the CSRF token of a session.
pub(crate) fn csrf(token: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(format!("csrf {token}")))
}

pub(crate) fn key(token: &str) -> String {
    format!("{PREFIX}{}", digest(token))
}

/// Hashes a high-entropy secret for storage.
pub(crate) fn digest(secret: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(secret))
}

/// The `Set-Cookie` value for a session. An empty token deletes the cookie.
pub(crate) fn cookie(token: &str) -> String {
    let seconds = if token.is_empty() {
        0
    } else {
        LIFETIME.as_secs()
    };
    set_cookie(COOKIE, token, "/", seconds)
}

/// A `Set-Cookie` value that scripts cannot read and other sites cannot send.
pub(super) fn set_cookie(name: &str, value: &str, path: &str, max_age_s: u64) -> String {
    let max_age = cookie::time::Duration::seconds(max_age_s.cast_signed());
    Cookie::build((name, value))
        .path(path)
        .http_only(true)
        .same_site(SameSite::Strict)
        .max_age(max_age)
        .to_string()
}

/// The request's bearer token or session cookie.
pub(crate) fn token_of(headers: &HeaderMap) -> Option<&str> {
    if let Some(value) = headers.get(header::AUTHORIZATION) {
        let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
        return Some(token.trim()).filter(|token| {
            scheme.eq_ignore_ascii_case("bearer") && token.starts_with(API_TOKEN_PREFIX)
        });
    }
    cookie_of(headers, COOKIE).filter(|token| !token.starts_with(API_TOKEN_PREFIX))
}

/// Returns the value of the request's cookie named `wanted`; `None` if the request has no such cookie.
pub(super) fn cookie_of<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    cookies(headers)
        .find(|(name, _)| *name == wanted)
        .map(|(_, value)| value)
}

/// The names and values of a request's cookies.
pub(crate) fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let sent = headers
        .get_all(header::COOKIE)
        .iter()
        .filter_map(|value| value.to_str().ok());
    sent.flat_map(Cookie::split_parse)
        .flatten()
        .filter_map(|cookie| cookie.name_raw().zip(cookie.value_raw()))
}

/// Creates a login session for the user `name`, and adds its record to `txn`. The session is valid once the caller
/// commits the returned transaction. Its record is bound to a new store lease, and so is deleted after 12 hours.
pub(crate) async fn create(
    store: &dyn Store,
    txn: Txn,
    name: &str,
    user: Stored<User>,
    sign_in: SignIn,
) -> Result<(Txn, ActiveSession)> {
    let now = Timestamp::now();
    let session = Session {
        user: name.to_owned(),
        generation: user.value.generation,
        expires_at: now + LIFETIME,
        seen_at: now,
        scope: None,
        sign_in,
    };
    let token = new_token();
    let lease = store.grant(LIFETIME).await?;
    let txn = txn.put_leased(key(&token), codec::encode(&session)?, lease);

    Ok((
        txn,
        ActiveSession {
            token,
            name: name.to_owned(),
            user,
            session,
        },
    ))
}

/// Adds to `txn` that the user of a login session has just proven a second factor, by enrolling it.
pub(crate) async fn add_second_factor(
    store: &dyn Store,
    txn: Txn,
    active: &ActiveSession,
) -> Result<Txn> {
    let key = key(&active.token);
    let entry = store.get(&key).await?;
    let Some((revision, lease)) = entry.and_then(|entry| Some((entry.revision, entry.lease?)))
    else {
        return Ok(txn);
    };

    let mut session = active.session.clone();
    session.sign_in.has_second_factor = true;
    Ok(txn
        .check(&*key, revision)
        .put_leased(key, codec::encode(&session)?, lease))
}

/// Generates the secret of an API token.
pub(crate) fn new_api_secret() -> String {
    format!("{API_TOKEN_PREFIX}{}", new_token())
}

/// Prepares a new API token, and returns the transaction that stores it under the [`digest`] of its secret, together
/// with that token. The transaction also deletes up to 32 expired API tokens. The caller must commit it.
pub(crate) async fn issue(
    store: &dyn Store,
    name: &str,
    user: &User,
    (scope, sign_in): (Scope, SignIn),
    secret_digest: &str,
    expires_at: Timestamp,
) -> Result<(Txn, Token)> {
    let now = scope.created_at;
    let session = Session {
        user: name.to_owned(),
        generation: user.generation,
        expires_at,
        seen_at: now,
        scope: Some(scope),
        sign_in,
    };
    let key = format!("{PREFIX}{secret_digest}");

    let token = Token {
        id: id_of(&key),
        key: key.clone(),
        session: session.clone(),
    };
    let mut txn = Txn::new()
        .check(&*key, Revision(0))
        .put(key, codec::encode(&session)?);
    let listing = store.list(PREFIX).await?;

    let is_expired = |entry: &&Entry| {
        let session = codec::decode::<Session>(entry);
        session
            .is_ok_and(|session| session.value.scope.is_some() && session.value.expires_at <= now)
    };
    for entry in listing.entries.iter().filter(is_expired).take(PRUNE_MAX) {
        txn = txn.delete(&*entry.key);
    }

    Ok((txn, token))
}

/// A stored API token, with its public ID and its key in the control store. It does not contain the token's secret.
pub(crate) struct Token {
    pub(crate) id: String,
    pub(crate) key: String,
    pub(crate) session: Session,
}

/// A user's valid API tokens, ordered by expiry.
pub(crate) async fn tokens(
    store: &dyn Store,
    name: &str,
    user: &User,
    now: Timestamp,
) -> Result<Vec<Token>> {
    let mut tokens = Vec::new();
    for entry in &store.list(PREFIX).await?.entries {
        let session = codec::decode::<Session>(entry)?.value;
        let is_valid = session.generation == user.generation && now < session.expires_at;
        if session.user == name && session.scope.is_some() && is_valid {
            tokens.push(Token {
                id: id_of(&entry.key),
                key: entry.key.clone(),
                session,
            });
        }
    }

    tokens.sort_by_key(|token| token.session.expires_at);
    Ok(tokens)
}

fn id_of(key: &str) -> String {
    key[PREFIX.len()..].chars().take(ID_LEN).collect()
}

/// Whether a request is user activity, as opposed to polling or an event stream.
pub(crate) fn is_interactive(headers: &HeaderMap) -> bool {
    let watches = headers
        .get(header::ACCEPT)
        .is_some_and(|kind| kind == "text/event-stream");
    !watches && !headers.contains_key(UNATTENDED)
}

/// Looks up the login session or API token for `token`; `None` if it is unknown or has ended. For an interactive
/// request or an API token, also records the time of use, at most once a minute and on a best-effort basis.
pub(crate) async fn find(
    store: &dyn Store,
    token: &str,
    is_interactive: bool,
    now: Timestamp,
) -> Result<Option<ActiveSession>> {
    let Some(active) = lookup(store, token, now).await? else {
        return Ok(None);
    };

    // Every use of an API token counts.
    let is_used = is_interactive || active.session.scope.is_some();
    if is_used && active.session.seen_at + TOUCH_INTERVAL < now {
        let key = key(token);
        let Some(entry) = store.get(&key).await? else {
            return Ok(None);
        };

        let seen = codec::encode(&Session {
            seen_at: now,
            ..active.session.clone()
        })?;
        let txn = Txn::new().check(&*key, entry.revision);
        let txn = match entry.lease {
            Some(lease) => txn.put_leased(key, seen, lease),
            None => txn.put(key, seen),
        };

        if let Err(error) = store.transact(txn).await {
            tracing::warn!(
                error = dujiang_control_core::error::chain(&error),
                "cannot record session activity"
            );
        }
    }

    Ok(Some(active))
}

/// Looks up the login session or API token for `token`, without recording a use. `None` if it is unknown, has expired
/// or idled out, or if its user is disabled, deleted or has changed credentials.
pub(crate) async fn lookup(
    store: &dyn Store,
    token: &str,
    now: Timestamp,
) -> Result<Option<ActiveSession>> {
    let Some(Stored { value: session, .. }) = codec::read::<Session>(store, &key(token)).await?
    else {
        return Ok(None);
    };

    let Some(user) = users::get(store, &session.user).await? else {
        return Ok(None);
    };

    let is_valid = session.generation == user.value.generation
        && !user.value.disabled
        && now < session.expires_at
        && (session.scope.is_some() || now < session.seen_at + IDLE_MAX);
    Ok(is_valid.then(|| ActiveSession {
        token: token.to_owned(),
        name: session.user.clone(),
        user,
        session,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    #[test]
    fn token_roles_are_limited_by_user_roles() {
        let grants = |texts: &[&str]| -> BTreeSet<Grant> {
            texts.iter().map(|text| text.parse().unwrap()).collect()
        };
        for (of_user, of_token, both) in [
            (
                &["operator", "member"][..],
                &["operator"][..],
                &["operator"][..],
            ),
            (
                &["operator"],
                &["operator@dc:a", "auditor"],
                &["operator@dc:a"],
            ),
            (
                &["operator@dc:a", "operator@dc:b"],
                &["operator"],
                &["operator@dc:a", "operator@dc:b"],
            ),
            (&["operator@dc:a"], &["operator@dc:b"], &[]),
        ] {
            assert_eq!(
                intersect(&grants(of_user), &grants(of_token)),
                grants(both),
                "{of_user:?} {of_token:?}"
            );
        }
    }

    #[test]
    fn extracts_token_from_cookie_or_bearer() {
        let token = new_token();
        let mut headers = HeaderMap::new();
        assert_eq!(token_of(&headers), None);
        let api_token = format!("{COOKIE}={API_TOKEN_PREFIX}{token}");
        headers.append(header::COOKIE, HeaderValue::from_str(&api_token).unwrap());
        assert_eq!(
            token_of(&headers),
            None,
            "an API token is not valid as a cookie"
        );
        headers.clear();
        headers.append(header::COOKIE, HeaderValue::from_static("theme=dark; x"));
        let value = format!("a=b; {COOKIE}={token}");
        headers.append(header::COOKIE, HeaderValue::from_str(&value).unwrap());
        assert_eq!(token_of(&headers), Some(token.as_str()));
        assert_eq!(token.len(), 64);
        assert!(!key(&token).contains(&token) && csrf(&token) != key(&token)[PREFIX.len()..]);

        for (value, expected) in [
            (
                format!("Bearer {API_TOKEN_PREFIX}{token}"),
                Some(format!("{API_TOKEN_PREFIX}{token}")),
            ),
            (format!("Bearer {token}"), None),
            (format!("Basic {API_TOKEN_PREFIX}{token}"), None),
            ("Bearer".to_owned(), None),
        ] {
            headers.insert(
                header::AUTHORIZATION,
                HeaderValue::from_str(&value).unwrap(),
            );
            assert_eq!(token_of(&headers).map(str::to_owned), expected, "{value}");
        }
    }
}
