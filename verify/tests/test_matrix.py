"""Consecutive rows of the fault matrix share a process of the fault injector. A script stands in for that program."""

import json
import signal
from pathlib import Path

from verify.builds import PROGRAMS
from verify.matrix import PROMPT

from .repository import ROOT, RepositoryTest, command_part

MAKEFILE = f"""sm-tls:
release-tools:
\tmkdir -p target/release/examples && cd target/release && touch {' '.join(PROGRAMS)}
\tcp -p scripts/chaos target/release/chaos
"""
# The arguments are --row NAME --more-rows. The name of a row decides how the row ends.
CHAOS = f"""#!/bin/sh
echo start >> target/ran
echo "$TMPDIR" > target/tmpdir
row=$2
while true; do
  echo "$row" >> target/ran
  echo "output of $row"
  case $row in
    crashes) exit 101 ;;
    inconclusive) exit 77 ;;
    violates) echo "money was lost" > "$DUJIANG_VIOLATIONS/1" ;;
    hangs) [ -e target/pid ] || {{ echo $$ > target/pid.new; mv target/pid.new target/pid; exec sleep 600; }} ;;
  esac
  printf '{{"measurements": {{"idle": "%s"}}}}' "$row" > "$VERIFY_RESULT"
  [ "$row" != last ] || exit 0
  echo "{PROMPT.decode().strip()}"
  read -r row || {{ echo stop >> target/ran; exit 0; }}
done
"""


def rows(*names, minutes=1, arguments=()):
    return f"[[part]]\nminutes = {minutes}\nrows = {json.dumps(names)}\narguments = {json.dumps(arguments)}\n"


class Rows(RepositoryTest):
    def setUp(self):
        super().setUp()
        self.write("Makefile", MAKEFILE)
        for name, text in [("scripts/install-deps", "#!/bin/sh\n"), ("scripts/chaos", CHAOS)]:
            self.write(name, text)
            (self.root / name).chmod(0o755)

    def assert_nothing_is_left(self):
        self.assertFalse(Path("/proc", self.read("target/pid").strip()).exists())
        self.assertFalse(Path(self.read("target/tmpdir").strip()).exists())

    def test_prompt_equals_the_fault_injectors(self):
        self.assertIn(f'"{PROMPT.decode().strip()}"', (ROOT / "tests/lab/src/bin/chaos.rs").read_text())

    def test_rows_share_a_process_and_have_their_own_results(self):
        self.declare(rows("a", "b", "last", "c"))
        self.verify(0, "run")
        self.assertEqual(self.take_ran(), ["start", "a", "b", "last", "start", "c", "stop"])

        for name in ["a", "b", "last", "c"]:
            self.assertEqual(self.result(f"matrix/{name}")["measurements"], {"idle": name})
        self.assertEqual(self.read("target/verify/logs/release/matrix/b.log"), f"output of b\n{PROMPT.decode()}")

    def test_row_that_does_not_pass_ends_the_process(self):
        self.declare(rows("a", "crashes", "inconclusive", "violates", "b"))
        self.assertIn("2 passed, 2 failed, 1 not run", self.verify(1, "run"))
        expected = ["start", "a", "crashes", "start", "inconclusive", "start", "violates", "stop", "start", "b", "stop"]
        self.assertEqual(self.take_ran(), expected)
        self.assertEqual(self.result("matrix/crashes")["measurements"], {})

    def test_other_arguments_or_another_kind_of_part_end_the_process(self):
        self.declare(rows("a"), rows("b", arguments=["--allow-missed-targets"]), command_part("command", "true"))
        self.verify(0, "run")
        self.assertEqual(self.take_ran(), ["start", "a", "stop", "start", "b", "stop", "command"])

    def test_budget_applies_to_each_row(self):
        self.declare(rows("a"), rows("long", minutes=10), rows("b"))
        self.verify(3, "run", "--budget", "9m")
        self.assertEqual(self.take_ran(), ["start", "a", "b", "stop"])

    def test_timeout_fails_only_its_row(self):
        self.declare(rows("a", "hangs"))
        short_limit = "from verify import execution; execution.MINUTES_MAX = 0.05; "
        self.assertIn("1 passed, 1 failed", self.verify(1, "run", prelude=short_limit))
        self.assertIn("timed out", self.result("matrix/hangs")["reason"])
        self.assert_nothing_is_left()

    def test_interruption_keeps_the_results_of_earlier_rows(self):
        self.declare(rows("a", "hangs", "b"))
        runner = self.start("run")
        self.wait_for((self.root / "target/pid").exists)
        runner.send_signal(signal.SIGINT)
        runner.communicate()
        self.assertEqual(runner.returncode, 130)
        self.assert_nothing_is_left()
        self.assertEqual(self.take_ran(), ["start", "a", "hangs"])

        self.verify(0, "run")
        self.assertEqual(self.take_ran(), ["start", "hangs", "b", "stop"])
