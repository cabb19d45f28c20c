"""Times each feature through each of its interfaces, at its usual size and at ten times that size. Needs root."""

import argparse
import contextlib
import json
import random
import statistics
import sys
import time
import traceback
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property

from . import ROOT, cli
from .benchmarks.large_unit import close_day
from .comparison import number
from .harness import wait_until_quiet
from .systems import memory, wait_until
from .systems.bank import Bank
from .systems.dujiang import Dujiang
from .systems.interfaces import Api, Step, console
from .systems.pgbackrest import BareServer

FACTOR = 10
ACCOUNTS = 10_000
UNIT = "unit-1"
APPLICATION = "shop"
QUIET_S_MAX = 3
# A read is quick, so its median counts. Every other figure is one run.
READS = 3
PEAK_S = 3
COLUMNS = ("CLI", "API", "Console", "pgBackRest alone")

ACCOUNT_COPYBOOK = "01 R. 05 HOLDER PIC X(9). 05 NAME PIC X(22). 05 ACCOUNT PIC X(12). 05 BALANCE PIC 9(7)V99."
LEDGER_COPYBOOK = "01 R. 05 TOTAL PIC 9(13)V99."
MAPPING = """
datasets:
  ACCOUNTS: { copybook: account.cpy, code_page: 37 }
  LEDGER: { copybook: ledger.cpy, code_page: 37 }
control_totals:
  balances: { items: [ACCOUNTS.BALANCE], fields: [account.balance] }
  ledger: { items: [LEDGER.TOTAL], fields: [ledger.balance] }
records:
  - { type: customer, dataset: ACCOUNTS, fields: { customer: "${HOLDER}", name: "${NAME}" } }
  - type: account
    dataset: ACCOUNTS
    fields: { number: "${ACCOUNT}", customer: "${HOLDER}", member: "0004", branch: "0001", currency: CNY, product: personal-current, balance: "${BALANCE}" }
  - { type: ledger, dataset: LEDGER, fields: { member: "0004", branch: "0001", code: "201101", currency: CNY, balance: "${TOTAL}" } }
"""


@dataclass(frozen=True)
class Result:
    """One row at one size."""

    size: int
    # Seconds, or the row's own unit, by column.
    values: dict[str, float]


def seconds(action: Callable[[], object]) -> float:
    wait_until_quiet(QUIET_S_MAX)
    started_at = time.monotonic()
    action()
    return time.monotonic() - started_at


class Subject:
    """A bank of one size, with its interfaces. Each row is a method, and uses random data."""

    def __init__(self, stack: contextlib.ExitStack, scale: float) -> None:
        self.stack = stack
        self.scale = scale
        self.accounts = self.times(ACCOUNTS)
        self.bank = stack.enter_context(Bank(self.accounts, timing="patient"))
        self.api = Api(self.bank)

    def times(self, usual: int) -> int:
        return max(round(usual * self.scale), 1)

    def command(self, *arguments: object) -> float:
        return seconds(lambda: self.bank.run(*arguments))

    @cached_property
    def browse(self) -> Callable[..., float]:
        perform = self.stack.enter_context(console(self.bank))
        # A user's browser has the console's files in its cache.
        perform(("open", "/units"), ("see", UNIT))
        return perform

    def operate(self, unit: str, *steps: Step) -> float:
        """Starts an operation from a unit's page, and follows the operation to its end."""
        return self.browse(("open", f"/units/{unit}"), *steps, ("succeed",))

    def read(self, arguments: list[str], call: Callable[[], object], page: str, text: str) -> dict[str, float]:
        """Times a read through all three interfaces. Each interface must show `text`."""

        def shows(fetch: Callable[[], object]) -> float:
            started_at = time.monotonic()
            if text not in str(fetch()):
                raise RuntimeError(f"the result of {arguments} lacks {text}")
            return time.monotonic() - started_at

        wait_until_quiet(QUIET_S_MAX)
        ways = [lambda: shows(lambda: self.bank.run(*arguments)), lambda: shows(call), lambda: self.browse(("open", page), ("see", text))]
        return {column: statistics.median(way() for _ in range(READS)) for column, way in zip(COLUMNS, ways, strict=False)}

    def megabytes(self) -> int:
        return round(self.bank.database_bytes(UNIT) / 1e6)

    def restore_alone(self) -> float:
        with BareServer(self.bank, "alone") as server:
            backups = server.backups_of(UNIT)
            return seconds(lambda: server.restore(backups))

    def replay(self) -> Result:
        """The only backup is older than the seed, so all data is in the WAL."""
        return Result(self.megabytes(), {"CLI": self.command("db", "restore", UNIT, "--name", "replayed"), "pgBackRest alone": self.restore_alone()})

    def backup(self) -> Result:
        return Result(self.megabytes(), {
            "CLI": self.command("db", "backup", UNIT, "--full"),
            "API": seconds(lambda: self.api.operate("backup", database=UNIT, full=True)),
            "Console": self.operate(UNIT, ("click", "Start operation…"), ("select", "Type", "backup"), ("check", "Full"), ("click", "Start operation")),
        })

    def restore(self) -> Result:
        self.bank.run("db", "backup", UNIT, "--full")
        return Result(self.megabytes(), {
            "CLI": self.command("db", "restore", UNIT, "--name", "by-cli"),
            "API": seconds(lambda: self.api.operate("restore", database=UNIT, copy="by-api")),
            "Console": self.operate(UNIT, ("click", "Restore…"), ("fill", "Copy name", "by-console"), ("click", "Restore")),
            "pgBackRest alone": self.restore_alone(),
        })

    def restart(self) -> Result:
        self.bank.stop()
        return Result(self.accounts, {"CLI": seconds(self.bank.resume)})

    def memory_idle(self) -> Result:
        self.bank.stop()
        self.bank.resume()
        wait_until_quiet(QUIET_S_MAX)
        return Result(self.accounts, {"CLI": memory.used_mib(self.bank.data)})

    def memory_peak(self) -> Result:
        with self.bank.background_load():
            deadline = time.monotonic() + PEAK_S
            peak = memory.used_mib(self.bank.data)
            while time.monotonic() < deadline:
                peak = max(peak, memory.used_mib(self.bank.data))
        return Result(self.accounts, {"CLI": peak})

    def end_of_day(self) -> Result:
        account = self.bank.account(UNIT)
        return Result(self.bank.count_accounts([UNIT]), {"API": seconds(lambda: close_day(self.bank, account, interval_s=0.05))})

    def statement(self) -> Result:
        entries = self.times(1_000)
        payer, payee = self.bank.account(UNIT), self.bank.account(UNIT)
        path = f"/v1/accounts/{payer}"
        self.bank.request("POST", f"{path}/deposits", {"amount": {"minor": 100 * entries, "currency": "CNY"}})
        transfers = [{"key": str(uuid.uuid4()), "to": payee, "amount": {"minor": random.randint(1, 100), "currency": "CNY"}} for _ in range(entries)]
        for start in range(0, entries, 1_000):
            self.bank.request("POST", f"{path}/bulk-transfers", {"transfers": transfers[start:start + 1_000]})
        day = self.bank.request("GET", f"{path}/business-day")["open"]

        def read_all_pages() -> None:
            found, after = 0, ""
            while True:
                page = self.bank.request("GET", f"{path}/statement?from={day}&to={day}&limit=1000{after}")
                found += len(page["entries"])
                if "next" not in page:
                    break
                after = f"&after={page['next']['after']}"
            if found != entries + 1:
                raise RuntimeError(f"the statement has {found} entries instead of {entries + 1}")

        return Result(entries, {"API": seconds(read_all_pages)})

    def mainframe_load(self) -> Result:
        balances = [random.randrange(10**7) for _ in range(self.times(1_000))]
        records = (f"M{index:08}{uuid.uuid4().hex[:22]}7{index:011}{balance:09}" for index, balance in enumerate(balances))
        extract = self.bank.directory / "extract"
        extract.mkdir()
        (extract / "ACCOUNTS").write_text("".join(records), "cp037")
        (extract / "LEDGER").write_text(f"{sum(balances):015}", "cp037")
        for name, text in {"account.cpy": ACCOUNT_COPYBOOK, "ledger.cpy": LEDGER_COPYBOOK, "mapping.yaml": MAPPING}.items():
            (self.bank.directory / name).write_text(text)
        return Result(len(balances), {"CLI": self.command("mainframe", "load", "trial", "--application", "bank", "--mapping", "mapping.yaml", extract)})

    @cached_property
    def deployed(self) -> Result:
        """The first deployment of the Python template with its database, and with further files of 10 kB."""
        files = self.times(200)
        self.bank.run("app", "new", APPLICATION)
        for index in range(files):
            (self.bank.directory / APPLICATION / f"{index}.txt").write_text(random.randbytes(5_000).hex())
        return Result(files, {"CLI": self.command("app", "deploy", APPLICATION)})

    def import_dump(self) -> Result:
        assert self.deployed
        rows = self.times(100_000)
        dump = self.bank.directory / "dump.sql"
        with dump.open("w") as file:
            file.write("-- PostgreSQL database dump\nCREATE TABLE public.orders (id bigint NOT NULL, note text);\nCOPY public.orders (id, note) FROM stdin;\n")
            file.writelines(f"{index}\t{random.randbytes(20).hex()}\n" for index in range(rows))
            file.write("\\.\nALTER TABLE ONLY public.orders ADD PRIMARY KEY (id);\n--\n-- PostgreSQL database dump complete\n--\n")
        return Result(rows, {"CLI": self.command("db", "import", APPLICATION, "--file", dump, "--replace", "--accept-locale")})

    def log_search(self) -> Result:
        """Finds the oldest of a program's lines. More than 36,000 of these lines at once would exceed the limit on output."""
        lines = self.times(3_000)
        project = self.bank.directory / "talker"
        project.mkdir()
        text = "".join(f"order {uuid.uuid4()} is paid\n" for _ in range(lines))
        (project / "lines").write_text(f"needle is found\n{text}farewell is found\n")
        spec = {"name": "talker", "processes": {"talk": {"command": "cat lines; sleep infinity"}}, "data_centers": ["chengdu-1"]}
        (project / "dujiang.yaml").write_text(json.dumps(spec))
        self.bank.run("app", "deploy", project)
        wait_until("the last line is stored", lambda: self.api.call("/v1/logs?query=farewell")["lines"], interval_s=0.5)
        return Result(lines, self.read(["logs", "--search", "needle"], lambda: self.api.call("/v1/logs?query=needle"), "/explore?logs=needle", "is found"))

    @cached_property
    def applied(self) -> Result:
        count = self.times(100)
        documents = [{"kind": "Tenant", "metadata": {"name": f"a{index:05}"}, "spec": {"display": uuid.uuid4().hex}} for index in range(count)]
        (self.bank.directory / "tenants.json").write_text(json.dumps(documents))
        return Result(count, {"CLI": self.command("apply", "--filename", "tenants.json")})

    def list_tenants(self) -> Result:
        return Result(self.applied.size, self.read(["get", "tenants"], lambda: self.api.call("/v1/tenants"), "/tenants", "a00000"))

    def status(self) -> Result:
        return Result(self.applied.size, self.read(["status"], lambda: self.api.call("/v1/status"), "/", UNIT))

    def split(self) -> Result:
        """Each interface splits another of the three equal units."""
        return Result(self.megabytes(), {
            "CLI": self.command("unit", "split", UNIT),
            "API": seconds(lambda: self.api.operate("split-unit", database="unit-2")),
            "Console": self.operate("unit-3", ("click", "Start operation…"), ("select", "Type", "split-unit"), ("click", "Start operation")),
        })


def start() -> Result:
    """What `make up` runs after the build."""
    platform = Dujiang(timing="patient")
    try:
        return Result(3, {"CLI": seconds(lambda: platform.up("--deploy", ROOT / "examples/mobile", "--demo", ROOT / "examples/demo/run"))})
    finally:
        platform.remove()


# Each row's function, and what its size counts. The rows run in this order, in which an early row changes little for a later row.
ROWS: dict[str, tuple[Callable[[Subject], Result], str]] = {
    "replay": (Subject.replay, "MB, all from WAL"),
    "backup": (Subject.backup, "MB"),
    "restore": (Subject.restore, "MB"),
    "restart": (Subject.restart, "accounts"),
    "memory-idle": (Subject.memory_idle, "accounts; in MiB"),
    "end-of-day": (Subject.end_of_day, "accounts in a unit"),
    "memory-peak": (Subject.memory_peak, "accounts; in MiB"),
    "statement": (Subject.statement, "entries"),
    "split": (Subject.split, "MB"),
    # The bank refuses a split while an import is open.
    "mainframe-load": (Subject.mainframe_load, "customers with accounts"),
    "deploy": (lambda subject: subject.deployed, "files"),
    "import": (Subject.import_dump, "rows"),
    "log-search": (Subject.log_search, "lines"),
    "apply": (lambda subject: subject.applied, "tenants"),
    "list": (Subject.list_tenants, "tenants"),
    "status": (Subject.status, "tenants"),
}
NAMES = ["start", *ROWS]


def table_row(name: str, counted: str, results: list[Result]) -> str:
    def cell(column: str) -> str:
        return " → ".join(number(result.values[column]) for result in results if column in result.values)

    sizes = " → ".join(f"{result.size:,}" for result in results)
    return f"| `{name}` | {sizes} {counted} | {' | '.join(map(cell, COLUMNS))} |"


def measure(names: list[str], scales: list[float]) -> tuple[list[str], bool]:
    """Returns the table's lines, and whether every row has succeeded. A failed row does not stop the other rows."""
    lines = [f"| Row | Size | {' | '.join(COLUMNS)} |", "|---" * (len(COLUMNS) + 2) + "|"]
    if "start" in names:
        lines.append(table_row("start", "units", [start()]))

    results: dict[str, list[Result]] = {name: [] for name in ROWS if name in names}
    for scale in scales if results else []:
        with contextlib.ExitStack() as stack:
            subject = Subject(stack, scale)
            for name, found in results.items():
                try:
                    found.append(ROWS[name][0](subject))
                    print(time.strftime("%T"), name, found[-1], flush=True)
                except (RuntimeError, OSError):
                    traceback.print_exc()

    failed = [name for name, found in results.items() if len(found) < len(scales)]
    lines += [f"| `{name}` | failed |" if name in failed else table_row(name, ROWS[name][1], found) for name, found in results.items()]
    return lines, not failed


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"rows: {', '.join(NAMES)}")
    parser.add_argument("rows", nargs="*", metavar="ROW", help="default: all")
    parser.add_argument("--scale", type=float, help=f"measures only this multiple of the usual sizes (default: 1 and {FACTOR})")
    options = parser.parse_args(arguments)
    if unknown := set(options.rows) - set(NAMES):
        parser.error(f"there is no row {', '.join(sorted(unknown))}")

    def print_table() -> int:
        with contextlib.redirect_stdout(sys.stderr):
            lines, has_succeeded = measure(options.rows or NAMES, [options.scale] if options.scale else [1, FACTOR])
        print("\n".join(lines))
        return 0 if has_succeeded else 1

    return cli.contain(print_table)
