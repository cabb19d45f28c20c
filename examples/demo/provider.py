"""The identity provider at which the visitor signs in: OpenID Connect's authorization code flow with PKCE, on Authlib.

The provider has one user and one client. It signs ID tokens with a key that exists only in this process. The access tokens
come from the platform's own issuer, so the bank never trusts this provider.
"""

import dataclasses
import hmac
import os
import time

import flask
from authlib.integrations.flask_oauth2 import AuthorizationServer
from authlib.jose import JsonWebKey
from authlib.oauth2 import OAuth2Error
from authlib.oauth2.rfc6749 import AuthorizationCodeGrant, ClientMixin, InvalidRequestError
from authlib.oauth2.rfc7636 import CodeChallenge
from authlib.oidc.core import AuthorizationCodeMixin, OpenIDCode, UserInfo

from clients import CUSTOMER_SCOPES

SCOPES = ["openid", *CUSTOMER_SCOPES]
CODE_TTL_S = 60
ID_TOKEN_TTL_S = 300

# Authlib insists on HTTPS, but this provider listens only on a loopback address.
os.environ["AUTHLIB_INSECURE_TRANSPORT"] = "1"


def is_same_secret(given, expected):
    return hmac.compare_digest(given.encode(), expected.encode())


@dataclasses.dataclass
class Client(ClientMixin):
    """A confidential client with one redirect URI."""

    id: str
    secret: str
    redirect_uri: str

    def get_client_id(self):
        return self.id

    def get_default_redirect_uri(self):
        return self.redirect_uri

    def check_redirect_uri(self, redirect_uri):
        return redirect_uri == self.redirect_uri

    def check_client_secret(self, client_secret):
        return is_same_secret(client_secret, self.secret)

    def check_endpoint_auth_method(self, method, endpoint):
        return method == "client_secret_basic"

    def check_response_type(self, response_type):
        return response_type == "code"

    def check_grant_type(self, grant_type):
        return grant_type == "authorization_code"


@dataclasses.dataclass
class Code(AuthorizationCodeMixin):
    """What an authorization code stands for."""

    user: str
    redirect_uri: str
    scopes: list[str]
    nonce: str
    code_challenge: str
    code_challenge_method: str
    issued_at: int

    def get_redirect_uri(self):
        return self.redirect_uri

    def get_scope(self):
        return " ".join(self.scopes)

    def get_nonce(self):
        return self.nonce

    def get_auth_time(self):
        return self.issued_at


class RequiredChallenge(CodeChallenge):
    """PKCE with SHA-256. Authlib alone would let a confidential client omit it."""

    def validate_code_challenge(self, grant):
        if grant.request.data.get("code_challenge_method") != "S256":
            raise InvalidRequestError("code_challenge_method must be S256")
        super().validate_code_challenge(grant)


def create_server(issuer, client, key, issue_token):
    codes = {}

    class Grant(AuthorizationCodeGrant):
        def save_authorization_code(self, code, request):
            values = [request.data.get(name) for name in ("nonce", "code_challenge", "code_challenge_method")]
            requested = (request.scope or "").split()
            granted = [scope for scope in SCOPES if scope in requested]
            codes[code] = Code(request.user, request.redirect_uri, granted, *values, int(time.time()))

        def query_authorization_code(self, code, client):
            # Removing the code here lets only one of two concurrent requests redeem it.
            found = codes.pop(code, None)
            return found if found and time.time() < found.issued_at + CODE_TTL_S else None

        def delete_authorization_code(self, authorization_code):
            """The query has removed the code already."""

        def authenticate_user(self, authorization_code):
            return authorization_code.user

    class IdToken(OpenIDCode):
        def exists_nonce(self, nonce, request):
            return any(code.nonce == nonce for code in list(codes.values()))

        def get_jwt_config(self, grant):
            return {"key": key, "alg": "ES256", "iss": issuer, "exp": ID_TOKEN_TTL_S}

        def generate_user_info(self, user, scope):
            return UserInfo(sub=user)

    def generate_token(user, scope, **_):
        bank_scopes = [name for name in scope.split() if name in CUSTOMER_SCOPES]
        token, lifetime_s = issue_token(user, bank_scopes)
        return {"token_type": "Bearer", "access_token": token, "expires_in": lifetime_s, "scope": scope}

    server = AuthorizationServer(query_client={client.id: client}.get, save_token=lambda token, request: None)
    server.scopes_supported = SCOPES
    server.register_token_generator("default", generate_token)
    server.register_grant(Grant, [IdToken(require_nonce=True), RequiredChallenge()])
    return server


def create_app(issuer, client, user, password, issue_token):
    """The provider's web site. `issue_token(user, scopes)` returns an access token and its lifetime in seconds."""
    key = JsonWebKey.generate_key("EC", "P-256", is_private=True).as_dict(is_private=True)
    server = create_server(issuer, client, key, issue_token)
    app = flask.Flask(__name__, static_folder=None)

    @app.get("/.well-known/openid-configuration")
    def discovery():
        return {
            "issuer": issuer,
            "authorization_endpoint": f"{issuer}/authorize",
            "token_endpoint": f"{issuer}/token",
            "jwks_uri": f"{issuer}/keys",
            "scopes_supported": SCOPES,
            "response_types_supported": ["code"],
            "grant_types_supported": ["authorization_code"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256"],
            "code_challenge_methods_supported": ["S256"],
        }

    @app.get("/keys")
    def keys():
        return {"keys": [{name: key[name] for name in ("kty", "crv", "x", "y", "kid")}]}

    @app.route("/authorize", methods=["GET", "POST"])
    def authorize():
        request = flask.request
        try:
            server.get_consent_grant()
        except OAuth2Error as error:
            return server.handle_error_response(None, error)

        is_attempt = request.method == "POST"
        if is_attempt and request.form.get("user") == user and is_same_secret(request.form.get("password", ""), password):
            return server.create_authorization_response(grant_user=user)

        page = flask.render_template("sign-in.html", zh=request.args.get("ui_locales") == "zh", user=user, has_failed=is_attempt)
        return page, {"Content-Security-Policy": "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'"}

    @app.post("/token")
    def token():
        return server.create_token_response()

    return app
