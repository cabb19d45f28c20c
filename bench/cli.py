"""Runs one benchmark against its peer, and prints the result. Needs root. Only `make verify` publishes a result."""

import argparse
import dataclasses
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile

from . import Unsupported, harness
from .benchmarks import BENCHMARKS, EXPERIMENTS
from .comparison import SAMPLES_MIN
from .systems.dujiang import LAB, PROGRAMS

RUNNABLE = BENCHMARKS | EXPERIMENTS
# See verify/execution.py.
EXIT_NOT_RUN = 77
RESULT = "VERIFY_RESULT"
CONTAINED = "DUJIANG_BENCH_CONTAINED"
# The shell is process 1, and reaps orphans. A killed PostgreSQL server leaves files in /dev/shm.
INIT = 'mount -t tmpfs tmpfs /dev/shm && mkdir -p "$TMPDIR" && "$@"; exit $?'


def parse(arguments):
    listing = "\n".join(f"  {name:20}{benchmark.measures}" for name, benchmark in RUNNABLE.items())
    epilog = f"benchmarks:\n{listing}\n\nDUJIANG_BUILT names the directory of the programs; the default is that of `make release`."
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", choices=RUNNABLE, metavar="BENCHMARK")
    parser.add_argument("--samples", type=positive, default=SAMPLES_MIN, help="of each side (default: %(default)s, the fewest that decide)")
    parser.add_argument("--accounts", type=positive, help="on each side, instead of the benchmark's own number")
    parser.add_argument("--seconds", type=positive, help="of a sample under load, instead of the benchmark's own duration")
    parser.add_argument("--units", type=positive, help="of many-units, instead of 32")

    options = parser.parse_args(arguments)
    if options.units and not RUNNABLE[options.name].size.units:
        parser.error(f"{options.name} has a fixed number of units")
    return options


def positive(text):
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def main(arguments):
    """Returns the exit status. A missed target is a valid result, and has the status 0."""
    options = parse(arguments)
    return contain(lambda: run(options))


def contain(measure):
    """Calls `measure` in a PID namespace, and returns the exit status."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _frame: sys.exit(128 + received))

    try:
        if os.geteuid() != 0:
            raise Unsupported("the benchmarks need root, because the peers run PostgreSQL as the user postgres")
        if not (PROGRAMS / "dujiang").exists():
            raise Unsupported(f"{PROGRAMS} has no program dujiang; run `make release`, or set DUJIANG_BUILT")
        # The lab has a PID namespace of its own.
        return measure() if CONTAINED in os.environ or LAB in os.environ else run_contained()
    except Unsupported as reason:
        print(reason, file=sys.stderr)
        return EXIT_NOT_RUN


def run(options):
    benchmark = RUNNABLE[options.name]
    overrides = {name: value for name in ("accounts", "seconds", "units") if (value := getattr(options, name))}
    size = dataclasses.replace(benchmark.size, **overrides)
    comparison = harness.measure(benchmark, size, options.samples)

    print(benchmark.measures)
    for name, text in (comparison.byte_measurements() | comparison.proxy_measurements()).items():
        print(f"{name}: {text}")
    print("Ratio {ratio} ({spread}), target {target}: {verdict}".format(target=benchmark.target, **comparison.measurements()))
    if RESULT in os.environ:
        pathlib.Path(os.environ[RESULT]).write_text(json.dumps(comparison.report()))
    return 0


def run_contained():
    """Runs this program again in a PID namespace, and returns its exit status.

    However the program ends, the kernel then kills all that it has started, including daemons. Its temporary files are removed too,
    except after SIGKILL.
    """
    command = ["setpriv", "--pdeathsig", "KILL", "unshare", "--pid", "--ipc", "--mount-proc", "--kill-child"]
    command += ["sh", "-c", INIT, "sh", sys.executable, *sys.argv]

    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        os.chmod(directory, 0o1777)
        environment = os.environ | {CONTAINED: "1", "TMPDIR": directory}
        # The caller's file may be in /dev/shm, which the namespace replaces.
        result = pathlib.Path(directory, "result.json")
        if RESULT in environment:
            environment[RESULT] = str(result)

        unshare = subprocess.Popen(command, env=environment, start_new_session=True)
        try:
            status = unshare.wait()
        finally:
            if unshare.poll() is None:
                # Process 1 is reaped only after every other process of its namespace.
                subprocess.run(["pkill", "-KILL", "--parent", str(unshare.pid)], check=False)
                unshare.wait()

        if status == 0 and RESULT in os.environ:
            shutil.copy(result, os.environ[RESULT])
        return status
