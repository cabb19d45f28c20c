"""Gives each reader of files ten times the input, and fails if that costs more than about ten times the CPU time or memory."""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

from . import ROOT

FACTOR = 10
# A larger input fits the CPU's caches less well. A quadratic reader would have a ratio near 100.
RATIO_MAX = 15
ENCODED_RECORDS = 200
RULE_RECORDS = 200

CUSTOMER = "01 R. 05 CUSTOMER PIC X(9). 05 NAME PIC X(22). 05 CARD PIC X(19). 05 STATE PIC XX. 05 BALANCE PIC S9(7)V99."
MAPPING = """
datasets: { DATA: { copybook: a.cpy, code_page: 37 } }
lookups:
  name: { dataset: DATA, key: "${CARD}", value: "${NAME}" }
control_totals:
  balances: { items: [DATA.BALANCE], fields: [customer.balance] }
records:
  - { type: customer, dataset: DATA, when: { "${STATE}": "01" }, fields: { customer: "${CUSTOMER}", name: "${CARD|lookup:name}", balance: "${BALANCE}" } }
"""
PROJECT = "name: shop\ncommand: ./shop\nowner: retail\nprobe: /health\ncpu_millis: 100\nmemory_mib: 128\n"
READ_MYSQLDUMP = f"""
import os, sys
os.environ.update(MEMBER_INDEX="0", MEMBER_ADDRESS="", MEMBER_ADDRESSES="", CLUSTER_NAME="")
sys.path.insert(0, {str(ROOT / "services/mariadb")!r})
import dump_reader
with open("a.sql", "rb") as file:
    for statement in dump_reader.Dump(file).statements():
        dump_reader.count_rows(statement)
"""


@dataclass(frozen=True)
class Reader:
    # The arguments of `dujiang`, or of Python if the first is a Python file.
    command: str
    # What the size of the input counts.
    unit: str
    # The smaller size. The larger size stays below the reader's limits.
    size: int
    # Writes an input of the given size into a directory.
    write: Callable[[Path, int], None]
    # For an input that the reader reads to its end and then refuses: a part of the message.
    refusal: str | None = None


@dataclass(frozen=True)
class Cost:
    cpu_s: float
    memory_mib: float


def write_lines(path: Path, lines: Iterable[str]) -> None:
    """Streams the lines, because the peak memory of a child process includes that of this process."""
    with path.open("w") as file:
        file.writelines(f"{line}\n" for line in lines)


def copybook(directory: Path, items: int) -> None:
    write_lines(directory / "a.cpy", (f"05 F-{number} PIC X(4)." for number in range(items)))


def wide_records(directory: Path, items: int) -> None:
    copybook(directory, items)
    members = ", ".join(f'"F-{number}": "A"' for number in range(items))
    write_lines(directory / "a.jsonl", (f"{{{members}}}" for _ in range(ENCODED_RECORDS)))


def json_lines(directory: Path, records: int) -> None:
    (directory / "a.cpy").write_text(CUSTOMER)
    line = '{{"CUSTOMER": "{0:09}", "NAME": "王芳", "CARD": "621033{0:013}", "STATE": "01", "BALANCE": "120.50"}}'
    write_lines(directory / "a.jsonl", (line.format(number) for number in range(records)))


def extract(directory: Path, records: int) -> None:
    (directory / "a.cpy").write_text(CUSTOMER)
    (directory / "mapping.yaml").write_text(MAPPING)
    with (directory / "DATA").open("wb") as file:
        file.writelines(f"{number:09}{'WANG FANG':22}621033{number:013}0100001205{{".encode("cp037") for number in range(records))


def rules(directory: Path, count: int) -> None:
    extract(directory, RULE_RECORDS)
    rule = '  - {{ type: t{0}, dataset: DATA, fields: {{ customer: "${{CUSTOMER}}", balance: "${{BALANCE}}" }} }}'
    write_lines(directory / "mapping.yaml", chain([MAPPING], map(rule.format, range(count))))


def manifest(directory: Path, tenants: int) -> None:
    example = (ROOT / "examples/two-regions.yaml").read_text()
    tenant = "---\nkind: Tenant\nmetadata: {{ name: t{0} }}\nspec: {{ display: 信用社 {0} }}"
    write_lines(directory / "a.yaml", [example, *(tenant.format(number) for number in range(tenants))])


def project(directory: Path, migrations: int) -> None:
    (directory / "dujiang.yaml").write_text(PROJECT)
    (directory / "migrations").mkdir()
    for number in range(1, migrations + 1):
        (directory / f"migrations/{number:04}_table.sql").write_text(f"CREATE TABLE t{number} (id bigint PRIMARY KEY, amount numeric NOT NULL);\n")


def statements(directory: Path, count: int) -> None:
    (directory / "db/migration").mkdir(parents=True)
    write_lines(directory / "db/migration/V1__a.sql", (f"CREATE TABLE t{number} (id bigint PRIMARY KEY, amount numeric);" for number in range(count)))


def faulty_resources(directory: Path, count: int) -> None:
    write_lines(directory / "a.yaml", (f"- kind: Config\n  metadata: {{ name: c{number} }}\n  spec: {{ values: {{ password: x }} }}" for number in range(count)))


def properties(directory: Path, count: int) -> None:
    write_lines(directory / "application.yml", (f"shop.item{number}.{'url' if number % 10 else 'token'}: ${{VALUE{number}}}" for number in range(count)))


def openapi(directory: Path, paths: int) -> None:
    path = "  /v1/things{0}: {{ get: {{ responses: {{ '200': {{ description: A thing }} }} }} }}"
    write_lines(directory / "openapi.yaml", chain(["openapi: 3.1.0\npaths:"], map(path.format, range(paths))))


def libraries(directory: Path, count: int) -> None:
    dependency = "<dependency><groupId>g</groupId><artifactId>a{0}</artifactId></dependency>"
    write_lines(directory / "pom.xml", chain(["<project><dependencies>"], map(dependency.format, range(count)), ["</dependencies></project>"]))
    components = [{"purl": f"pkg:maven/g/a{number}@1.0", "licenses": [{"expression": "MIT"}]} for number in range(count)]
    (directory / "bom.cdx.json").write_text(json.dumps({"bomFormat": "CycloneDX", "components": components}))


def postgresql_dump(directory: Path, rows: int) -> None:
    """The dump lacks its last comment, so that the command stops before it needs a platform."""
    copied = (f"{number}\t王芳\t120.50" for number in range(rows))
    inserted = (f"INSERT INTO t VALUES ({number}, '王芳', 120.50);" for number in range(rows // 100))
    write_lines(directory / "a.sql", chain(["-- PostgreSQL database dump", "COPY t (a, b, c) FROM stdin;"], copied, ["\\."], inserted))


def mysql_dump(directory: Path, rows: int) -> None:
    (directory / "read.py").write_text(READ_MYSQLDUMP)
    values = (f"({number},'王芳',120.50)," for number in range(rows))
    write_lines(directory / "a.sql", chain(["-- MySQL dump 10.13", "INSERT INTO `t` VALUES"], values, ["(0,'',0);", "-- Dump completed"]))


STANDARDS = "standards check --zone dev-test ."
DECODE = "mainframe decode --copybook a.cpy --code-page 37 DATA"
ENCODE = "mainframe encode --copybook a.cpy --code-page 1388 a.jsonl --out DATA"
READERS = {
    "layout": Reader("mainframe layout a.cpy", "items", 9_000, copybook),
    "encode-wide": Reader(ENCODE, f"items in {ENCODED_RECORDS} records", 1_000, wide_records),
    "encode": Reader(ENCODE, "records", 30_000, json_lines),
    "decode-json": Reader(DECODE, "records", 100_000, extract),
    "decode-csv": Reader(f"{DECODE} -o csv", "records", 100_000, extract),
    "mapping": Reader("mainframe check --mapping mapping.yaml .", "records", 20_000, extract),
    "mapping-rules": Reader("mainframe check --mapping mapping.yaml .", f"rules for {RULE_RECORDS} records", 99, rules),
    "manifest": Reader("manifest check a.yaml", "tenants", 900, manifest),
    "migrations": Reader(STANDARDS, "files", 90, project),
    "migration": Reader(STANDARDS, "statements", 300, statements),
    "resources": Reader(STANDARDS, "resources with a finding", 900, faulty_resources, "[no-secrets-in-configuration]"),
    "spring": Reader(STANDARDS, "properties", 2_000, properties),
    "openapi": Reader(STANDARDS, "paths", 300, openapi, "[api-authentication]"),
    "libraries": Reader(STANDARDS, "libraries in a POM and an SBOM", 500, libraries),
    "pg-dump": Reader("db import shop --file a.sql", "rows", 500_000, postgresql_dump, "the dump is truncated"),
    "mysqldump": Reader("read.py", "rows in one statement", 50_000, mysql_dump),
}


def run(command: list[str], directory: Path, refusal: str | None) -> Cost:
    with tempfile.TemporaryFile("w+") as errors:
        process = subprocess.Popen(command, cwd=directory, stdout=errors if refusal else subprocess.DEVNULL, stderr=errors)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        # A refusal is quick, and must not pass for a fast reader.
        errors.seek(0)
        is_expected = process.returncode == 1 and any(refusal in line for line in errors) if refusal else process.returncode == 0
        if not is_expected:
            errors.seek(0)
            raise SystemExit(f"{' '.join(command)} exited with {process.returncode}\n{errors.read(2_000)}")
    return Cost(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


def measure(program: Path, reader: Reader, size: int, samples: int) -> Cost:
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        reader.write(Path(directory), size)
        start = [sys.executable, "-B"] if reader.command.endswith(".py") else [str(program)]
        costs = [run([*start, *reader.command.split()], Path(directory), reader.refusal) for _ in range(samples)]
    return Cost(statistics.median(cost.cpu_s for cost in costs), statistics.median(cost.memory_mib for cost in costs))


def main(arguments: list[str]) -> int:
    """Prints a table in Markdown, and returns the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"readers: {', '.join(READERS)}")
    parser.add_argument("readers", nargs="*", metavar="READER", help="default: all")
    parser.add_argument("--program", type=Path, default=ROOT / "target/release/dujiang", help="default: that of `make release`")
    parser.add_argument("--samples", type=int, default=3, help="of each size (default: %(default)s)")
    parser.add_argument("--application", help="adds the reader dry-run, which needs this bank on a running platform")
    options = parser.parse_args(arguments)

    readers = dict(READERS)
    if options.application:
        command = f"mainframe load scaling --application {options.application} --mapping mapping.yaml . --dry-run"
        readers["dry-run"] = Reader(command, "records", 20_000, extract)
    if unknown := set(options.readers) - set(readers):
        parser.error(f"there is no reader {', '.join(sorted(unknown))}")

    print("| Reader | Input | CPU time (s) | Ratio | Memory (MiB) | Ratio | Verdict |\n|---|---|---|---|---|---|---|", flush=True)
    status = 0
    for name in options.readers or readers:
        reader = readers[name]
        start, small, large = (measure(options.program.resolve(), reader, size, options.samples) for size in (1, reader.size, FACTOR * reader.size))
        # The program's start would hide a part of the growth. Below 10 ms, a difference is noise.
        cpu_ratio = (large.cpu_s - start.cpu_s) / max(small.cpu_s - start.cpu_s, 0.01)
        memory_ratio = large.memory_mib / small.memory_mib
        is_met = max(cpu_ratio, memory_ratio) <= RATIO_MAX
        status |= not is_met
        print(
            f"| `{name}` | {reader.size:,} → {FACTOR * reader.size:,} {reader.unit} | {small.cpu_s:.2f} → {large.cpu_s:.2f} | {cpu_ratio:.1f} "
            f"| {small.memory_mib:.0f} → {large.memory_mib:.0f} | {memory_ratio:.1f} | {'met' if is_met else 'missed'} |",
            flush=True,
        )
    return status
