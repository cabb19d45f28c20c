"""How the demonstration reaches the platform: `dujiang` with the operator's certificate, and HTTPS to the gateways."""

import json
import logging
import subprocess
import time

import urllib3

MOBILE_SCOPE = "qingshen/mobile/edge"
# With these scopes, a customer reads and pays from their own accounts.
CUSTOMER_SCOPES = ("accounts:read", "payments:write")
TOKEN_TTL_S = 3600
# A gateway holds a request during a failover, so the response can take this long.
TIMEOUT = urllib3.Timeout(connect=2, read=45)
# How long a request is repeated while its outcome is unknown.
PATIENCE_S = 120


class Refused(Exception):
    """The application has decided against a request."""

    def __init__(self, method, path, problem):
        super().__init__(f"{method} {path}: {problem.get('code')}: {problem.get('detail')}")
        self.code = problem.get("code")


class Cli:
    """Runs `dujiang` on the platform in the data directory `data`."""

    def __init__(self, program, data):
        self._command = [program, "--data", data]
        self._tokens = {}

    def run(self, *arguments, stdin=""):
        """Returns the command's output, and raises its error message if it fails."""
        result = subprocess.run([*self._command, *arguments], input=stdin, capture_output=True, text=True, timeout=50)
        if result.returncode:
            raise RuntimeError(f"dujiang {arguments[0]}: {(result.stderr or result.stdout).strip()}")
        return result.stdout

    def list(self, kind, scope):
        return json.loads(self.run("get", kind, "--scope", scope, "-o", "json"))

    def find(self, kind, name, scope):
        """Returns the resource, or None if it does not exist."""
        return next((resource for resource in self.list(kind, scope) if resource["metadata"]["name"] == name), None)

    def wait_for_mobile(self):
        """Returns once the mobile service runs in every data center. Earlier requests would fail, and raise alerts.

        Raises RuntimeError if the service is missing, is suspended, or has failed to start.
        """
        while True:
            mobile = self.find("application", "mobile", MOBILE_SCOPE)
            if mobile is None or mobile["spec"].get("suspended"):
                raise RuntimeError(
                    f"the mobile service is not running. `dujiang get operations --scope {MOBILE_SCOPE}` shows whether its rollout "
                    "has failed. To deploy the service again, stop the platform and start it again."
                )

            for condition in mobile.get("status", {}).get("conditions", []):
                if (condition["type"], condition["status"]) == ("Updated", "False"):
                    raise RuntimeError(f"the mobile service has failed to start: {condition['reason']}")

            try:
                self.run("wait", "application", "mobile", "--scope", MOBILE_SCOPE, "--for=condition=Updated", "--timeout=10s")
                return
            except (RuntimeError, subprocess.TimeoutExpired) as error:
                logging.info("still waiting for the mobile service: %s", error)
                time.sleep(1)

    def token(self, subject, scopes, **claims):
        """A new access token of the bank with the list of OAuth `scopes`, and the token's lifetime in seconds."""
        options = [f"--oauth-scope={scope}" for scope in scopes]
        options += [f"--claim={name}={value}" for name, value in claims.items()]
        token = self.run("app-token", "bank", f"--subject={subject}", f"--ttl={TOKEN_TTL_S}s", *options)
        return token.strip(), TOKEN_TTL_S

    def customer_token(self, customer, scopes=CUSTOMER_SCOPES):
        """A token whose `scopes` apply only to this customer's accounts."""
        return self.token(customer, scopes, principal_type="customer")


class CachedToken:
    """Calls `issue` for a token, and again when half of that token's lifetime has passed."""

    def __init__(self, issue):
        self._issue = issue
        self._token = None
        self._renew_at = 0

    def __call__(self):
        if time.time() >= self._renew_at:
            self._token, lifetime_s = self._issue()
            self._renew_at = time.time() + lifetime_s / 2
        return self._token


class Gateways:
    """The gateways of all data centers. Requests go to one of them for as long as it responds."""

    def __init__(self, urls, ca_file):
        self.urls = urls
        self._current = 0
        self._pool = urllib3.PoolManager(ca_certs=str(ca_file), maxsize=8, timeout=TIMEOUT, retries=False)

    def prefer_next(self):
        """Sends the following requests to the next data center."""
        self._current = (self._current + 1) % len(self.urls)

    def request(self, method, path, headers=None, body=None):
        """Returns the first response of any gateway. The request may arrive twice, so a write must be idempotent."""
        first = self._current
        failure = "the manifest has none"
        for offset in range(len(self.urls)):
            index = (first + offset) % len(self.urls)
            try:
                response = self._pool.urlopen(method, self.urls[index] + path, headers=headers or {}, body=body, redirect=False)
            except urllib3.exceptions.HTTPError as error:
                failure = error
            else:
                self._current = index
                return response
        raise ConnectionError(f"no gateway responds: {failure}")

    def call(self, token, method, path, document=None, key=None):
        """Returns the JSON response. Repeats the request, with the same idempotency key, until it is decided."""
        body = None if document is None else json.dumps(document)
        deadline = time.monotonic() + PATIENCE_S
        while True:
            headers = {"Authorization": f"Bearer {token()}", "Content-Type": "application/json"}
            response = self.request(method, path, headers | ({"Idempotency-Key": key} if key else {}), body)
            if response.status < 300:
                return json.loads(response.data)

            is_undecided = response.status == 429 or response.status >= 500
            if not is_undecided or time.monotonic() > deadline:
                raise Refused(method, path, json.loads(response.data))
            time.sleep(1)
