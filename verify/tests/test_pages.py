"""Writes every generated page from a record that has each kind of result."""

from bench.comparison import Comparison, Sample, Series, at_most
from verify import measurements, pages
from verify.catalog import Catalog
from verify.record import DEBUG, FAILED, NOT_RUN, PASSED, RELEASE, Record, Result

from .repository import ROOT, RepositoryTest, command_part

COMMANDS = ["bench/failover", "bench/move-loaded", "lab/drills", "lab/random-faults", "lab/soak", "debug", "absent"]
ROWS = '[[part]]\nminutes = 1\nrows = ["full disk", "slow disk", "power cut"]\n'
SPLIT_ROWS = '[[part]]\nminutes = 1\nrows = ["hostile tenant"]\npart_per_cell = true\n'


def benchmark_report():
    def series(name, seconds):
        return Series(name, "10 accounts in 1 MB", [Sample(seconds, 1, {"primary": 1})] * 5)

    return Comparison(series("Dujiang", 3), series("Patroni", 20), at_most(0.25)).report()


class AllPages(RepositoryTest):
    def setUp(self):
        super().setUp()
        self.declare(*(command_part(name, "true") for name in COMMANDS), ROWS, SPLIT_ROWS)
        for page in measurements.PAGES:
            self.write(page, measurements.without_values((ROOT / page).read_text()))

        catalog = Catalog(self.root)
        record = Record(self.root)
        record.invariants = {"Holds": ["lab/drills"], "Broken": ["lab/drills", "lab/soak"], "Unknown": ["lab/random-faults"]}

        def add(name, outcome, profile=RELEASE, **details):
            origin = {"commit": "0123abcd", "date": "2026-01-02T03:04:05Z"}
            record.add(name, profile, Result(outcome, **origin | details))

        add("bench/failover", PASSED, **benchmark_report())
        add("bench/move-loaded", FAILED, reason="timed out", **benchmark_report())
        add("lab/drills", PASSED, measurements={"move": "0.4 s"}, notes=["two rounds"])
        add("lab/random-faults", PASSED, commit="0123abcd+")
        add("lab/soak", FAILED, reason="exit status 1")
        add("debug", PASSED, DEBUG)
        add("absent", NOT_RUN, reason="needs root")
        add("matrix/full-disk", FAILED, measurements={"idle": "ok, 2 s", "under load": "lost"}, notes=["under load: no cure"])
        add("matrix/slow-disk", PASSED, measurements={"idle": "ok, 1 s"}, commit="0123abcd+")
        add("matrix/hostile-tenant/idle", PASSED, measurements={"idle": "ok"})
        add("matrix/hostile-tenant/mid-move", PASSED, measurements={"mid-move": "ok, 3 s"})
        pages.write(self.root, catalog, record)

    def assert_has(self, page, *texts):
        for text in texts:
            self.assertIn(text, self.read(page))

    def test_verification_shows_each_outcome(self):
        self.assert_has(
            pages.VERIFICATION,
            "Of 15 parts, 4 passed, 3 failed, and 8 have not run",
            "| 0123abcd | 2026-01-02 | 4 | 3 | 0 |",
            "| `bench/failover` |  | passed | 0123abcd, release, 2026-01-02 |",
            "| `bench/move-loaded` |  | **failed** |",
            "| `lab/random-faults` |  | not run; passed with uncommitted changes |",
            "| `debug` |  | not run; passed on a debug build |",
            "| needs root |",
            "| Holds | `lab/drills` | passed |",
            "| Broken | `lab/drills`, `lab/soak` | **failed** |",
            "| Unknown | `lab/random-faults` | not run |",
        )

    def test_fault_matrix_shows_cells_and_the_labs_measurements(self):
        self.assert_has(
            pages.MATRIX,
            "| full disk | ok, 2 s | lost | - | - | - | **failed** |",
            "| slow disk | ok, 1 s | - | - | - | - | not run; passed with uncommitted changes |",
            "| power cut | - | - | - | - | - | not run | never |",
            "| hostile tenant | ok | - | ok, 3 s | - | - | not run | never |",
            "* full disk, under load: no cure",
            "Part `lab/drills`: passed. Last run: 0123abcd, release, 2026-01-02.\n\n* move: 0.4 s\n* two rounds",
            "Part `lab/soak`: **failed**.",
        )

    def test_only_a_passed_benchmark_is_published(self):
        for page in measurements.PAGES:
            self.assert_has(page, "bench/failover ours -->3.00<", "bench/failover ratio -->0.150<", "bench/move-loaded ours --><")
        self.assert_has("README.md", "bench/failover verdict -->met<")
        self.assert_has("README.zh.md", "bench/failover verdict_zh -->达成<")
        self.assert_has(pages.VERIFICATION, "**Not verified.** README.md: bench/move-loaded has not recorded")
        self.assertNotIn("bench/failover has not recorded", self.read(pages.VERIFICATION))
