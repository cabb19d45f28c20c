"""`mainframe load` and `mainframe reconcile` against a COPY of the resulting rows into tables with the same indexes and no triggers."""

import contextlib
import itertools
import json
from concurrent.futures import ThreadPoolExecutor

from .. import ROOT
from ..comparison import accounts_in
from ..cpu import CpuTimer
from ..harness import Side
from ..systems.dujiang import Dujiang

EXAMPLE = ROOT / "examples/mainframe"
TABLES = ("customers", "accounts", "postings", "entries", "legacy_numbers")
BALANCE_MINOR = 500_000
ACCRUED_MINOR = 27


@contextlib.contextmanager
def migration(size):
    """Each of our samples adds new accounts to the same bank. The peer always copies the rows of the first load into empty tables."""
    with Dujiang() as platform:
        units = list(platform.units())
        imports = itertools.count()

        def sample_ours():
            index = next(imports)
            extract = platform.directory / f"extract-{index}"
            write_extract(extract, range(index * size.accounts, (index + 1) * size.accounts))
            job = [f"bench-{index}", "--application", "bank", "--mapping", extract / "mapping.yaml", extract, "--out", extract]
            # Either command fails if a record is rejected or differs.
            with CpuTimer(platform.data) as timer:
                platform.run("mainframe", "load", *job)
                platform.run("mainframe", "reconcile", *job)
            return timer.sample(timer.elapsed_s, size.accounts)

        def for_each_table(statement):
            def run_in(unit):
                options = ["-q", "-v", "ON_ERROR_STOP=1", "-c", "SET statement_timeout = 0"]
                for table in TABLES:
                    options += ["-c", statement.format(table=table, file=platform.directory / f"rows-{unit}-{table}")]
                platform.run("db", "psql", unit, "--write", passed_on=options)

            with ThreadPoolExecutor() as pool:
                list(pool.map(run_in, units))

        def sample_peer():
            for_each_table("CREATE TABLE bare_{table} (LIKE {table} INCLUDING ALL)")
            with CpuTimer(platform.data) as timer:
                for_each_table("\\copy bare_{table} FROM '{file}'")
            for_each_table("DROP TABLE bare_{table}")
            return timer.sample(timer.elapsed_s, size.accounts)

        # This load is also the warm-up.
        sample_ours()
        allow_writes(platform, units)
        for_each_table("\\copy (SELECT * FROM {table}) TO '{file}'")

        def data(pattern):
            return accounts_in(size.accounts, sum(file.stat().st_size for file in platform.directory.glob(pattern)))

        yield Side("Dujiang", f"{data('extract-0/[A-Z]*')} of EBCDIC", sample_ours), Side("COPY", f"{data('rows-*')} of text", sample_peer)


def allow_writes(platform, units):
    approver = platform.directory / "approver.pem"
    platform.run("operator", "create", "approver", "--out", approver)
    for unit in units:
        request = json.loads(platform.run("db", "request-write", unit, "--reason", "benchmark", "-o", "json"))["metadata"]["name"]
        platform.run("approve", request, "--yes", "--identity", approver)
        platform.run("operation", "watch", request)


def packed(number, size):
    """A packed decimal (COMP-3) of `size` bytes."""
    return bytes.fromhex(f"{abs(number):0{2 * size - 1}}{'d' if number < 0 else 'c'}")


def write_extract(directory, serials):
    """One customer and one current account with accrued interest for each serial number, in the example's layouts but without cards."""
    directory.mkdir()
    name = bytes.fromhex("0e5bcf5bcf0f").ljust(22, b"\x40")
    amounts = packed(BALANCE_MINOR, 8) + packed(ACCRUED_MINOR, 6) + b"\x40" * 27 + bytes(5) + b"\x0f"
    with (directory / "CUSTOMERS").open("wb") as customers, (directory / "MASTER").open("wb") as master:
        for serial in serials:
            customers.write(f"{serial:09}".encode("cp037") + name)
            master.write(f"6210330002{serial:09}{serial:09}00020001C".encode("cp037") + amounts)

    totals = {"2011": BALANCE_MINOR, "2231": ACCRUED_MINOR, "1001": -BALANCE_MINOR - ACCRUED_MINOR}
    records = [f"00020001{code}".encode("cp037") + packed(len(serials) * minor, 9) for code, minor in totals.items()]
    (directory / "LEDGER").write_bytes(b"".join(records))
    for dataset in ("FREEZES", "SCHEDULE"):
        (directory / dataset).touch()

    (directory / "copybooks").symlink_to(EXAMPLE / "copybooks")
    head, *rules = (EXAMPLE / "mapping.yaml").read_text().split("\nfallback:")[0].split("  - type: ")
    kept = [rule for rule in rules if rule.startswith(("customer", "account", "ledger"))]
    (directory / "mapping.yaml").write_text("  - type: ".join([head, *kept]))
