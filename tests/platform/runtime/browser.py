"""A client that treats cookies, redirects and forms as a browser does. It never repeats a request."""

import html.parser
import http.cookiejar
import json
import urllib.error
import urllib.parse
import urllib.request
import uuid
from typing import NamedTuple

import clients

ERROR_EXCERPT_BYTES = 500


class Page(NamedTuple):
    """A successful response. `url` is the address after any redirects."""

    url: str
    content: bytes

    @property
    def text(self):
        return self.content.decode()

    def json(self):
        return json.loads(self.content)


class HiddenFields(html.parser.HTMLParser):
    """The hidden inputs of a page, such as its CSRF token."""

    def __init__(self, page):
        super().__init__()
        self.values = {}
        self.feed(page.text)

    def handle_starttag(self, tag, attributes):
        attributes = dict(attributes)
        if tag == "input" and attributes.get("type") == "hidden" and "name" in attributes:
            self.values[attributes["name"]] = attributes.get("value", "")


class GatewayHandler(urllib.request.HTTPSHandler):
    """Connects to one data center's gateway, and fails for a redirect to another origin."""

    # Precedes the default handler of plain HTTP.
    handler_order = 0

    def __init__(self, client, origin):
        super().__init__()
        self.client = client
        self.origin = origin

    def https_open(self, request):
        assert request.full_url.startswith(f"{self.origin}/"), f"redirected from {self.origin} to {request.full_url}"
        return self.do_open(lambda host, timeout: self.client.connect(), request)

    http_open = https_open


def multipart(fields, files):
    """The content type and body of a form (RFC 7578). `files` maps a field to a file's name and content."""
    boundary = uuid.uuid4().hex
    parts = [(f'name="{name}"', value.encode()) for name, value in fields.items()]
    parts += [(f'name="{name}"; filename="{filename}"', content) for name, (filename, content) in files.items()]

    body = b""
    for disposition, content in parts:
        body += f"--{boundary}\r\nContent-Disposition: form-data; {disposition}\r\n\r\n".encode() + content + b"\r\n"
    return f"multipart/form-data; boundary={boundary}", body + f"--{boundary}--\r\n".encode()


class Browser:
    """Visits one site through the gateway of `dc`. A response of 400 or above raises `AssertionError`."""

    def __init__(self, hostname, dc):
        self.client = clients.Client(hostname, dc)
        self.origin = f"https://{hostname}:{clients.PORT}"
        self.cookies = http.cookiejar.CookieJar()
        self.headers = {}
        self.opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}),
            urllib.request.HTTPCookieProcessor(self.cookies),
            GatewayHandler(self.client, self.origin),
        )

    def switch_to(self, dc):
        """Continues the session at another gateway, as after a change in DNS."""
        self.client.dc = dc
        return self

    def request(self, method, path, body=None, headers=None):
        request = urllib.request.Request(self.origin + path, body, {**self.headers, **(headers or {})}, method=method)
        try:
            with self.opener.open(request) as response:
                return Page(response.url, response.read())
        except urllib.error.HTTPError as error:
            with error:
                excerpt = error.read(ERROR_EXCERPT_BYTES).decode(errors="replace")
            raise AssertionError(f"{method} {path} via {self.client.dc}: {error.code} from {error.url}: {excerpt}") from None

    def get(self, path):
        return self.request("GET", path)

    def send_json(self, method, path, document):
        return self.request(method, path, json.dumps(document).encode(), {"Content-Type": "application/json"})

    def post(self, path, fields, files=None):
        if files:
            content_type, body = multipart(fields, files)
        else:
            content_type = "application/x-www-form-urlencoded"
            body = urllib.parse.urlencode(fields).encode()
        return self.request("POST", path, body, {"Content-Type": content_type, "Origin": self.origin, "Referer": self.origin + path})

    def submit(self, path, fields, files=None, *, leads_to):
        """Loads the form at `path` and submits it. A rejected form has status 200 too, so only the redirect shows success."""
        page = self.post(path, {**HiddenFields(self.get(path)).values, **fields}, files)
        assert page.url == self.origin + leads_to, f"the form {path} led to {page.url}, not to {leads_to}"
        return page
