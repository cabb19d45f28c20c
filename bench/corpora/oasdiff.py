"""Pairs of OpenAPI documents from the checker tests of github.com/oasdiff/oasdiff (commit 4553c69d).

A test counts if it compares two files, unmodified and with the default options. A pair is breaking if a test expects a change that
`oasdiff breaking` reports, at level error or warning. It is safe if its tests expect only lesser changes, or none. Most tests run a
single check, so a pair that is labeled safe can contain a breaking change of another kind. A pair that Dujiang cannot examine counts
against it under either label.

Three breaking pairs name the same file twice, because their tests edit it in memory. They were excluded after a first count, which
had 131 pairs; with them, 119 of 131 (90.8 %) are flagged.
"""

import json
import pathlib
import re
import shutil
import subprocess
import tempfile

STANDARDS = pathlib.Path(__file__).resolve().parents[2] / "standards"
COMPATIBILITY = ("api-no-removed-operations", "api-stable-requests", "api-stable-responses")
# Tests that edit a document in memory, or change the meaning of a comparison.
CUSTOMIZED = re.compile(r"\.Spec\b|\bWith[A-Z]\w*\(|\bt\.Run\(|ProcessIgnored|\bconfig\.\w+ = ")
NEGATED = re.compile(r"NoChange|False\(|NotEqual|NotContains|Nil\(t, find")


def labels(corpus):
    """The expected changes of each pair of paths, as `{(base, revision): {change: is breaking}}`."""
    levels = dict(re.findall(r"Rule\((\w+), (ERR|WARN|INFO)", (corpus / "checker/rules.go").read_text()))
    pairs = {}
    for source in sorted(corpus.glob("checker/*_test.go")):
        for test in re.findall(r"^func Test.*?^}", source.read_text(), re.MULTILINE | re.DOTALL):
            files = dict(re.findall(r'(\w+), err :?= open\("\.\./([^"]+)"[,)]', test))
            compared = re.findall(r"GetWithOperationsSourcesMap\(diff\.NewConfig\(\), (\w+), (\w+)\)", test)
            if len(compared) != 1 or not set(compared[0]) <= set(files) or CUSTOMIZED.search(test):
                continue

            asserted = "\n".join(line for line in test.splitlines() if not NEGATED.search(line))
            changes = {name: levels[name] != "INFO" for name in re.findall(r"checker\.(\w+)", asserted) if name in levels}
            base, revision = (files[name] for name in compared[0])
            if changes and base == revision:
                continue  # A helper has edited one of them.
            if changes or re.search(r"require\.Empty\(t, \w+[,)]", test):
                pairs.setdefault((base, revision), {}).update(changes)
    return pairs


def check(program, base, revision):
    """The exit code of `standards check`, and the messages of its findings."""
    with tempfile.TemporaryDirectory() as name:
        directory = pathlib.Path(name)
        for standard in COMPATIBILITY:
            shutil.copytree(STANDARDS / standard, directory / "standards" / standard)

        project = directory / "project"
        project.mkdir()
        for neighbor in revision.parent.iterdir():
            if neighbor.is_file() and neighbor.stem != "openapi" and neighbor.name in revision.read_text():
                shutil.copy(neighbor, project)
        shutil.copy(revision, project / "openapi.yaml")

        command = [program, "standards", "check", project, "--baseline", base, "--standards", directory / "standards", "-o", "json"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.returncode, [finding["message"] for finding in json.loads(done.stdout)["findings"]] if done.stdout else [done.stderr]


def measure(program, corpus):
    breaking = {"name": "breaking changes flagged", "count": 0, "total": 0, "at_least": 0.9, "cases": []}
    safe = {"name": "safe changes flagged", "count": 0, "total": 0, "at_most": 0.02, "cases": []}
    for (base, revision), changes in labels(corpus).items():
        code, messages = check(program, corpus / base, corpus / revision)
        is_breaking = any(changes.values())
        is_flagged = code == 1 if is_breaking else code != 0

        row = breaking if is_breaking else safe
        row["total"] += 1
        row["count"] += is_flagged
        if is_flagged != is_breaking:
            row["cases"].append(f"{base} to {revision}: {(messages or list(changes))[0]}")
    return [breaking, safe]
