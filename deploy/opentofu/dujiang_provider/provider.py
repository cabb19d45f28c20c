"""The provider's settings, and the kinds that it offers."""

import importlib.resources
import json
import os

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
    Attribute("endpoint", types.String(), "The console's URL. By default `DUJIANG_ENDPOINT`.", optional=True),
    Attribute("token", types.String(), "An access token. By default `DUJIANG_TOKEN`.", optional=True, sensitive=True),
    Attribute("ca_file", types.String(), "The CAs of the console's certificate. By default the system's.", optional=True),
    Attribute("timeout_s", types.Number(), f"Limits each wait for an approval or a change. By default {DEFAULT_TIMEOUT_S}.", optional=True),
]


class Provider(iface.Provider):
    api = None

    def full_name(self):
        return "localhost/dujiang/dujiang"

    def get_model_prefix(self):
        return "dujiang_"

    def get_provider_schema(self, diagnostics):
        return Schema(SETTINGS)

    def validate_config(self, diagnostics, config):
        """Any setting can come from the environment, which only `configure_provider` reads."""

    def configure_provider(self, diagnostics, config):
        endpoint = config["endpoint"] or os.environ.get("DUJIANG_ENDPOINT")
        token = config["token"] or os.environ.get("DUJIANG_TOKEN")
        timeout_s = DEFAULT_TIMEOUT_S if config["timeout_s"] is None else config["timeout_s"]
        try:
            if not (endpoint and token and is_known(config)):
                raise ProviderError("set `endpoint` and `token` to values that are known before the apply")
            self.api = Api(endpoint, token.strip(), config["ca_file"], timeout_s)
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
