"""The provider's settings, and the kinds that it offers."""

import importlib.resources
import json
import os
import pathlib

from tf import iface, runner, types
from tf.schema import Attribute, Schema

from .api import Api, ProviderError
from .fields import Field, is_known
from .resource import Resource

# By the name of a resource type, its plural in the API and the schema of its spec.
KINDS = {
    "project": ("projects", "ProjectSpec"),
    "environment": ("environments", "EnvironmentSpec"),
    "network": ("networks", "NetworkSpec"),
    "machine": ("machines", "MachineSpec"),
    "volume": ("volumes", "VolumeSpec"),
    "flow_rule": ("flowrules", "FlowRuleSpec"),
    "floating_address": ("floatingaddresses", "FloatingAddressSpec"),
    "load_balancer": ("loadbalancers", "LoadBalancerSpec"),
    "config": ("configs", "ConfigSpec"),
    "secret": ("secrets", "SecretSpec"),
}
SENSITIVE = {"secret": ("secrets",)}
DEFAULT_TIMEOUT_S = 1200
SETTINGS = [
    Attribute("endpoint", types.String(), "The console's URL. By default that of `dujiang login`.", optional=True),
    Attribute("token", types.String(), "An access token. By default that of `dujiang login` at this endpoint.", optional=True, sensitive=True),
    Attribute("ca_file", types.String(), "The CAs of the console's certificate. By default the system's.", optional=True),
    Attribute("timeout_s", types.Number(), f"Limits each wait for an approval or a change. By default {DEFAULT_TIMEOUT_S}.", optional=True),
]


def credentials(endpoint, token):
    """Completes the settings from the CLI's current context, whose token goes to no other endpoint."""
    if endpoint and token:
        return endpoint, token.strip()

    file = pathlib.Path(os.environ.get("XDG_CONFIG_HOME") or pathlib.Path.home() / ".config", "dujiang/contexts.json")
    saved = json.loads(file.read_text()) if file.exists() else {}
    login = saved.get("contexts", {}).get(saved.get("current"), {}).get("login")
    if token or not login or endpoint not in (None, login["console"]):
        raise ProviderError("run `dujiang login` at this endpoint, or set both `endpoint` and `token`")
    return login["console"], login["token"]


class Provider(iface.Provider):
    api = None

    def full_name(self):
        return "localhost/dujiang/dujiang"

    def get_model_prefix(self):
        return "dujiang_"

    def get_provider_schema(self, diagnostics):
        return Schema(SETTINGS)

    def validate_config(self, diagnostics, config):
        """Credentials can come from the CLI, which only `configure_provider` reads."""

    def configure_provider(self, diagnostics, config):
        timeout_s = DEFAULT_TIMEOUT_S if config["timeout_s"] is None else config["timeout_s"]
        try:
            if not is_known(config):
                raise ProviderError("its settings must be known before the apply")
            self.api = Api(*credentials(config["endpoint"], config["token"]), config["ca_file"], timeout_s)
        except (ProviderError, OSError, ValueError) as error:
            diagnostics.add_error("Cannot configure the provider", str(error))

    def get_data_sources(self):
        return []

    def get_resources(self):
        # OpenTofu asks for the schemas before it provides credentials, so the build includes the API's document.
        document = importlib.resources.files(__package__).joinpath("openapi.json").read_bytes()
        components = json.loads(document)["components"]["schemas"]

        resources = []
        for name, (plural, spec) in KINDS.items():
            kind = {"type_name": name, "plural": plural, "spec": Field(components[spec], components), "sensitive": SENSITIVE.get(name, ())}
            resources.append(type(name, (Resource,), kind))
        return resources


def main():
    runner.run_provider(Provider())
