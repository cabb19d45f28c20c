"""Runs the control plane with simulated fleets of growing size (tests/harness), and plots the results."""

import json
import math
import subprocess

from dujiang import RELEASE

COLOR = "#2a6f97"
SIZES = (10, 100, 1000)
PANELS = {"server_millicores": "CPU (millicores)", "server_peak_mib": "Peak memory (MiB)", "api_p99_ms": "API p99 (ms)",
          "decided_s": "All failovers decided (s)"}


def run(scenario):
    """Runs a number of hosts, or one scenario of admission, against a new control server."""
    return json.loads(subprocess.run([RELEASE / "fleet", RELEASE / "dujiang", str(scenario)], check=True, stdout=subprocess.PIPE).stdout)


def measure():
    """Returns the measurements of each size."""
    return [{"hosts": hosts, **run(hosts)} for hosts in SIZES]


def plot(sizes):
    """One panel per metric, with a logarithmic axis of hosts."""
    lines = []
    for index, (metric, title) in enumerate(PANELS.items()):
        left, top = 240 * index + 40, max(size[metric] for size in sizes)
        points = [(left + 80 * math.log10(size["hosts"] / SIZES[0]), 180 - 120 * size[metric] / top, size) for size in sizes]
        path = " ".join(f"{x:.0f},{y:.0f}" for x, y, _ in points)
        lines += [f'<text x="{left + 80}" y="20" text-anchor="middle" font-weight="bold">{title}</text>',
                  f'<text x="{left + 80}" y="220" text-anchor="middle">hosts and units</text>',
                  f'<line x1="{left - 10}" x2="{left + 170}" y1="180" y2="180" stroke="#999999"/>',
                  f'<polyline points="{path}" fill="none" stroke="{COLOR}" stroke-width="2"/>']
        for x, y, size in points:
            lines += [f'<circle cx="{x:.0f}" cy="{y:.0f}" r="4" fill="{COLOR}"/>',
                      f'<text x="{x:.0f}" y="{y - 10:.0f}" text-anchor="middle">{size[metric]:.3g}</text>',
                      f'<text x="{x:.0f}" y="200" text-anchor="middle">{size["hosts"]:,}</text>']
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{240 * len(PANELS)}" height="235" font-family="sans-serif" font-size="13">'
    return "\n".join([head, '<rect width="100%" height="100%" fill="white"/>', *lines, "</svg>", ""])
