"""What a user does in each of the existing applications in examples/."""

import abc
import base64
import random

PASSWORD = "correct horse battery staple"
UPLOAD_BYTES = 20_000
# A record with this prefix has a file that boto3 transfers in several parts.
LARGE = "large"
LARGE_UPLOAD_BYTES = 9 << 20


class Site(abc.ABC):
    """The account `user` in one application. Each method makes its requests with the given `Browser`."""

    # The directory in examples/, the name of the application, and the secrets that it needs.
    example = None
    name = None
    secrets = ["key"]

    def __init__(self, user):
        self.user = user

    @abc.abstractmethod
    def register(self, browser, execute):
        """Creates the account. `execute(*command)` runs a command with the application's bindings."""

    @abc.abstractmethod
    def sign_in(self, browser):
        """Starts a session."""

    @abc.abstractmethod
    def write(self, browser, text):
        """Returns once the application has acknowledged a new record."""

    @abc.abstractmethod
    def read(self, browser):
        """The texts of all records."""

    def check_uploads(self, browser, texts):
        """Checks the files that were uploaded with these records."""

    def pending_jobs(self, browser, texts):
        """Those of the records whose job has not run."""
        return []


class Django(Site):
    example = "django"
    name = "archive"
    secrets = ["key", "admin_password"]

    @staticmethod
    def upload_of(text):
        return random.Random(text).randbytes(LARGE_UPLOAD_BYTES if text.startswith(LARGE) else UPLOAD_BYTES)

    def register(self, browser, execute):
        options = ["--noinput", "--username", self.user, "--email", "clerk@example.com"]
        # An image has no jq.
        read = """python -c 'import json, sys; print(json.load(sys.stdin)["admin_password"])' < "$SECRETS_FILE" """
        execute("sh", "-c", f'DJANGO_SUPERUSER_PASSWORD=$({read}) python manage.py createsuperuser "$@"', "sh", *options)

    def sign_in(self, browser):
        browser.submit("/admin/login/?next=/admin/", {"username": self.user, "password": PASSWORD}, leads_to="/admin/")
        browser.get("/static/admin/css/base.css")

    def write(self, browser, text):
        form = "/admin/documents/document/add/"
        files = {"file": (f"{text}.bin", self.upload_of(text))}
        page = browser.submit(form, {"title": text, "_addanother": "1"}, files, leads_to=form)
        assert f"{text}</a>” was added successfully" in page.text, f"the admin did not confirm {text}"

    def documents(self, browser):
        page = browser.get("/documents/")
        assert page.url == f"{browser.origin}/documents/", "the session is lost"
        return page.json()["documents"]

    def read(self, browser):
        return [document["title"] for document in self.documents(browser)]

    def check_uploads(self, browser, texts):
        ids = {document["title"]: document["id"] for document in self.documents(browser)}
        for text in texts:
            assert browser.get(f"/documents/{ids[text]}/file").content == self.upload_of(text), f"the file of {text} differs"

    def pending_jobs(self, browser, texts):
        slugs = {document["title"]: document["slug"] for document in self.documents(browser)}
        return [text for text in texts if not slugs[text]]


class FormApi(Site):
    """The accounts of the Express and Spring examples."""

    def register(self, browser, execute):
        browser.post("/users", {"name": self.user, "password": PASSWORD})

    def sign_in(self, browser):
        browser.post("/sessions", {"name": self.user, "password": PASSWORD})
        assert [cookie.secure for cookie in browser.cookies] == [True], "the application does not know that the client uses TLS"


class Express(FormApi):
    example = "express"
    name = "notes"

    def write(self, browser, text):
        browser.post("/notes", {"text": text})

    def read(self, browser):
        return browser.get("/notes").json()


class Spring(FormApi):
    example = "spring"
    name = "orders"
    secrets = []

    def write(self, browser, text):
        browser.post("/orders", {"item": text})

    def read(self, browser):
        return browser.get("/orders").text.splitlines()


class Kinto(Site):
    """Each session has its own bucket, because Kinto rejects concurrent writes to one that get the same timestamp."""

    example = "kinto"
    name = "kinto"

    def __init__(self, user):
        super().__init__(user)
        self.collections = {}

    def register(self, browser, execute):
        browser.send_json("PUT", f"/v1/accounts/{self.user}", {"data": {"password": PASSWORD}})

    def sign_in(self, browser):
        browser.headers["Authorization"] = "Basic " + base64.b64encode(f"{self.user}:{PASSWORD}".encode()).decode()
        server = browser.get("/").json()
        assert server["user"]["id"] == f"account:{self.user}", server
        assert server["url"] == f"{browser.origin}/v1/", server

        bucket = f"/v1/buckets/{self.user}-{len(self.collections)}"
        self.collections[browser] = f"{bucket}/collections/tasks"
        browser.send_json("PUT", bucket, {})
        browser.send_json("PUT", self.collections[browser], {})

    def write(self, browser, text):
        browser.send_json("POST", f"{self.collections[browser]}/records", {"data": {"title": text}})

    def read(self, browser):
        pages = [browser.get(f"{collection}/records") for collection in self.collections.values()]
        return [record["title"] for page in pages for record in page.json()["data"]]


class IHateMoney(Site):
    """An account is a project, in which members share bills."""

    example = "ihatemoney"
    name = "ihatemoney"

    def register(self, browser, execute):
        browser.post("/api/projects", {"id": self.user, "name": self.user, "password": PASSWORD, "contact_email": "clerk@example.com"})
        browser.headers["Authorization"] = "Basic " + base64.b64encode(f"{self.user}:{PASSWORD}".encode()).decode()
        self.member = browser.post(f"/api/projects/{self.user}/members", {"name": "Zhang"}).json()

    def sign_in(self, browser):
        browser.submit(f"/authenticate?project_id={self.user}", {"id": self.user, "password": PASSWORD}, leads_to=f"/{self.user}/")

    def write(self, browser, text):
        bill = {"date": "2025-09-20", "what": text, "amount": "25.50", "original_currency": "XXX", "bill_type": "Expense"}
        browser.submit(f"/{self.user}/add", {**bill, "payer": self.member, "payed_for": self.member}, leads_to=f"/{self.user}/")

    def read(self, browser):
        return [bill["what"] for bill in browser.get(f"/{self.user}/export/bills.json").json()]
