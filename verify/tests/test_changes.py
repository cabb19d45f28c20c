"""Which parts run again after a change, and what the record then claims."""

import json

from verify import pages
from verify.catalog import Catalog
from verify.changes import EARLIER, Changes
from verify.record import NOT_RUN, PASSED, Record, Result

from .repository import RepositoryTest, command_part

README = "# Example\n\n## Benchmarks\n| Measurement | Result |\n|---|---|\n| Gap | <!-- measurement bench/gap gap_s -->9<!-- end --> s |\n"


class Sessions(RepositoryTest):
    def change(self, name, text="changed\n"):
        self.write(name, text)
        self.commit()

    def run_parts(self, *arguments):
        self.verify(0, "run", *arguments)
        return self.take_ran()

    def test_after_a_fix_only_failed_new_and_affected_parts_run_in_that_order(self):
        self.declare(
            command_part("unaffected", "true"),
            command_part("affected", "true", inputs=["src/*"]),
            command_part("new", "true"),
            command_part("failed", "grep changed src/main.rs"),
        )
        self.verify(1, "run", "unaffected", "affected", "failed")
        self.take_ran()
        candidate = self.result("unaffected")["commit"]

        self.change("src/main.rs")
        self.verify(1, "status")
        self.assertEqual(self.run_parts(), ["failed", "new", "affected"])

        fix = self.result("failed")["commit"]
        self.assertNotEqual(fix, candidate)
        self.assertIn(f"| `unaffected` |  | passed | {candidate},", self.read(pages.VERIFICATION))
        self.assertIn(f"| `failed` |  | passed | {fix},", self.read(pages.VERIFICATION))

    def test_status_shows_a_change_of_the_product_and_a_named_part_runs_again(self):
        self.declare(command_part("a", "true"), command_part("b", "true"))
        self.run_parts()
        candidate = self.result("a")["commit"]

        self.change("docs/runbooks/Full.md")
        status = self.verify(0, "status")
        self.assertRegex(status, rf"earlier +a +passed at {candidate}; changed since: docs/runbooks/Full.md\n")
        self.assertIn("The product has changed since 2 of these passes", status)
        self.verify(3, "status", "a")

        self.assertEqual(self.run_parts(), [])
        self.assertEqual(self.run_parts("a"), ["a"])
        self.assertEqual(self.run_parts("*"), ["b"])
        self.assertNotIn("has changed", self.verify(0, "status"))

    def test_inputs_definitions_and_the_lock_file_affect_parts(self):
        reader = command_part("b", "true", inputs=["docs/guide.md"])
        self.declare(command_part("a", "true"), reader)
        self.run_parts()

        for name, affected in [("docs/other.md", []), ("docs/guide.md", ["b"]), ("Cargo.lock", ["a", "b"])]:
            self.change(name)
            self.assertCountEqual(self.run_parts(), affected, name)

        self.git("mv", "docs/guide.md", "docs/moved.md")
        self.commit()
        self.assertEqual(self.run_parts(), ["b"])

        self.declare(command_part("a", "true", minutes=2), reader)
        self.assertEqual(self.run_parts(), [])
        self.declare(command_part("a", "true && true"), reader)
        self.assertEqual(self.run_parts(), ["a"])

    def test_pass_with_uncommitted_changes_does_not_count(self):
        self.declare(command_part("a", "true"))
        self.write("src/new.rs", "")
        self.assertIn("commit src/new.rs", self.verify(0, "run", "a"))
        self.assertRegex(self.result("a")["commit"], r"^[0-9a-f]{8}\+$")
        self.verify(3, "run")

        (self.root / "src/new.rs").unlink()
        self.verify(3, "status")
        self.assertIn("not run; passed with uncommitted changes", self.read(pages.VERIFICATION))

    def test_edit_during_a_part_marks_its_commit(self):
        self.declare(command_part("prose", "echo edit >> README.md"), command_part("product", "echo edit >> src/main.rs"))
        self.verify(3, "run")
        self.assertEqual(self.result("product")["commit"], self.result("prose")["commit"] + "+")

    def test_text_that_a_run_generates_affects_no_part(self):
        report = """echo '{"measurements": {"gap_s": "2.5"}}' > "$VERIFY_RESULT" """
        self.write("README.md", README)
        # The second part passes only if the number was published before the end of the session.
        self.declare(command_part("bench/gap", report, inputs=["README.md"]), command_part("site", "grep '>2.5<' README.md", inputs=["*"]))
        self.run_parts()
        self.commit()
        self.verify(0, "status")

        # The rest of the row is still an input.
        self.change("README.md", self.read("README.md").replace("| Gap |", "| Pause |"))
        self.assertIn("0 passed, 0 failed, 2 not run", self.verify(3, "status"))

    def test_failure_on_the_same_sources_is_marked_after_a_commit_of_the_record(self):
        self.declare(command_part("a", "test -e target/calm"))
        self.verify(1, "run")
        self.change("target/calm")
        self.run_parts()
        self.assertIn("passed, **after 1 failed**", self.read(pages.VERIFICATION))

    def test_another_clone_accepts_the_record_if_it_has_the_commits(self):
        self.declare(command_part("a", "true"))
        self.run_parts()
        self.commit()
        self.git("clone", ".", "target/clone")
        self.git("clone", "--depth", "1", self.root.as_uri(), "target/shallow")

        self.root = self.root / "target/clone"
        self.verify(0, "status")
        self.root = self.root.with_name("shallow")
        self.assertIn("which this clone lacks", self.verify(3, "status"))

    def test_reads_the_record_of_version_0_2(self):
        result = {"outcome": "passed", "measurements": {"ours": "3.0"}, "commit": "6fae7513", "build": "65d8ce2e", "fingerprint": "5630"}
        self.write("verify/record.json", json.dumps({"last_complete": {"parts": 1}, "results": {"a": {"release": result}}}))
        self.assertEqual(Record(self.root).latest("a"), Result(PASSED, measurements={"ours": "3.0"}, commit="6fae7513"))


class Packages(RepositoryTest):
    def test_tests_depend_on_the_packages_that_cargo_compiles_for_them(self):
        for directory, tables in {
            "tests/sim": "[dev-dependencies]\nharness.workspace = true\n",
            "tests/harness": "[dependencies]\nunit.workspace = true\nserde = '1'\n[dev-dependencies]\ngateway.workspace = true\n",
            "crates/unit": "",
            "crates/gateway": "",
        }.items():
            self.write(f"{directory}/Cargo.toml", f'[package]\nname = "{directory.partition("/")[2]}"\n{tables}')
        self.write("tests/sim/tests/main.rs", 'const SCHEMA: &str = include_str!("../../../crates/gateway/schema.sql");\n')
        unit_tests = '#[cfg(test)]\nmod tests {\n    include_str!("../../../docs/tested.md");\n}\n'
        self.write("tests/harness/src/pages.rs", f'{unit_tests}include_str!("../../../docs/embedded.md");\n')
        entry = '[[part]]\nminutes = 1\ntiers = ["default"]\ntests = ["tests/sim seeds::*"]\n'
        self.declare(f'{entry}name = "sim"\n', f'{entry}name = "platform"\noptimized = true\n')
        catalog = Catalog(self.root)

        for name, expected in [
            ("tests/sim/tests/seeds.rs", [NOT_RUN, NOT_RUN]),
            ("tests/harness/src/lib.rs", [NOT_RUN, NOT_RUN]),
            ("tests/harness/tests/it.rs", [PASSED, PASSED]),
            ("docs/tested.md", [PASSED, PASSED]),
            ("docs/embedded.md", [NOT_RUN, NOT_RUN]),
            ("crates/unit/src/lib.rs", [NOT_RUN, EARLIER]),
            ("crates/unit/README.md", [PASSED, PASSED]),
            ("crates/gateway/src/lib.rs", [EARLIER, EARLIER]),
            ("crates/gateway/schema.sql", [NOT_RUN, EARLIER]),
            ("examples/manifest.yaml", [NOT_RUN, EARLIER]),
        ]:
            self.write(name, "")
            changes = Changes(self.root, catalog)
            result = Result(PASSED, commit=changes.head)
            self.assertEqual([changes.standing(part, result)[0] for part in catalog.parts.values()], expected, name)
            (self.root / name).unlink()
