//! Test client that behaves like a browser on the console listener.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dujiang_access::api::{Session, User};
use dujiang_api::operation::OperationResponse;
use dujiang_pki::plain_http_client;
use reqwest::header::{COOKIE, SET_COOKIE};
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use serde_json::{Value, json};

use crate::server::TestServer;

/// A password that meets the policy.
pub const PASSWORD: &str = "three fish and a weir";

/// A client of the console listener that keeps the cookies of its session.
#[derive(Clone)]
pub struct Browser {
    http: reqwest::Client,
    console: SocketAddr,
    /// The session's cookies by name, each in the form `name=value` in which it is sent.
    cookies: BTreeMap<String, String>,
    /// The CSRF token of the session.
    pub csrf: String,
}

impl Browser {
    /// A client without a session.
    pub fn at(console: SocketAddr) -> Self {
        let http = plain_http_client().build().unwrap();
        Self {
            http,
            console,
            cookies: BTreeMap::new(),
            csrf: String::new(),
        }
    }

    /// A copy of this browser, with the same session, that talks to the console at another address.
    #[must_use]
    pub fn on_server(&self, console: SocketAddr) -> Self {
        Self {
            console,
            ..self.clone()
        }
    }

    /// A request with cookies and the CSRF token.
    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.forged(method, path).header("x-csrf-token", &self.csrf)
    }

    /// A cross-site request: cookies without the CSRF token.
    pub fn forged(&self, method: Method, path: &str) -> RequestBuilder {
        let cookies = self
            .cookies
            .values()
            .cloned()
            .collect::<Vec<_>>()
            .join("; ");
        self.http
            .request(method, format!("http://{}{path}", self.console))
            .header(COOKIE, cookies)
    }

    /// A request with a bearer token.
    pub fn with_token(&self, token: &str, method: Method, path: &str) -> RequestBuilder {
        self.http
            .request(method, format!("http://{}{path}", self.console))
            .bearer_auth(token)
    }

    /// Returns the status of a GET.
    pub async fn get(&self, path: &str) -> StatusCode {
        self.request(Method::GET, path)
            .send()
            .await
            .unwrap()
            .status()
    }

    /// Signs in with a password.
    pub async fn sign_in(&mut self, user: &str, password: &str) -> Response {
        self.post("/v1/session", &json!({"user": user, "password": password}))
            .await
    }

    /// Signs in with a password and the code of a second factor.
    pub async fn sign_in_with(&mut self, user: &str, password: &str, code: &str) -> Response {
        self.post(
            "/v1/session",
            &json!({"user": user, "password": password, "code": code}),
        )
        .await
    }

    /// Changes the password of the user who is signed in.
    pub async fn set_password(&mut self, old: &str, new: &str) -> Response {
        self.post("/v1/session/password", &json!({"old": old, "new": new}))
            .await
    }

    /// Sends a POST with a JSON body. Like a browser, stores the cookies that the response sets, and then fetches the
    /// session's CSRF token.
    pub async fn post(&mut self, path: &str, body: &Value) -> Response {
        let response = self
            .request(Method::POST, path)
            .json(body)
            .send()
            .await
            .unwrap();

        for cookie in response.headers().get_all(SET_COOKIE) {
            let cookie = cookie.to_str().unwrap().split(';').next().unwrap();
            self.cookies.insert(
                cookie.split('=').next().unwrap().to_owned(),
                cookie.to_owned(),
            );
        }

        if response.headers().contains_key(SET_COOKIE) {
            let session = self
                .request(Method::GET, "/v1/session")
                .send()
                .await
                .unwrap();
            self.csrf = session.json::<Session>().await.unwrap().csrf;
        }

        response
    }
}

/// Creates a user, with approval if required, and returns the one-time password.
pub async fn create_user(server: &TestServer, name: &str, roles: &[&str]) -> String {
    let created = server
        .try_put(&format!("/v1/users/{name}"), &json!({"roles": roles}))
        .await;
    if created.status() != StatusCode::ACCEPTED {
        return created
            .json::<User>()
            .await
            .unwrap()
            .one_time_password
            .unwrap();
    }

    let requested: OperationResponse = created.json().await.unwrap();
    let path = format!(
        "/v1/operations/{}/approve",
        requested.operation.metadata.name
    );
    let approved = server
        .request_as("operator/another", Method::POST, &path)
        .json(&json!({}));
    let approved: OperationResponse = approved.send().await.unwrap().json().await.unwrap();

    format!(
        "{}-{}",
        requested.password_share.unwrap(),
        approved.password_share.unwrap()
    )
}

/// Creates a user, signs in and sets a password.
pub async fn signed_in(
    server: &TestServer,
    console: SocketAddr,
    name: &str,
    roles: &[&str],
) -> Browser {
    let first = create_user(server, name, roles).await;
    let mut browser = Browser::at(console);
    assert_eq!(browser.sign_in(name, &first).await.status(), 200);
    assert_eq!(browser.set_password(&first, PASSWORD).await.status(), 200);
    browser
}
