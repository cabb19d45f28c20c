#!/usr/bin/python3
"""Counts the verdicts of the decoder and the standards on other projects' test data, and times a check of the bank's source.

Each corpus is a checkout outside this repository; its module names the commit. RESULTS/corpora.{json,md} keep the corpora that are not given.
"""

import argparse
import importlib
import json
import os
import pathlib
import subprocess
import sys
import time

sys.dont_write_bytecode = True
BENCH = pathlib.Path(__file__).resolve().parent.parent
sys.path.append(str(BENCH))

from dujiang import RELEASE, ROOT  # noqa: E402
from harness import machine  # noqa: E402
from ledger.report import table  # noqa: E402

CORPORA = {"cobrix": "AbsaOSS/cobrix", "squawk": "sbdchd/squawk", "oasdiff": "oasdiff/oasdiff"}
CHECK_S_MAX = 2
CHECK_MB_MAX = 200


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=pathlib.Path, default=RELEASE / "dujiang")
    parser.add_argument("--results", type=pathlib.Path, default=BENCH / "results")
    for name, repository in CORPORA.items():
        parser.add_argument(f"--{name}", type=pathlib.Path, metavar="DIR", help=f"a checkout of github.com/{repository}")
    args = parser.parse_args()

    program = args.program.resolve()
    file = args.results / "corpora.json"
    args.results.mkdir(parents=True, exist_ok=True)
    results = json.loads(file.read_text()) if file.exists() else {}
    results["source"] = check_source(program)
    for name in CORPORA:
        if corpus := getattr(args, name):
            module = importlib.import_module(name)
            results[name] = {"machine": machine(), "method": module.__doc__.strip(), "counts": module.measure(program, corpus.resolve())}
        file.write_text(json.dumps(results, indent=1, ensure_ascii=False) + "\n")

    file.with_suffix(".md").write_text(page(results))
    print(page(results))
    sys.exit(any(met is False for *_, met in rows(results)))


def check_source(program):
    started_at = time.monotonic()
    process = subprocess.Popen([program, "standards", "check", ROOT / "apps/bank"], stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    return {"machine": machine(), "seconds": round(time.monotonic() - started_at, 2), "mb": round(usage.ru_maxrss * 1024 / 1e6),
            "exit_code": os.waitstatus_to_exitcode(status)}


def rows(results):
    """Name, result, target, and whether it is met."""
    for name in filter(results.get, CORPORA):
        for row in results[name]["counts"]:
            share = row["count"] / row["total"]
            cells = f"{name}: {row['name']}", f"{row['count']} of {row['total']} ({share:.1%})"
            if "at_least" in row:
                yield *cells, f"at least {row['at_least']:.0%}", share >= row["at_least"]
            elif "at_most" in row:
                yield *cells, f"at most {row['at_most']:.0%}", share <= row["at_most"]
            else:
                yield *cells, "", None

    source = results["source"]
    met = source["exit_code"] == 0 and source["seconds"] <= CHECK_S_MAX and source["mb"] <= CHECK_MB_MAX
    yield "check of the bank's source", "{seconds} s, {mb} MB, exit code {exit_code}".format(**source), f"{CHECK_S_MAX} s, {CHECK_MB_MAX} MB", met


def page(results):
    summary = [[*cells, {True: "yes", False: "NO", None: ""}[met]] for *cells, met in rows(results)]
    lines = ["# corpora", "", results["source"]["machine"], "", *table(["measurement", "result", "target", "met"], summary), ""]
    for name in filter(results.get, CORPORA):
        lines += [f"## {CORPORA[name]}", "", results[name]["method"], ""]
        for row in results[name]["counts"]:
            if row.get("cases"):
                lines += [f"Deviations in \"{row['name']}\":", "", "```text", *map(str, row["cases"]), "```", ""]
    return "\n".join(lines)


if __name__ == "__main__":
    main()
