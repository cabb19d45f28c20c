"""Signs a browser in with OpenID Connect: the authorization code flow with PKCE, on Authlib.

The provider is named by the configuration values oidc-issuer, oidc-client-id and oidc-redirect-uri, and the secret
oidc-client-secret. Without them nobody can sign in, and no earlier session is valid.

The access token never reaches the browser. It stays in the replicated database, so a session survives the loss of a data
center. The signed cookie holds the session's ID, and during a sign-in the state, the nonce and the PKCE verifier.
"""

import hashlib
import hmac
import json
import os
import pathlib
import secrets

import flask
import requests
from authlib.common.errors import AuthlibBaseError
from authlib.integrations.flask_client import OAuth
from flask.sessions import SecureCookieSessionInterface

import database

SETTINGS = ("oidc-issuer", "oidc-client-id", "oidc-redirect-uri", "oidc-client-secret")
SCOPES = "openid accounts:read payments:write"
PROVIDER_TIMEOUT_S = 15

CREATE = "INSERT INTO sessions VALUES (%s, %s, %s, now() + %s * interval '1 second') ON CONFLICT DO NOTHING"
FIND = "SELECT customer, access_token FROM sessions WHERE id_digest = %s AND expires_at > now()"
DELETE = "DELETE FROM sessions WHERE id_digest = %s OR expires_at <= now()"

routes = flask.Blueprint("sign_in", __name__)


def settings():
    """The provider's settings, or None. The platform replaces the files while the service runs."""
    values = {}
    for variable in "CONFIG_FILE", "SECRETS_FILE":
        values |= json.loads(pathlib.Path(os.environ[variable]).read_text())
    return values if all(name in values for name in SETTINGS) else None


class Cookie(SecureCookieSessionInterface):
    def get_cookie_path(self, app):
        return "/mobile/"

    def get_cookie_samesite(self, app):
        return "Lax"

    def get_cookie_secure(self, app):
        return (settings() or {}).get("oidc-redirect-uri", "https:").startswith("https:")

    def open_session(self, app, request):
        # Probes and native apps have no session, and need not read the settings.
        is_native_app = request.path.startswith("/mobile/api/") and "Authorization" in request.headers
        if request.path == "/health" or is_native_app:
            return None
        return super().open_session(app, request)


class App(flask.Flask):
    session_interface = Cookie()

    @property
    def secret_key(self):
        """The cookie's key. Deriving it from the client secret ends all sessions when that secret changes."""
        values = settings()
        return values and hmac.digest(values["oidc-client-secret"].encode(), b"session cookie", "sha256")


def provider(values):
    """A client that discovers the provider's endpoints and keys for each sign-in, so that it never trusts a withdrawn key."""
    return OAuth(flask.current_app).register(
        "provider",
        client_id=values["oidc-client-id"],
        client_secret=values["oidc-client-secret"],
        server_metadata_url=f"{values['oidc-issuer'].rstrip('/')}/.well-known/openid-configuration",
        client_kwargs={"scope": SCOPES, "code_challenge_method": "S256", "default_timeout": PROVIDER_TIMEOUT_S},
    )


def id_digest():
    return hashlib.sha256(flask.session.get("id", "").encode()).digest()


def current_session():
    """The customer and the access token of the request's cookie, or None."""
    rows = database.query(FIND, id_digest()) if "id" in flask.session else []
    return rows[0] if rows else None


def back_to_page(error=None):
    return flask.redirect(f"/mobile/#{error}" if error else "/mobile/", 303)


@routes.get("/sign-in")
def begin():
    if not (values := settings()):
        return back_to_page("notConfigured")

    # Abandoned attempts would otherwise fill the cookie. The session stays, because any site can link to this page.
    for key in set(flask.session) - {"id"}:
        del flask.session[key]

    try:
        return provider(values).authorize_redirect(values["oidc-redirect-uri"], ui_locales=flask.request.args.get("language", "en"))
    except requests.RequestException as error:
        print("the identity provider did not respond:", type(error).__name__)
        return back_to_page("signInFailed")


@routes.get("/callback")
def complete():
    if not (values := settings()):
        return back_to_page("notConfigured")

    # Authlib checks the state, and the ID token's signature, expiry and nonce. These are the remaining checks of OpenID
    # Connect Core 1.0, section 3.1.3.7.
    expected = {"iss": values["oidc-issuer"], "aud": values["oidc-client-id"]}
    claims = {name: {"essential": True, "value": value} for name, value in expected.items()}
    try:
        token = provider(values).authorize_access_token(claims_options=claims)
        customer = token["userinfo"]["sub"]
    except (AuthlibBaseError, requests.RequestException, KeyError, ValueError) as error:
        print("a sign-in failed:", type(error).__name__)
        return back_to_page("signInFailed")

    database.query(DELETE, id_digest())
    flask.session["id"] = secrets.token_urlsafe(32)
    database.query(CREATE, id_digest(), customer, token["access_token"], int(token["expires_in"]))
    return back_to_page()


@routes.post("/sign-out")
def end():
    if "id" in flask.session:
        database.query(DELETE, id_digest())
        flask.session.clear()
    return {}
