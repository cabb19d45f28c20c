"""Encodes small OTLP export requests, with the field numbers of OpenTelemetry's protocol definitions."""

import struct
import time

FIXED_64, LENGTH_DELIMITED = 1, 2


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    """Encodes an integer as fixed64, and text or bytes with their length."""
    if isinstance(value, int):
        return varint(number << 3 | FIXED_64) + struct.pack("<Q", value)

    data = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | LENGTH_DELIMITED) + varint(len(data)) + data


def attributes(number, values):
    return b"".join(field(number, field(1, key) + field(2, field(1, value))) for key, value in values.items())


def span(traceparent, name, values):
    """A span of one millisecond below the span in `traceparent`."""
    _, trace, parent, _ = traceparent.split("-")
    ids = field(1, bytes.fromhex(trace)) + field(2, b"\x01" * 8) + field(4, bytes.fromhex(parent))
    end = time.time_ns()
    return ids + field(5, name) + field(7, end - 1_000_000) + field(8, end) + attributes(9, values)


def gauge(name, value, labels):
    point = field(6, value) + attributes(7, labels)
    return field(1, name) + field(5, field(1, point))


def request(service, *items):
    """A request with spans or with metrics, whose resource claims to be `service`."""
    resource = attributes(1, {"service.name": service})
    scope = b"".join(field(2, item) for item in items)
    return field(1, field(1, resource) + field(2, scope))
