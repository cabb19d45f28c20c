"""The checks that nothing is left out of the parts, on an invented list of tests."""

from pathlib import Path

from verify import Error, checks, execution, invariants, inventory
from verify.catalog import Catalog
from verify.scenarios import Scenarios

from .repository import RepositoryTest

SIMULATOR = inventory.Binary("sim::it", "tests/sim", Path())
STALLS = inventory.Test(SIMULATOR, "seeds::stalls")
PLATFORM = inventory.Binary("platform::it", "tests/platform", Path())
PART = '[[part]]\nname = "sim"\nminutes = 1\ntiers = ["default", "full"]\ntests = ["tests/sim seeds::*"]\n'


class Checks(RepositoryTest):
    def catalog(self, *parts):
        self.declare(*parts)
        return Catalog(self.root)

    def assert_problem(self, problems, text):
        problems = list(problems)
        self.assertTrue(any(text in problem for problem in problems), problems)

    def test_finds_tests_outside_the_parts_and_parts_without_tests(self):
        catalog = self.catalog(PART)
        self.assertEqual(list(checks.check_tests(catalog, [STALLS])), [])
        self.assert_problem(checks.check_tests(catalog, []), "sim selects no test")

        for test, problem in [
            (inventory.Test(PLATFORM, "seeds::stalls"), "belongs to no part"),
            (inventory.Test(SIMULATOR, "stalls::other"), "belongs to no part"),
            (inventory.Test(SIMULATOR, "seeds::slow", "extended", "slow"), "belongs to no part"),
            (inventory.Test(SIMULATOR, "seeds::bare", "", ""), "TIER: reason"),
            (inventory.Test(SIMULATOR, "seeds::mounts", "full", "needs root to mount"), "needs root, but sim does not"),
        ]:
            with self.subTest(test):
                self.assert_problem(checks.check_tests(catalog, [STALLS, test]), problem)

    def test_finds_unlisted_and_missing_rows(self):
        catalog = self.catalog('[[part]]\nminutes = 1\nrows = ["20 % loss", "old"]\n')
        self.assertIn("matrix/20-loss", catalog.parts)
        problems = list(checks.check_list(catalog, "rows", ["20 % loss", "new"]))
        self.assertEqual(len(problems), 2)
        self.assert_problem(problems, '"new" belongs to no part')
        self.assert_problem(problems, '"old" does not exist')

    def test_invariant_needs_a_part_and_a_quick_test(self):
        catalog = self.catalog(PART)
        self.write(invariants.PATH, "| Property | Test |\n|---|---|\n| Safe. | `stalls` in `tests/sim/it/seeds.rs` |\n")

        def problems(*tests):
            return list(checks.check_invariants(catalog, invariants.cited_tests(self.root, tests)))

        self.assertEqual(problems(STALLS), [])
        self.assert_problem(problems(inventory.Test(PLATFORM, "seeds::stalls")), "belongs to no part")

        slow = inventory.Test(SIMULATOR, "seeds::stalls", "full", "many seeds")
        self.assert_problem(problems(slow, inventory.Test(SIMULATOR, "other::stalls")), "has no test in `make test`")

    def test_rejects_a_long_or_misspelled_part(self):
        for old, new in [("minutes = 1", "minutes = 11"), ("tiers", "tier"), ("minutes", 'needs = ["rot"]\nminutes')]:
            with self.subTest(new), self.assertRaises(Error):
                self.catalog(PART.replace(old, new))

    def test_scenarios_depend_only_on_the_modules_that_they_use(self):
        self.write("it/all/mod.rs", "mod archive;\nmod backups;\nmod moves;\nmod support;\n")
        self.write("it/all/archive.rs", "use super::{\n    backups::start,\n};\n")
        self.write("it/all/backups.rs", "fn start() {\n    crate::all::support::start();\n}\n")
        self.write("it/all/moves.rs", "// Unlike backups, a move copies nothing.\n")
        self.write("it/all/support.rs", "")
        scenarios = Scenarios(self.root, "it/all", "it/scripts")

        for selectors, unused in [
            (["it all::archive::*"], ["moves"]),
            (["it all::moves::one"], ["archive", "backups", "support"]),
            (["it all::moves::*", "it all::backups::*"], ["archive"]),
            (["it all::moves::*", "it *archive*"], []),
            (["it all::m*::*"], []),
            (["it"], []),
        ]:
            self.assertEqual(scenarios.unused_files(selectors), {f"it/all/{module}.rs" for module in unused}, selectors)

    def test_scenarios_depend_only_on_the_scripts_that_they_run(self):
        def test(name, statement):
            return f"#[tokio::test]\n#[ignore]\nasync fn {name}() {{\n    if true {{\n    }}\n    {statement};\n}}\n"

        functions = [
            test("kafka", 'python("kafka.py")'),
            'fn run_suite(class: &str) {\n    python("suite.py");\n}\n',
            test("members_as_pods", 'run_suite("Members")'),
        ]
        self.write("it/all/runtimes.rs", "\n".join(functions))
        self.write("it/all/forges.rs", "use super::runtimes::run_suite;\n" + test("push", 'run_suite("Forge")'))
        self.write("it/all/moves.rs", test("one", "()"))

        scripts = {
            "suite": "from cluster import WORKSPACE\nfrom forge import Forge\nfrom members import (\n    Members,\n)\nunittest.main()\n",
            "cluster": "",
            "forge": "class Forge: pass\n",
            "members": "class Members:\n    def test(self):\n        import os, writers\n",
            "writers": "",
            "kafka": 'from forge import Forge\nrun("tools/writers.py")\n',
        }
        for name, source in scripts.items():
            self.write(f"it/scripts/{name}.py", source)
        scenarios = Scenarios(self.root, "it/all", "it/scripts")

        for selector, used in [
            ("it all::runtimes::members_*", {"suite", "cluster", "members", "writers"}),
            ("it all::runtimes::kafka", {"suite", "cluster", "kafka", "forge", "writers"}),
            ("it all::forges::push", {"suite", "cluster", "forge"}),
            ("it all::moves::*", set()),
            ("it all::runtimes::*", set(scripts)),
            ("it", set(scripts)),
        ]:
            unused = scenarios.unused_files([selector])
            self.assertEqual({name for name in scripts if f"it/scripts/{name}.py" not in unused}, used, selector)

    def test_reads_the_summary_of_nextest(self):
        output = """        FAIL [   0.004s] (1/3) toy::it a::fails
     Summary [   0.012s] 3 tests run: 1 passed, 1 failed, 1 timed out, 4 skipped
        FAIL [   0.004s] (1/3) toy::it a::fails
     TIMEOUT [  60.004s] (3/3) toy::it b::hangs
"""
        self.assertEqual(execution.nextest_summary(output), (1, ["a::fails", "b::hangs"]))
