"""The conformance suite of the process and Kubernetes runtimes.

Usage: /usr/bin/python3 suite.py [CLASS | CLASS.TEST]...

It needs a running platform with the data centers chengdu-1, chengdu-2 and guiyang-1, the user that runs it, and these variables:

    DUJIANG         the binary
    DUJIANG_DATA    the data directory
    DUJIANG_PREFIX  the first two octets of the data centers' networks
    IMAGE           optional: an image with sh, /usr/bin/python3, psycopg, redis, grpcio and etcd, which selects Kubernetes
"""

import sys
import time
import unittest

sys.dont_write_bytecode = True

from applications import WORKSPACE
from contract import Contract
from delivery import Pipelines, Rollouts, Standards
from failures import Failures
from forge import Forge
from members import Members, Singletons
from migration import CardDemo, Imports, Waves
from nacos import Nacos
from processes import Processes
from rotation import Rotation
from sql_compatibility import Postgres
from standbys import Standbys

__all__ = ["CardDemo", "Contract", "Failures", "Forge", "Imports", "Members", "Nacos", "Pipelines", "Postgres", "Processes"]
__all__ += ["Rollouts", "Rotation", "Singletons", "Standards", "Standbys", "Waves"]


class TimedResult(unittest.TextTestResult):
    """Prints the duration of each test, and each failure at once in case the run is interrupted."""

    def startTest(self, test):
        self.started, self.reported = time.monotonic(), (len(self.errors), len(self.failures))
        super().startTest(test)

    def stopTest(self, test):
        super().stopTest(test)
        self.stream.writeln(f"    {time.monotonic() - self.started:.1f} s")
        for _, traceback in self.errors[self.reported[0] :] + self.failures[self.reported[1] :]:
            self.stream.writeln(traceback)
        self.stream.flush()


class TimedRunner(unittest.TextTestRunner):
    resultclass = TimedResult


if __name__ == "__main__":
    with WORKSPACE:
        unittest.main(testRunner=TimedRunner, verbosity=2)
