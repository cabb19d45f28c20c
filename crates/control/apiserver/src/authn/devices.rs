//! Device cookies, which keep a password-guessing attack from locking users out of their own browsers.
//!
//! The cookie holds the user name and an HMAC under the platform secret. It grants no access, needs no server
//! state and expires with the user's credential generation.

use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dujiang_access::member;
use dujiang_control_core::accounts::users::{self, User};
use dujiang_store::{Result, Store};
use dujiang_types::Secret;
use ring::hmac;

use super::sessions::{cookie_of, set_cookie};

const COOKIE: &str = "dujiang_browser";
/// How long a device cookie lasts, in seconds: 90 days. The cookie keeps a password-guessing attack from locking a user
/// out of a known browser.
const LIFETIME_S: u32 = 90 * 24 * 60 * 60;

fn key(secret: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, secret.0.as_bytes())
}

fn signed_message(name: &str, user: &User) -> String {
    format!("device {name} {}", user.generation)
}

/// Builds the `Set-Cookie` value of the device cookie that a browser gets after a successful login. The cookie grants
/// no access, but keeps a password-guessing attack from locking the user out of that browser.
pub(crate) fn cookie(secret: &Secret, name: &str, user: &User) -> String {
    let signature = URL_SAFE_NO_PAD.encode(hmac::sign(
        &key(secret),
        signed_message(name, user).as_bytes(),
    ));
    set_cookie(
        COOKIE,
        &format!("{name}.{signature}"),
        "/v1/session",
        LIFETIME_S.into(),
    )
}

/// Returns the user who has logged in from this browser before, according to the request's signed device cookie. `None`
/// if the cookie is missing or forged, or the user's credentials have changed since. This does not authenticate the
/// request.
pub(crate) async fn user_of(
    store: &dyn Store,
    secret: &Secret,
    headers: &HeaderMap,
) -> Result<Option<String>> {
    let Some((name, signature)) =
        cookie_of(headers, COOKIE).and_then(|cookie| cookie.split_once('.'))
    else {
        return Ok(None);
    };

    let (Ok(()), Ok(signature)) = (
        member::check_user_name(name),
        URL_SAFE_NO_PAD.decode(signature),
    ) else {
        return Ok(None);
    };
    let Some(user) = users::get(store, name).await? else {
        return Ok(None);
    };

    let is_valid = hmac::verify(
        &key(secret),
        signed_message(name, &user.value).as_bytes(),
        &signature,
    )
    .is_ok();
    Ok(is_valid.then(|| name.to_owned()))
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderValue, header};
    use dujiang_store::{RedbStore, Txn};
    use serde_json::json;
    use uuid::Uuid;

    use super::*;

    #[tokio::test]
    async fn device_cookie_is_bound_to_user() {
        let dir = tempfile::tempdir().unwrap();
        let store = RedbStore::open(&dir.path().join("store.redb"))
            .await
            .unwrap();
        let secret = Secret("a secret".to_owned());
        let user = |generation: u128| -> User {
            let record = json!({"display": "", "roles": [], "disabled": false, "password": "", "must_change": false,
                "generation": Uuid::from_u128(generation), "created_at": "2026-01-01T00:00:00Z"});
            serde_json::from_value(record).unwrap()
        };

        let stored = serde_json::to_vec(&user(1)).unwrap();
        let txn = Txn::new()
            .put(users::key("li"), stored.clone())
            .put(users::key("wang"), stored);
        assert!(store.transact(txn).await.unwrap().committed().is_some());

        let other = Secret("another".to_owned());
        let valid = cookie(&secret, "li", &user(1));
        for (cookie, expected) in [
            (valid.clone(), Some("li")),
            (valid.replace("=li.", "=wang."), None),
            (valid.replace("=li.", "=zhao."), None),
            (cookie(&other, "li", &user(1)), None),
            (cookie(&secret, "li", &user(2)), None),
            (format!("{COOKIE}=li."), None),
            (format!("{COOKIE}=li"), None),
        ] {
            let sent = HeaderValue::from_str(cookie.split(';').next().unwrap()).unwrap();
            let headers = HeaderMap::from_iter([(header::COOKIE, sent)]);
            let actual = user_of(&store, &secret, &headers).await.unwrap();
            assert_eq!(actual.as_deref(), expected, "{cookie}");
        }
    }
}
