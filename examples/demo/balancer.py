"""The mobile bank's one address, which stands in for a bank's global load balancer.

Each data center has its own DMZ gateway, whose certificate a browser does not trust. This site is plain HTTP on a loopback
address. It verifies the gateways' certificates itself, and changes to another gateway when a data center is lost.
"""

import dataclasses

import flask

REQUEST_HEADERS = ("Accept-Language", "Authorization", "Content-Type", "Cookie", "Idempotency-Key")
# These describe one connection, or the body as it was sent on that connection (RFC 9110, section 7.6.1).
HOP_HEADERS = {"connection", "keep-alive", "transfer-encoding", "content-length"}
BODY_BYTES_MAX = 1 << 16


@dataclasses.dataclass
class Progress:
    """How far the demonstration's setup has come."""

    days_booked: int = 0
    days: int = 0
    error: str = ""
    is_done: bool = False

    def advance(self, days_booked, days):
        self.days_booked = days_booked
        self.days = days
        self.error = ""


def create_app(dmz, progress):
    app = flask.Flask(__name__, static_folder=None)
    app.config["MAX_CONTENT_LENGTH"] = BODY_BYTES_MAX

    @app.get("/")
    def home():
        return flask.redirect("/mobile/")

    # Other applications share the gateways' address. Forwarding only this prefix keeps them away from the session cookie.
    @app.route("/mobile/", methods=["GET", "POST"])
    @app.route("/mobile/<path:_path>", methods=["GET", "POST"])
    def forward(_path=""):
        request = flask.request
        if not progress.is_done:
            is_chinese = request.accept_languages.best_match(["en", "zh"]) == "zh"
            return flask.render_template("preparing.html", progress=progress, zh=is_chinese), 503, {"Refresh": "2"}

        headers = {name: request.headers[name] for name in REQUEST_HEADERS if name in request.headers}
        try:
            response = dmz.request(request.method, request.environ["REQUEST_URI"], headers, request.get_data() or None)
        except ConnectionError as error:
            return {"status": 502, "code": "demo.no_gateway", "detail": str(error)}, 502
        return response.data, response.status, [header for header in response.headers.items() if header[0].lower() not in HOP_HEADERS]

    return app
