"""Derives OpenTofu's attributes from the API's JSON Schemas, and converts values between the two."""

import json

from msgpack import ExtType
from tf import schema, types
from tf.gen import tfplugin_pb2 as protocol

SCALARS = {"string": "string", "integer": "number", "number": "number", "boolean": "bool"}


class Field(types.TfType):
    """The type of one JSON Schema. `shape` is "object", "list", "set", "map", or the name of a scalar type."""

    def __init__(self, definition, components):
        self.description = None
        while True:
            self.description = self.description or definition.get("description")
            if "$ref" in definition:
                definition = components[definition["$ref"].rpartition("/")[2]]
            elif "oneOf" in definition:
                # Only a nullable value has an equivalent. Any other union fails the build.
                (definition,) = [variant for variant in definition["oneOf"] if variant.get("type") != "null"]
            else:
                break

        self.required = definition.get("required", [])
        self.members = {name: Field(member, components) for name, member in definition.get("properties", {}).items()}
        element = definition.get("items") or definition.get("additionalProperties")
        self.element = Field(element, components) if element else None

        json_type = definition["type"][0] if isinstance(definition["type"], list) else definition["type"]
        if json_type == "array":
            self.shape = "set" if definition.get("uniqueItems") else "list"
        elif json_type == "object":
            self.shape = "map" if element else "object"
        else:
            self.shape = SCALARS[json_type]

    def encode(self, value):
        return value

    def decode(self, value):
        return value

    def tf_type(self):
        return json.dumps([self.shape, json.loads(self.element.tf_type())] if self.element else self.shape).encode()

    def attributes(self, sensitive=()):
        """The members of an object."""
        return [
            Attribute(name, member, member.description, required=name in self.required, optional=name not in self.required, sensitive=name in sensitive)
            for name, member in self.members.items()
        ]

    def from_api(self, value, id_suffix):
        """Gives each object exactly its members, and turns the ids that end with `id_suffix` back into names."""
        if value is None:
            return None
        if self.shape == "object":
            return {name: member.from_api(value.get(name), id_suffix) for name, member in self.members.items()}
        if self.shape == "map":
            return {key: self.element.from_api(item, "") for key, item in value.items()}
        if self.element:
            return [self.element.from_api(item, id_suffix) for item in value]
        return value.removesuffix(id_suffix) if self.shape == "string" else value


class Attribute(schema.Attribute):
    """Adds the nested attributes of protocol 6, whose members can be optional."""

    def to_pb(self):
        nested = self.type.element or self.type
        if nested.shape != "object":
            return super().to_pb()

        members = [attribute.to_pb() for attribute in nested.attributes()]
        nesting = self.type.shape.upper() if self.type.element else "SINGLE"
        return protocol.Schema.Attribute(
            name=self.name,
            description=self.description,
            required=self.required,
            optional=self.optional,
            sensitive=self.sensitive,
            nested_type=protocol.Schema.Object(attributes=members, nesting=nesting),
        )


def to_api(value):
    """Omits nulls, so that the API's defaults apply."""
    if isinstance(value, dict):
        return {key: to_api(item) for key, item in value.items() if item is not None}
    return [to_api(item) for item in value] if isinstance(value, list) else value


def is_known(value):
    """Whether no part of a planned value is known only after the apply."""
    if isinstance(value, dict):
        return all(map(is_known, value.values()))
    if isinstance(value, list):
        return all(map(is_known, value))
    return value is not types.Unknown and not isinstance(value, ExtType)
