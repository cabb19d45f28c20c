"""The client of the resource API. A write returns only once it has taken effect, which may need an approval."""

import http.client
import ipaddress
import json
import ssl
import time
from urllib.parse import quote, urlencode, urlsplit

REQUEST_TIMEOUT_S = 30
POLL_S = 0.5
READ_ATTEMPTS = 20
FINISHED = ("succeeded", "failed", "rejected", "cancelled")


class ProviderError(Exception):
    """A failure that is shown to the user."""


class Unavailable(ProviderError):
    """The API gave no final response."""


class Problem(ProviderError):
    """The API has rejected a request (RFC 9457)."""

    def __init__(self, status, body):
        super().__init__(f"{body.get('detail')} ({body.get('code')})")
        self.status = status
        self.errors = body.get("errors", [])


def is_loopback(host):
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def location(plural, scope, name, **query):
    """The path and the query of a resource."""
    return f"/v1/{plural}/{quote(name, safe='')}?{urlencode({'scope': scope, **query})}"


class Api:
    """One user's access to one platform. It follows no redirect, so the token reaches no other server."""

    def __init__(self, endpoint, token, ca_file, timeout_s):
        self._url = urlsplit(endpoint)
        if self._url.scheme != "https" and not is_loopback(self._url.hostname):
            raise ProviderError(f"{endpoint} would receive the token unencrypted; use https")

        self._tls = ssl.create_default_context(cafile=ca_file)
        self._token = token
        self.timeout_s = timeout_s

    def send(self, method, path, body=None, headers=None):
        """Returns the response's JSON, or None if it is empty. Raises Problem or Unavailable."""
        if self._url.scheme == "https":
            connection = http.client.HTTPSConnection(self._url.netloc, timeout=REQUEST_TIMEOUT_S, context=self._tls)
        else:
            connection = http.client.HTTPConnection(self._url.netloc, timeout=REQUEST_TIMEOUT_S)

        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json", **(headers or {})}
        outcome = "failed" if method == "GET" else "has an unknown outcome"
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            content = json.loads(response.read() or "null")
        except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
            raise Unavailable(f"{method} {path} {outcome}: {error}") from error
        finally:
            connection.close()

        if response.status < 300:
            return content
        # A proxy's 404 does not mean that a resource is gone.
        if response.status >= 500 or response.status == 429 or response.getheader("Content-Type") != "application/problem+json":
            raise Unavailable(f"{method} {path} {outcome}: status {response.status}, {content}")
        raise Problem(response.status, content)

    def get(self, path):
        """Returns a resource, or None if it does not exist. Outlasts a change of leader."""
        for remaining in reversed(range(READ_ATTEMPTS)):
            try:
                return self.send("GET", path)
            except Problem as problem:
                if problem.status == 404:
                    return None
                raise
            except Unavailable:
                if not remaining:
                    raise
                time.sleep(POLL_S)

    def poll(self, path, is_final):
        """Returns the first version of a resource that `is_final` accepts, or the last one before the timeout."""
        deadline = time.monotonic() + self.timeout_s
        while not is_final(resource := self.get(path)) and time.monotonic() < deadline:
            time.sleep(POLL_S)
        return resource

    def write(self, method, path, body, headers):
        """Returns the written resource, or None after an approval or a completed deletion."""
        response = self.send(method, path, body, headers)
        if not response or response["kind"] != "Operation":
            return response

        self._await_approval(response["metadata"])
        return None

    def _await_approval(self, metadata):
        """Withdraws the request at the timeout. Approved later, it would make a change that no state records."""
        name = metadata["name"]
        path = f"/v1/operations/{metadata.get('id', name)}"
        operation = self.poll(path, lambda found: not found or found["status"]["state"] in FINISHED)
        if operation and operation["status"]["state"] == "awaiting":
            try:
                self.send("POST", f"{path}/reject")
            except Problem:
                pass  # It may just have been approved, which the next read shows.
            operation = self.get(path)

        state = operation["status"]["state"] if operation else "missing"
        if state == "cancelled":
            raise ProviderError(f"{name} was not approved and is cancelled; apply again, and have it approved within {self.timeout_s} s")
        if state not in FINISHED:
            raise ProviderError(f"{name} is {state} and may still take effect; see `dujiang operation watch {name}`")
        if state != "succeeded":
            raise ProviderError(f"{name} has ended as {state}: {operation['status']['events'][-1]['reason']}")
