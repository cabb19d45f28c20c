"""Renders the ledger benchmark's results as Markdown and SVG."""

import json
import math
import statistics

from ledger import cpu

# These runs have no distance.
PARTS = [part for part in cpu.PARTS if part != "delay"]
COLOURS = ("#2a6f97", "#e07a1f", "#5c946e", "#8e6c8a", "#c9a227", "#777777")


def page(result):
    """All parts that were measured, as one page."""
    lines = ["# ledger", ""]
    for part, write in (("rates", rates), ("growth", growth)):
        if part in result:
            lines += [*write(result[part]), ""]
    return "\n".join(lines)


def table(head, rows):
    """A Markdown table."""
    return ["| " + " | ".join(map(str, row)) + " |" for row in [head, ["---"] * len(head), *rows]]


def rates(result):
    """Throughput against baselines and targets."""
    rows = [["pgbench TPC-B", f"{result['medians']['pgbench']:.0f}", "", "", "", ""]]
    for measurement in result["measurements"]:
        rows.append([measurement["name"], measurement["value"], measurement["baseline"] or "", measurement["ratio"] or "", measurement["target"],
                     {True: "yes", False: "NO", None: ""}[measurement["met"]]])
    lines = ["## One unit", "", result["machine"], "", "![rates](ledger.svg)", ""]
    lines += table(["measurement", "median", "baseline", "ratio", "target", "met"], rows)
    lines += ["", "CPU time of one operation in microseconds, by process:", "", "![CPU time](ledger-cpu.svg)", ""]
    cost = result["cpu"]
    lines += table(["", *PARTS, "all"], [[name, *(each[part] for part in PARTS), round(sum(each.values()), 1)] for name, each in cost.items()])
    lines += ["", "Settings of both sides:", ""]
    lines += table(["setting", "value"], result["settings"].items())
    return [*lines, "", "Every round:", "", "```json", json.dumps(result["runs"], indent=1), "```"]


def growth(result):
    """Throughput by number of accounts."""
    kinds = list(result["sizes"][0]["rates"])
    rows = [[f"{size['accounts']:,}", size["seed_s"], *(f"{size['rates'][kind]:.0f}" for kind in kinds)]
            for size in result["sizes"]]
    minimum = [f"{min(size['rates'][kind] for size in result['sizes']) / result['sizes'][0]['rates'][kind]:.2f}" for kind in kinds]
    lines = ["## Growth", "", result["machine"], "", "![growth](ledger-growth.svg)", "",
             "Per second; the last row is the lowest rate relative to that with the fewest accounts (target: 0.8).", ""]
    return lines + table(["accounts", "seconds to seed", *kinds], [*rows, ["", "", *minimum]])


def plots(result):
    """SVG documents by file name."""
    found = {}
    if "rates" in result:
        found["ledger.svg"] = bars({name: [values] for name, values in result["rates"]["runs"].items() if "ms" not in name}, "/s")
        found["ledger-cpu.svg"] = stacks(result["rates"]["cpu"])
    if "growth" in result:
        found["ledger-growth.svg"] = curves(result["growth"]["sizes"])
    return found


def svg(width, height, lines):
    """An SVG document."""
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="13">'
    return "\n".join([head, f'<rect width="{width}" height="{height}" fill="white"/>', *lines, "</svg>", ""])


def bars(runs, unit):
    """Medians, with every round as a dot."""
    left, height, width = 250, 34, 760
    scale = (width - left - 90) / max(max(values) for [values] in runs.values())
    lines = []
    for index, (name, [values]) in enumerate(runs.items()):
        y, middle = 10 + index * height, statistics.median(values)
        lines.append(f'<text x="{left - 8}" y="{y + 17}" text-anchor="end">{name}</text>')
        colour = "#999999" if name == "pgbench" else COLOURS[0]
        lines.append(f'<rect x="{left}" y="{y + 4}" width="{middle * scale:.1f}" height="18" fill="{colour}"/>')
        lines += [f'<circle cx="{left + value * scale:.1f}" cy="{y + 13}" r="3" fill="{COLOURS[1]}"/>' for value in values]
        lines.append(f'<text x="{left + max(values) * scale + 10:.1f}" y="{y + 17}">{middle:,.0f}{unit}</text>')
    return svg(width, height * len(runs) + 20, lines)


def stacks(cost):
    """Stacked bars of CPU time by component."""
    left, height, width = 250, 34, 760
    scale = (width - left - 90) / max(sum(each.values()) for each in cost.values())
    lines = []
    for index, (name, each) in enumerate(cost.items()):
        x, y = left, 10 + index * height
        lines.append(f'<text x="{left - 8}" y="{y + 17}" text-anchor="end">{name}</text>')
        for part, colour in zip(PARTS, COLOURS):
            lines.append(f'<rect x="{x:.1f}" y="{y + 4}" width="{each[part] * scale:.1f}" height="18" fill="{colour}"/>')
            x += each[part] * scale
        lines.append(f'<text x="{x + 8:.1f}" y="{y + 17}">{sum(each.values()):.0f} µs</text>')
    y = 10 + len(cost) * height
    for index, (part, colour) in enumerate(zip(PARTS, COLOURS)):
        x = left + index * 82
        lines.append(f'<rect x="{x}" y="{y + 6}" width="10" height="10" fill="{colour}"/><text x="{x + 14}" y="{y + 16}">{part}</text>')
    return svg(width, y + 30, lines)


def curves(sizes):
    """Throughput by number of accounts, relative to the smallest size."""
    width, height, left, bottom = 620, 300, 60, 250
    first, last = (math.log10(sizes[at]["accounts"]) for at in (0, -1))
    place = lambda size: left + (math.log10(size["accounts"]) - first) / max(last - first, 1e-9) * (width - left - 170)
    lines = []
    for part in (0, 0.2, 0.4, 0.6, 0.8, 1.0, 1.2):
        y = bottom - part * 190
        lines.append(f'<line x1="{left}" x2="{width - 150}" y1="{y}" y2="{y}" stroke="{"#c0392b" if part == 0.8 else "#dddddd"}"/>')
        lines.append(f'<text x="{left - 8}" y="{y + 4}" text-anchor="end">{part:.0%}</text>')
    for size in sizes:
        lines.append(f'<text x="{place(size):.0f}" y="{bottom + 20}" text-anchor="middle">{size["accounts"]:,}</text>')
    for colour, (kind, base) in zip(COLOURS, sizes[0]["rates"].items()):
        at = [(place(size), bottom - min(size["rates"][kind] / base, 1.3) * 190) for size in sizes]
        lines.append(f'<polyline points="{" ".join(f"{x:.0f},{y:.0f}" for x, y in at)}" fill="none" stroke="{colour}" stroke-width="2"/>')
        lines += [f'<circle cx="{x:.0f}" cy="{y:.0f}" r="4" fill="{colour}"/>' for x, y in at]
        lines.append(f'<text x="{width - 140}" y="{at[-1][1] + 4:.0f}" fill="{colour}">{kind}</text>')
    return svg(width, height, lines)
