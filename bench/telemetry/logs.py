"""Compares the log store with the Groonga full-text search engine on the same synthetic lines and queries.

Each query returns the newest 100 matches; results are medians of seven. Ingestion latency is then measured at 5,000 lines per second.
"""

import json
import shutil
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from dujiang import RELEASE

ROUNDS = 7

# Name, Dujiang query, Groonga query. Groonga stores labels as indexed columns.
QUERIES = [
    ("one line in a million", "divergence", "text:@divergence"),
    ("a term in two thirds of the lines", "post", "text:@post"),
    ("two terms without a common line", "posted post", "text:@posted + text:@post"),
    ("a field, a unit, a data center", "status=503 unit=unit-7 dc=guiyang-1",
     'status:503 + unit:unit-7 + dc:guiyang-1'),
    ("a phrase", '"refused transfer renewed lease"', 'text:@"refused transfer renewed lease"'),
    ("no filter", "", None),
]


def measure(lines, seconds):
    """Ingestion rate, disk usage and search latency of both systems, and Dujiang's ingestion latency."""
    run_example = lambda *words: json.loads(subprocess.check_output([RELEASE / "examples/measure", *map(str, words)]))
    with tempfile.TemporaryDirectory(prefix="dujiang-bench-") as temporary:
        directory = Path(temporary)
        written = directory / "lines"
        ours = run_example("fill", directory / "ours", lines, written)
        ours["searches"] = run_example("search", directory / "ours", *(ours for _, ours, _ in QUERIES))
        shutil.rmtree(directory / "ours")
        theirs = groonga(directory, written)
        written.unlink()
        followed = run_example("follow", directory / "followed", seconds)
    queries = [{"query": name, "ours_ms": our["ms"], "ours_worst_ms": our["worst_ms"], "peer_ms": their["ms"],
                  "peer_worst_ms": their["worst_ms"], "found": our["found"], "peer_found": their["found"]}
                 for (name, _, _), our, their in zip(QUERIES, ours.pop("searches"), theirs.pop("searches"))]
    return {"queries": queries, "filled": ours, "peer_filled": theirs, "followed": followed}


def groonga(directory, lines):
    """Loads the lines into Groonga and runs the queries."""
    database = directory / "groonga" / "db"
    database.parent.mkdir()
    tables = """table_create Labels TABLE_PAT_KEY ShortText
table_create Lines TABLE_NO_KEY
column_create Lines time COLUMN_SCALAR Time
column_create Lines status COLUMN_SCALAR UInt16
column_create Lines dc COLUMN_SCALAR Labels
column_create Lines unit COLUMN_SCALAR Labels
column_create Lines process COLUMN_SCALAR Labels
column_create Lines text COLUMN_SCALAR Text
"""
    # Indexing after the load is much faster.
    indexes = """table_create Words TABLE_PAT_KEY ShortText --default_tokenizer TokenBigram --normalizer NormalizerAuto
column_create Words index COLUMN_INDEX|WITH_POSITION Lines text
table_create Statuses TABLE_PAT_KEY UInt16
column_create Statuses index COLUMN_INDEX Lines status
column_create Labels dcs COLUMN_INDEX Lines dc
column_create Labels units COLUMN_INDEX Lines unit
column_create Labels processes COLUMN_INDEX Lines process
"""
    subprocess.run(["groonga", "-n", database], input=tables.encode(), stdout=subprocess.DEVNULL, check=True)
    started_at = time.monotonic()
    load = subprocess.Popen(["groonga", database], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
    load.stdin.write(b"load --table Lines\n[\n")
    count = 0
    with open(lines, encoding="utf-8") as file:
        for line in file:
            count += 1
            line = json.loads(line)
            fields = line["fields"]
            text = " ".join([line["message"], line["trace"], *(f"{name} {value}" for name, value in fields.items())])
            # The line number preserves time order.
            row = {"time": count, "status": fields.get("status", 0), "text": text}
            row.update((name, line[name]) for name in ("dc", "unit", "process"))
            load.stdin.write((json.dumps(row) + ",\n").encode())
    load.stdin.write(b"]\n")
    load.stdin.close()
    load.wait()
    subprocess.run(["groonga", database], input=indexes.encode(), stdout=subprocess.DEVNULL, check=True)
    result = {"lines": count, "seconds": time.monotonic() - started_at, "searches": []}
    result["disk_bytes"] = sum(path.stat().st_blocks * 512 for path in database.parent.iterdir())
    for _, _, query in QUERIES:
        select = f"select Lines --sort_keys -_id --limit 100 --output_columns time,text --cache no"
        if query:
            select += " --query '" + query.replace("'", "\\'") + "'"
        responses = subprocess.run(["groonga", database], input=(f"{select}\n" * ROUNDS).encode(), stdout=subprocess.PIPE, check=True)
        responses = [json.loads(response) for response in responses.stdout.splitlines()]
        times = [response[0][2] * 1000 for response in responses]
        found = len(responses[0][1][0]) - 2
        result["searches"].append({"query": query, "ms": statistics.median(times), "worst_ms": max(times), "found": found})
    return result
