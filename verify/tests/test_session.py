"""Whole sessions of the real runner, with parts that are shell commands."""

import signal
from pathlib import Path

from .repository import RepositoryTest, command_part

# Leaves a process that has its own session and no parent, as `dujiang up --detach` does. It also ignores SIGTERM.
DAEMON = """setsid --fork sh -c 'trap "" INT TERM; echo $$ > target/pid.new; mv target/pid.new target/pid; exec sleep 600'"""
AWAIT_DAEMON = "until [ -e target/pid ]; do sleep 0.01; done"
IMPATIENT = "from verify import processes; processes.GRACE_S = 0.2; "
README = "# Example\n\n## Benchmarks\n| Measurement | Result |\n|---|---|\n| Gap | {} s |\n"


class Outcomes(RepositoryTest):
    def test_failure_hides_no_later_part_and_only_it_runs_again(self):
        self.declare(command_part("a", "true"), command_part("b", "test -e target/fixed"), command_part("c", "true"))
        self.verify(1, "run")
        self.assertEqual(self.take_ran(), ["a", "b", "c"])
        self.verify(1, "status")

        self.write("target/fixed", "")
        self.verify(0, "run")
        self.assertEqual(self.take_ran(), ["b"])
        self.verify(0, "status")
        self.assertIn("passed, **after 1 failed**", self.read("docs/reference/verification.md"))
        self.assertIn("Of 3 parts, 3 passed", self.read("docs/reference/verification.md"))

    def test_missing_need_or_skipped_test_is_not_a_pass(self):
        self.declare(
            command_part("absent", "true", needs=["absent"]),
            command_part("uninstallable", "true", needs=["uninstallable"]),
            command_part("status", "exit 77"),
            command_part("line", "echo '  SKIP: no disk'"),
            command_part("unittest", "echo 'OK (skipped=1)'"),
            command_part("empty", "printf 'Ran 0 tests in 0.000s\\nOK\\n'"),
        )
        self.assertIn("0 passed, 0 failed, 6 not run", self.verify(3, "run"))
        self.assertEqual(self.take_ran(), ["status", "line", "unittest", "empty"])
        self.verify(3, "status")

    def test_ledger_violation_fails_a_part_that_exits_with_0(self):
        self.declare(command_part("a", 'echo "money was lost" > "$DUJIANG_VIOLATIONS/1"'))
        self.assertIn("money was lost", self.verify(1, "run"))

    def test_debug_results_neither_count_nor_replace_release_results(self):
        self.declare(command_part("a", "test ! -e target/broken"))
        self.verify(0, "run", "--debug", "a")
        self.verify(3, "run", "--debug")
        self.verify(3, "status")
        self.assertIn("not run; passed on a debug build", self.read("docs/reference/verification.md"))

        self.verify(0, "run")
        self.write("target/broken", "")
        self.verify(1, "run", "--debug", "--force")
        self.verify(0, "status")

    def test_forced_run_keeps_the_order_of_the_catalog(self):
        self.declare(command_part("a", "true"), command_part("b", "false"))
        self.verify(1, "run")
        self.verify(1, "run", "--force")
        self.assertEqual(self.take_ran(), ["a", "b", "a", "b"])

    def test_budget_leaves_a_long_part_for_a_later_session(self):
        self.declare(command_part("a", "true"), command_part("long", "true", minutes=10), command_part("c", "true"))
        self.verify(3, "run", "--budget", "9m")
        self.assertEqual(self.take_ran(), ["a", "c"])
        self.verify(0, "run", "--budget", "1h")
        self.assertEqual(self.take_ran(), ["long"])

    def test_selects_groups_and_rejects_unknown_names(self):
        self.declare(command_part("x/a", "true"), command_part("x/b", "true"), command_part("xy", "false"))
        self.verify(0, "run", "x")
        self.assertEqual(self.take_ran(), ["x/a", "x/b"])
        self.verify(2, "run", "z")

    def test_published_number_comes_from_the_record(self):
        report = """echo '{"measurements": {"gap_s": "2.5"}}' > "$VERIFY_RESULT" """
        self.declare(command_part("bench/gap", report))
        self.write("README.md", README.format("9"))
        self.assertIn('"Gap" names no part', self.verify(3, "run"))

        self.write("README.md", README.format("<!-- measurement bench/gap gap_s -->9<!-- end -->"))
        self.verify(3, "status")
        self.verify(0, "run")
        self.assertIn("gap_s -->2.5<!-- end --> s |", self.read("README.md"))

        self.write("src/main.rs", "// uncommitted\n")
        self.verify(0, "run", "bench")
        self.assertIn("**Not verified.** README.md: bench/gap", self.read("docs/reference/verification.md"))

    def test_status_needs_an_intact_record_and_its_pages(self):
        self.declare(command_part("a", "true"))
        self.verify(0, "run")
        record = self.read("verify/record.json")

        for damaged in [record[:-9], f"<<<<<<< HEAD\n{record}", record.replace('"passed"', '"skipped"'), record.replace('"notes": []', '"notes": null')]:
            self.write("verify/record.json", damaged)
            self.assertIn("verify/record.json is damaged", self.verify(2, "status"))

        self.write("verify/record.json", record)
        self.write("docs/reference/verification.md", "All is well.\n")
        self.assertIn("verification.md differs from the record", self.verify(3, "status"))

    def test_callers_variables_do_not_shorten_a_part(self):
        self.declare(command_part("a", 'test -z "${DUJIANG_SEQUENCE_STEPS:-}${MAKEFLAGS:-}" -a "$DUJIANG_BANK_SEEDS" = 7') + 'env.DUJIANG_BANK_SEEDS = "7"\n')
        caller = "import os; os.environ.update(DUJIANG_SEQUENCE_STEPS='1', DUJIANG_BANK_SEEDS='1', MAKEFLAGS='i'); "
        self.assertIn("Ignoring the variable DUJIANG_SEQUENCE_STEPS", self.verify(0, "run", prelude=caller))


class Processes(RepositoryTest):
    def assert_daemon_is_gone(self):
        self.assertFalse(Path("/proc", self.read("target/pid").strip()).exists())

    def test_timeout_fails_the_part_and_leaves_no_process(self):
        self.declare(command_part("slow", f"{DAEMON}; {AWAIT_DAEMON}; sleep 600"))
        short_limit = "from verify import execution; execution.MINUTES_MAX = 0.03; "
        self.assertIn("timed out", self.verify(1, "run", prelude=IMPATIENT + short_limit))
        self.assert_daemon_is_gone()

    def test_passed_part_leaves_no_process(self):
        self.declare(command_part("a", f"{DAEMON}; {AWAIT_DAEMON}"))
        self.verify(0, "run", prelude=IMPATIENT)
        self.assert_daemon_is_gone()

    def test_interruption_leaves_no_process_and_the_next_session_resumes(self):
        waiting = f"[ -e target/pid ] || {{ {DAEMON}; sleep 600; }}"
        self.declare(command_part("a", "true"), command_part("b", waiting), command_part("c", "true"))

        runner = self.start("run", prelude=IMPATIENT)
        self.wait_for((self.root / "target/pid").exists)
        self.assertIn("another `make verify` is running", self.verify(2, "run"))
        other_target = "import os; os.environ['CARGO_TARGET_DIR'] = 'target/other'; "
        self.assertIn("another `make verify` is running", self.verify(2, "run", prelude=other_target))
        runner.send_signal(signal.SIGINT)
        runner.communicate()
        self.assertEqual(runner.returncode, 130)
        self.assert_daemon_is_gone()
        self.assertEqual(self.take_ran(), ["a", "b"])

        self.verify(0, "run")
        self.assertEqual(self.take_ran(), ["b", "c"])
