"""Runs asyncpg's own tests against the database in the PG* variables.

Usage, in its source directory: asyncpg_runner.py REPORT [TEST]...

REPORT receives a JSON object with the outcome of each test, and its traceback. Within a few tests, the runner prints `move` and waits
for a line of input, so that its caller can move the database under an open session.
"""

import json
import sys
import unittest
from pathlib import Path

import asyncpg
from asyncpg._testbase import ClusterTestCase

# The other modules check asyncpg's source code, or need no server.
MODULES = """cache_invalidation cancellation codecs connect copy cursor exceptions execute introspection listeners logging pool prepare
    timeout transaction utils""".split()
# They go on using the statements and types that their first query has prepared.
MOVED_TESTS = {"test_standard_codecs", "test_prepare_cache_invalidation_silent", "test_composites", "test_executemany_basic"}


class Result(unittest.TestResult):
    def __init__(self):
        super().__init__()
        self.outcomes = {}
        self.is_move_due = False

    def startTest(self, test):
        super().startTest(test)
        self.outcomes[test.id()] = ["passed", ""]
        self.is_move_due = test.id().rpartition(".")[2] in MOVED_TESTS

    def report(self):
        for outcome, entries in [("skipped", self.skipped), ("failed", self.failures + self.errors)]:
            for test, detail in entries:
                self.outcomes[getattr(test, "test_case", test).id()] = [outcome, detail]
        return self.outcomes


def use_own_database():
    """Many tests name the database `postgres`, which an application does not have."""
    connection_spec = ClusterTestCase.get_connection_spec.__func__

    def without_database(cls, options=None):
        return connection_spec(cls, {name: value for name, value in (options or {}).items() if (name, value) != ("database", "postgres")})

    ClusterTestCase.get_connection_spec = classmethod(without_database)


def main(report, *names):
    use_own_database()
    result = Result()
    execute = asyncpg.Connection._execute

    async def execute_and_move(connection, *args, **options):
        rows = await execute(connection, *args, **options)
        if result.is_move_due and not connection.is_in_transaction():
            result.is_move_due = False
            print("move", flush=True)
            sys.stdin.readline()
        return rows

    asyncpg.Connection._execute = execute_and_move
    unittest.defaultTestLoader.loadTestsFromNames(names or [f"tests.test_{name}" for name in MODULES]).run(result)
    Path(report).write_text(json.dumps(result.report()))


if __name__ == "__main__":
    main(*sys.argv[1:])
