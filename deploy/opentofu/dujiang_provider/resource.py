"""The lifecycle that all kinds share.

The API adds defaults, replaces names by ids and encrypts secrets, so a stored field can differ from the configured one. The state
therefore has a digest of each stored field, and a field has drifted if its digest has changed.
"""

import contextlib
import hashlib
import json

from tf import iface, types
from tf.schema import Attribute, Schema

from .api import Problem, ProviderError, location
from .fields import Field, is_known, to_api

CONFLICT_ATTEMPTS = 5
PRECONDITION_FAILED = 412
COMMON_ATTRIBUTES = [
    Attribute("name", types.String(), "Unique within the scope.", required=True, requires_replace=True),
    Attribute("scope", types.String(), "The tenant, project or environment that owns it.", required=True, requires_replace=True),
    Attribute("cascade", types.Bool(), "Lets a deletion include parts that OpenTofu does not manage.", optional=True),
    Attribute("id", types.String(), "`SCOPE/NAME`. That of a project or an environment is the scope of its contents.", computed=True),
    Attribute("uid", types.String(), "Distinguishes it from other resources that have had its name.", computed=True),
    Attribute("status", types.Map(types.String()), "The text fields of its status, such as `address`.", computed=True),
    Attribute("digests", types.Map(types.String()), "By which the provider detects drift. Hidden only to keep plans short.", computed=True, sensitive=True),
]


@contextlib.contextmanager
def reporting(context, action):
    """Turns an error into a diagnostic. The caller then returns the state that still holds."""
    try:
        yield
    except ProviderError as error:
        context.diagnostics.add_error(f"Cannot {action} {context.type_name}", str(error))


def digests(document, names):
    return {name: hashlib.sha256(json.dumps(document["spec"].get(name), sort_keys=True).encode()).hexdigest()[:16] for name in names}


def status_of(document):
    return {name: value for name, value in document["status"].items() if isinstance(value, str)}


def is_deleted(document):
    """Whether the deletion has taken effect. The resource may still be retained."""
    if document is None:
        return True

    state = document["status"].get("state")
    return state == "deleted" if state else "deleted_at" in document["metadata"]


def obstacle(document):
    """Why a resource is not ready, or None."""
    if is_deleted(document):
        return "it has been deleted"

    conditions = document["status"].get("conditions", [])
    return next((condition["reason"] for condition in conditions if condition["type"] == "Ready" and condition["status"] != "True"), None)


class Resource(iface.Resource):
    """A subclass for each kind sets the four attributes."""

    type_name: str
    plural: str
    spec: Field
    sensitive: tuple

    def __init__(self, provider):
        self._api = provider.api

    @classmethod
    def get_name(cls):
        return cls.type_name

    @classmethod
    def get_schema(cls):
        return Schema(COMMON_ATTRIBUTES + cls.spec.attributes(cls.sensitive), description=cls.spec.description)

    def upgrade(self, context, version, old):
        """Adds the fields that the API has gained since the state was written. The library calls it for every state."""
        return {attribute.name: old.get(attribute.name) for attribute in self.get_schema().attributes}

    def create(self, context, planned):
        state = None
        with reporting(context, "create"):
            path = self._path(planned)
            if existing := self._api.get(path):
                remedy = "choose another name, or undelete and import it" if is_deleted(existing) else "import it"
                raise ProviderError(f"the name {planned['name']} is taken; {remedy}")

            spec = to_api({name: planned[name] for name in self.spec.members})
            body = {"metadata": {"scope": planned["scope"]}, "spec": spec}
            document = self._api.write("PUT", path, body, {"If-None-Match": "*"}) or self._require(planned)
            state = self._state(planned, document, digests(document, self.spec.members))
            self._await_ready(state, "; to keep it, run `tofu untaint`")
        return state

    def read(self, context, current):
        with reporting(context, "read"):
            document = self._find(current)
            if is_deleted(document):
                return None

            if "deleted_at" in document["metadata"]:
                context.diagnostics.add_warning(f"{current['id']} is being deleted")
            elif reason := obstacle(document):
                context.diagnostics.add_warning(f"{current['id']} is not ready", reason)
            return self._refreshed(current, document)
        return current

    def plan(self, context, current, planned):
        changed = self._changed(current, planned)
        if not changed or context.changed_fields & {"name", "scope"}:
            return planned

        with reporting(context, "change"):
            known = {name: value for name, value in changed.items() if is_known(value)}
            try:
                if self._dry_run(current, self._require(current)["spec"] | known)["kind"] == "Operation":
                    context.diagnostics.add_warning(f"The change of {current['id']} needs approval")
            except Problem as problem:
                # A replacement would delete the resource, and then find its name still taken.
                if any("cannot change" in error["message"] for error in problem.errors):
                    raise
                context.diagnostics.add_warning(f"The change of {current['id']} fails unless another change permits it", str(problem))
        return planned | {"status": types.Unknown, "digests": types.Unknown}

    def update(self, context, current, planned):
        changed = self._changed(current, planned)
        if not changed:
            return current | {"cascade": planned["cascade"]}

        state = current
        with reporting(context, "update"):
            document = self._modify("PUT", current, changed) or self._require(current)
            # The other fields keep their digests, so that a change since the plan still shows as drift.
            state = self._state(planned, document, current["digests"] | digests(document, changed))
            self._await_ready(state)
        return state

    def delete(self, context, current):
        with reporting(context, "delete"):
            document = self._find(current)
            if not is_deleted(document) and "deleted_at" not in document["metadata"]:
                if not current["cascade"]:
                    self._require_no_parts(current)
                self._modify("DELETE", current, None, cascade="true")

            document = document and self._api.poll(self._path(current), is_deleted)
            if not is_deleted(document):
                raise ProviderError(f"{current['id']} is still {document['status'].get('state', 'present')}; the platform keeps trying")
            if document:
                detail = f"{current['id']} keeps its name, data and quota until it is purged. Until then, `dujiang undelete` restores it."
                context.diagnostics.add_warning("Deleted, but retained", detail)
            return None
        return current

    def import_(self, context, id):
        with reporting(context, "import"):
            scope, _, name = id.rpartition("/")
            state = {"scope": scope, "name": name, "cascade": None, "uid": None, "digests": {}}
            document = self._find(state) if scope and name else None
            if is_deleted(document) or document["metadata"]["scope"] != scope:
                raise ProviderError(f"{id} does not exist; an ID has the form SCOPE/NAME")

            defaults = [field for field in self.spec.members if self._is_default(state, document, field)]
            return self._refreshed(state, document) | dict.fromkeys(defaults)
        return None

    def _path(self, state, **query):
        return location(self.plural, state["scope"], state["name"], **query)

    def _find(self, state):
        """The stored resource, unless another has taken its name."""
        document = self._api.get(self._path(state))
        is_other = document and isinstance(state["uid"], str) and document["metadata"]["uid"] != state["uid"]
        return None if is_other else document

    def _require(self, state):
        if document := self._find(state):
            return document
        raise ProviderError(f"{state['name']} no longer exists; plan again")

    def _require_no_parts(self, state):
        """The API's own check would also count the parts that are deleted and retained."""
        dependents = self._api.get(self._path(state).replace("?", "/dependents?")) or {"parts": []}
        scope = state["id"] if self.plural == "environments" else state["scope"]
        for part in dependents["parts"]:
            plural, _, name = part.partition("/")
            document = self._api.get(location(plural, scope, name))
            if document and "deleted_at" not in document["metadata"]:
                raise ProviderError(f"{part} would be deleted with {state['id']}; delete it first, or apply `cascade = true`")

    def _changed(self, current, planned):
        return {name: planned[name] for name in self.spec.members if planned[name] != current[name]}

    def _dry_run(self, state, spec):
        return self._api.send("PUT", self._path(state, dry_run="true"), {"spec": to_api(spec)})

    def _is_default(self, state, document, name):
        """Whether the API would store the same without this field. The schemas lack most defaults."""
        if name in self.spec.required or name not in document["spec"]:
            return False
        try:
            return self._dry_run(state, document["spec"] | {name: None})["spec"] == document["spec"]
        except Problem:
            return False

    def _modify(self, method, state, changed, **query):
        """Writes the revision that it has read, and so keeps the fields that this version of the provider does not know."""
        for remaining in reversed(range(CONFLICT_ATTEMPTS)):
            document = self._require(state)
            body = changed and {"spec": to_api(document["spec"] | changed)}
            try:
                return self._api.write(method, self._path(state, **query), body, {"If-Match": f'"{document["metadata"]["revision"]}"'})
            except Problem as problem:
                if problem.status != PRECONDITION_FAILED or not remaining:
                    raise

    def _await_ready(self, state, remedy=""):
        """Updates the status in `state`, also if it fails."""
        document = self._api.poll(self._path(state), lambda found: is_deleted(found) or not obstacle(found))
        if document:
            state["status"] = status_of(document)
        if reason := obstacle(document):
            raise ProviderError(f"{state['id']} is not ready: {reason}{remedy}")

    def _refreshed(self, state, document):
        metadata = document["metadata"]
        stored = self.spec.from_api(document["spec"], metadata.get("id", "").removeprefix(metadata["name"]))
        observed = digests(document, stored)
        drifted = {name: value for name, value in stored.items() if observed[name] != state["digests"].get(name)}
        return self._state(state | drifted, document, observed)

    @staticmethod
    def _state(values, document, field_digests):
        identity = {"id": f"{values['scope']}/{values['name']}", "uid": document["metadata"]["uid"]}
        return values | identity | {"status": status_of(document), "digests": field_digests}
