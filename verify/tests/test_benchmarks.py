"""Tests the statistics of the benchmarks, and that the pages and parts agree with the list of benchmarks."""

import contextlib
import io
import itertools
import re
import unittest
import zlib

from bench import ROOT, harness
from bench.benchmarks import BENCHMARKS
from bench.comparison import MET, MISSED, UNDECIDED, Comparison, Sample, Series, alternate, at_least, at_most, duration, number
from bench.systems import bulk_accounts, dujiang
from verify import measurements
from verify.catalog import Catalog


def series(values):
    return Series("side", "10 accounts in 1 MB", [Sample(value, 1, {"gateway": 1}, written_bytes={"Storage": value, "WAL": 3 * value}) for value in values])


def compare(ours, peer, target=at_least(1)):
    return Comparison(series(ours), series(peer), target)


class BulkAccounts(unittest.TestCase):
    def test_check_digit_matches_the_example_of_iso_7064(self):
        self.assertEqual(bulk_accounts.check_digit("0794"), 5)

    def test_accounts_are_distinct_and_in_the_slot_of_their_customer(self):
        accounts = bulk_accounts.generate(range(100, 200), 7, 51)
        self.assertEqual([int(number[5:17]) for _, number in accounts], list(range(7, 58)))
        for customer, number in accounts:
            self.assertIn(int(number[:5]), range(100, 200))
            self.assertEqual(int(number[:5]), zlib.crc32(customer.encode()) % 16384)


class CutOff(unittest.TestCase):
    def test_example_loses_its_automatic_cut_off(self):
        self.assertNotIn("--cut-off", dujiang.without_cut_off(dujiang.EXAMPLE.read_text()))


class Statistics(unittest.TestCase):
    def test_each_summand_must_meet_the_target(self):
        def side(**summands):
            return Series("side", "no data", [Sample(sum(summands.values()), 1, {}, summands=summands)] * 5)

        measurements = Comparison(side(Feign=10, Dubbo=60), side(Feign=50, Dubbo=40), at_most(1)).measurements()
        self.assertEqual([measurements[name] for name in ["ours", "ratio", "verdict"]], ["Feign 10.0, Dubbo 60.0", "1.50", MISSED])

    def test_verdict_is_undecided_if_the_spread_covers_the_target(self):
        cases = [
            ([13, 14, 15, 16, 17], at_least(1.2), MET),
            ([12, 14, 15, 16, 17], at_least(1.2), MET),
            ([11, 14, 15, 16, 17], at_least(1.2), UNDECIDED),
            ([7, 8, 9, 10, 12], at_least(1.2), UNDECIDED),
            ([7, 8, 9, 10, 11], at_least(1.2), MISSED),
            ([7, 8, 9, 10, 12], at_most(1.2), MET),
            ([7, 8, 9, 10, 13], at_most(1.2), UNDECIDED),
            ([13, 14, 15, 16, 17], at_most(1.2), MISSED),
        ]
        for ours, target, verdict in cases:
            with self.subTest(ours=ours, target=target):
                self.assertEqual(compare(ours, [10] * 5, target).verdict(), verdict)

    def test_four_samples_decide_nothing_and_are_not_published(self):
        comparison = compare([100] * 4, [1] * 4)
        self.assertEqual(comparison.verdict(), UNDECIDED)
        self.assertRaises(ValueError, comparison.report)

    def test_ratios_pair_the_samples_of_one_round(self):
        # The machine's speed varies by a factor of five. The ratio of the medians would be 1.5.
        result = compare([20, 30, 60, 100, 110], [10, 15, 40, 50, 44]).report()["measurements"]
        self.assertEqual([result[name] for name in ("ours", "peer", "ratio", "spread")], ["60.0", "40.0", "2.00", "1.50–2.50"])
        self.assertEqual((result["verdict"], result["verdict_zh"]), (MET, "达成"))

    def test_sides_with_different_numbers_of_samples_are_an_error(self):
        self.assertRaises(ValueError, compare([1] * 6, [1] * 5).report)

    def test_sample_without_completed_work_is_an_error(self):
        for value, operations in [(0, 1), (1, 0), (float("inf"), 1), (float("nan"), 1)]:
            with self.subTest(value=value, operations=operations):
                self.assertRaises(ValueError, Sample, value, operations, {})

    def test_cpu_time_and_bytes_are_divided_by_all_operations(self):
        slow = Sample(1, 1000, {"primary": 2, "client": 1}, failed_requests=2, written_bytes={"WAL": 1e6})
        fast = Sample(4, 4000, {"primary": 1}, written_bytes={"WAL": 1e6})
        ours = Series("ours", "our data", [slow, slow, slow, slow, fast])
        report = Comparison(ours, series([1] * 5), at_least(1)).report()

        self.assertEqual(report["measurements"]["cpu"], "1,620 µs; 1.00 s")
        self.assertEqual(report["measurements"]["data"], "our data; 10 accounts in 1 MB")
        for text in ["1.00 / 1.00 / 1.00 / 1.00 / 4.00", "Failed requests: 8", "client 500 µs", "WAL per operation: 625 bytes"]:
            self.assertIn(text, report["notes"][0])

    def test_every_other_round_reverses_the_order(self):
        clock = itertools.count(1)
        self.assertEqual(alternate(5, clock.__next__, clock.__next__), ([1, 4, 5, 8, 9], [2, 3, 6, 7, 10]))

    def test_numbers_have_three_significant_digits(self):
        for value, text in [(0, "0"), (0.4504, "0.450"), (0.99996, "1.00"), (20.226, "20.2"), (999.6, "1,000"), (21_349, "21,300")]:
            self.assertEqual(number(value), text)
        self.assertEqual([duration(seconds) for seconds in (0.000557, 0.25, 12)], ["557 µs", "250 ms", "12.0 s"])


class Harness(unittest.TestCase):
    def test_one_side_runs_at_a_time_and_each_turn_discards_a_warm_up(self):
        clock = itertools.count(1)
        events = []

        def side(name):
            @contextlib.contextmanager
            def running():
                events.append(f"start {name}")
                yield
                events.append(f"stop {name}")

            def sample():
                events.append(name)
                return Sample(next(clock), 1, {})

            return harness.Side(name, "no data", sample, running)

        size = harness.Size(accounts=0, seconds=0)
        benchmark = harness.Benchmark("turns", lambda _size: contextlib.nullcontext((side("A"), side("B"))), at_least(1), size)
        with contextlib.redirect_stderr(io.StringIO()):
            comparison = harness.measure(benchmark, size, rounds=2)

        self.assertEqual(", ".join(events), "start A, A, A, stop A, start B, B, B, B, stop B, start A, A, A, stop A")
        self.assertEqual(comparison.ratios(), [2 / 4, 7 / 5])
        self.assertEqual([sample.value for sample in comparison.ours.warm_ups], [6])

    def test_bytes_include_the_warm_ups_after_a_restart(self):
        ours = Series("ours", "no data", series([100]).samples, warm_ups=series([300]).samples)
        self.assertEqual(ours.bytes_per_operation()["Storage"], 200)

    def test_proxies_are_judged_without_the_client_and_the_program(self):
        def side(**cpu_s):
            return Series("side", "no data", [Sample(1, 6_000, cpu_s)] * 5)

        ours, peer = side(gateway=0.75, sidecar=0.25, client=5), side(haproxy=3, responder=1)
        result = Comparison(ours, peer, at_least(1), proxy_target=at_least(2)).measurements()
        self.assertEqual([result[f"proxy_{name}"] for name in ("ours", "peer", "ratio", "verdict")], ["6,000", "2,000", "3.00", MET])

    def test_bytes_are_judged_over_all_rounds(self):
        comparison = Comparison(series([400, 600]), series([1, 1]), at_least(1), {"Storage": 500, "WAL": 1_499})
        expected = {"storage": "500", "storage_verdict": MET, "wal": "1,500", "wal_verdict": MISSED}
        self.assertEqual(comparison.byte_measurements(), expected)

    def test_any_number_of_units_covers_each_slot_once(self):
        for count in (1, 7, 32):
            ranges = re.findall(r"slots: \[(\d+)-(\d+)\]", dujiang.with_units(dujiang.EXAMPLE.read_text(), count))
            self.assertEqual(len(ranges), count)
            self.assertEqual([slot for first, last in ranges for slot in range(int(first), int(last) + 1)], list(range(16384)))


class Publication(unittest.TestCase):
    def test_each_benchmark_is_one_part_on_the_release_build(self):
        parts = Catalog(ROOT).select(["bench"])
        self.assertLessEqual(len(BENCHMARKS), 12, "delete a benchmark for each new one; see bench/README.md")
        self.assertEqual({part.name: part.subject for part in parts}, {f"bench/{name}": f"bench/run {name}" for name in BENCHMARKS})
        self.assertTrue(all(part.is_optimized for part in parts))

    def test_pages_name_only_measurements_that_exist(self):
        for page, part, measurement, _ in measurements.marks(ROOT):
            if part.startswith("bench/"):
                benchmark = BENCHMARKS[part.removeprefix("bench/")]
                names = Comparison(series([1]), series([1]), benchmark.target, benchmark.bytes_max, benchmark.proxy_target).measurements()
                self.assertIn(measurement, names, page)

    def test_each_row_has_one_part_and_shows_its_target(self):
        for page in measurements.PAGES:
            published = set()
            for line in (ROOT / page).read_text().splitlines():
                parts = {part for _, part, *_ in measurements.MARK.findall(line) if part.startswith("bench/")}
                if parts and line.startswith("|"):
                    [part] = parts
                    self.assertIn(f"| {BENCHMARKS[part.removeprefix('bench/')].target} |", line, page)
                    published.add(part)

            if page == "bench/README.md":
                self.assertEqual(published, {f"bench/{name}" for name in BENCHMARKS})
