"""The runner behind `make test`, `make test-engines` and `make verify`. It uses only Python's standard library.

catalog     reads parts.toml, the list of parts
scenarios   finds the scenario modules that a part does not use
changes     asks Git what has changed since a part ran, and whether that affects the part
record      keeps the latest result of each part in record.json
inventory   asks the test binaries which tests they contain
guides      finds the tested guides in the manual
invariants  finds the tests and the parts of each invariant
checks      finds tests, guides, rows and invariants that belong to no part
tiers       runs one tier of tests without nextest
session     decides which parts run, in which order, and within which budget
builds      compiles and stores the binaries for a session
execution   runs one part and judges its outcome
processes   runs a command, and stops every process that the command has left
environment prepares the directories of a test run, and recognizes skipped tests
measurements     keeps the published numbers equal to the record
files       replaces a file atomically
pages       writes the reference pages from the record
"""


class Error(Exception):
    """A problem that prevents the runner from working, such as a failed build. The message names the remedy."""
