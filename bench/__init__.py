"""Benchmarks of Dujiang against peers. See README.md."""

from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


class Unsupported(Exception):
    """This machine cannot run the benchmark. `make verify` then reports the part as not run."""
