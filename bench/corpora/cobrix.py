"""Decodes the EBCDIC datasets in `data/` of AbsaOSS/cobrix, at commit 898330b8267dc2452e984572b421e1f0622743f2.

A suite is one directory of data with its unchanged copybook, and with options that restate how upstream reads it. It counts if no
record is rejected, and every record of upstream's expected output has our values. Numbers must be equal. Text is compared without
spaces and control characters, which Cobrix trims or replaces. The ASCII suites (4, 4a, 10, 12, 21, 25 and part of 40) are left out.

Which suites are not in IBM's format is our judgment. They are listed with the reason, and are part of the second count.
"""

import json
import re
import subprocess
import tempfile
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple


class Suite(NamedTuple):
    data: str
    copybook: str
    expected: str
    options: str = ""
    not_ibm: str = ""
    sorted_by: str = ""


def selecting(field, variants):
    return " ".join(f"--select {field}={value}:{item}" for value, item in variants.items())


BIG_ENDIAN = "--records rdw --length-excludes-header"
LITTLE_ENDIAN = "--records rdw --little-endian --length-last"
COMPANIES = (selecting("SEGMENT-ID", {"X'C300000000'": "STATIC-DETAILS", "X'D700000000'": "CONTACTS"}) + " "
             + selecting("TAXPAYER-TYPE", {"A": "TAXPAYER-STR", "N": "TAXPAYER-NUM"}))
SEGMENTS = ["COMPANY", "DEPT", "EMPLOYEE", "OFFICE", "CUSTOMER", "CONTACT", "CONTRACT"]
PADDED = "--padded EXTENSION --padded FLOOR --padded ROOM-NUMBER"
HIERARCHY = f"{LITTLE_ENDIAN} --length-excludes-header {PADDED} " + selecting("SEGMENT-ID", dict(enumerate(SEGMENTS, 1)))
WIDE_NUMBERS = "COMP-0, and numbers of 37 digits"

SUITES = [
    Suite("test1_data/*", "test1_copybook", "test1"),
    # It has the records of the first suite, and no expected output of its own.
    Suite("test2_data/*", "test2_copybook", "test1"),
    Suite("test3_data/*", "test3_copybook", "test3"),
    Suite("test5_data/*", "test5_copybook", "test5", f"{LITTLE_ENDIAN} --length-excludes-header {COMPANIES}"),
    Suite("test5b_data/*", "test5_copybook", "test5b", f"{BIG_ENDIAN} {COMPANIES}"),
    Suite("test6_data/*", "test6_copybook", "test6", "--floats ieee", not_ibm=WIDE_NUMBERS),
    Suite("test7_data/*", "test7_fillers", "test7", sorted_by="AMOUNT"),
    Suite("test8_data/*", "test8_copybook", "test8_non_printable"),
    # Its names are random bytes.
    Suite("test9_data/*", "test9_copybook", "test9_cp037_ext", "--allow-dbcs-bytes"),
    Suite("test11_data/*", "test11_copybook", "test11", COMPANIES, not_ibm="a descriptor of five bytes, which a custom class parses"),
    Suite("test13a_data/*", "test13a_file_header_footer", "test13a", "--file-header 10 --file-trailer 12", sorted_by="COMPANY-ID AMOUNT"),
    Suite("test13b_data/*", "test13b_vrl_file_headers", "test13b", f"{BIG_ENDIAN} --file-header 100 --file-trailer 120 {COMPANIES}"),
    Suite("test14_data/*", "test14_copybook", "test14", f"{LITTLE_ENDIAN} {COMPANIES}"),
    Suite("test15_data/*/*", "test15_copybook", "test15", sorted_by="ID"),
    Suite("test16_data/*", "test16_fix_len_segments", "test16", selecting("SEGMENT-ID", {"C": "COMPANY", "P": "PERSON", "B": "PO-BOX"})),
    Suite("test17/*", "test17_hierarchical", "test17a", HIERARCHY),
    Suite("test18 special_char/*", "test18 special_char", "test18a", HIERARCHY),
    Suite("test19_display_num/*", "test19_display_num", "test19", not_ibm="letters in numeric items, which Cobrix reads as null"),
    Suite("test24_data/*", "test24_copybook", "test24", "--floats ieee", not_ibm=WIDE_NUMBERS),
    Suite("test40_data/*.dat", "test40_copybook", "test40", "--floats ieee", not_ibm=WIDE_NUMBERS),
]


def read_expected(path):
    """The records of a JSON array, or of objects that each start a line."""
    text = path.read_text(encoding="utf-8").strip()
    if not text.startswith("["):
        text = "[" + re.sub(r"\n(?=\{)", ",", text) + "]"
    return json.loads(text, parse_float=Decimal)


def visible(text):
    return [character for character in text if character.isprintable() and not character.isspace()]


def agrees(ours, theirs):
    """Whether Cobrix has each of our values. It also prints the other redefinitions, and omits blank text."""
    if isinstance(ours, dict):
        values = {name.replace("-", "_"): value for name, value in ours.items() if not name.startswith("_")}
        return all(agrees(value, (theirs or {}).get(name)) for name, value in values.items())
    if isinstance(ours, list):
        return len(ours) == len(theirs or []) and all(map(agrees, ours, theirs or []))
    if isinstance(theirs, (int, Decimal)):
        return Decimal(ours) == theirs
    return isinstance(ours, str) and visible(ours) == visible(theirs or "")


def failure(program, data, suite):
    """Why a suite does not count, or None."""
    records = []
    for file in sorted(data.glob(suite.data)):
        with tempfile.TemporaryDirectory() as directory:
            command = [program, "mainframe", "decode", "--copybook", f"{suite.copybook}.cob", "--rejects", Path(directory, "rejects"),
                       *suite.options.split(), file.relative_to(data)]
            result = subprocess.run(command, cwd=data, capture_output=True, check=False)
        if result.returncode != 0:
            errors = [line for line in result.stderr.decode().splitlines() if line.startswith("error")]
            return suite.not_ibm or " ".join(errors) or f"exit status {result.returncode}"
        records += [json.loads(line, parse_float=Decimal) for line in result.stdout.splitlines()]

    records.sort(key=lambda record: [Decimal(record[name]) for name in suite.sorted_by.split()])
    expected = read_expected(next(data.glob(f"*_expected/{suite.expected}.txt")))
    if len(records) < len(expected):
        return f"{len(records)} records instead of at least {len(expected)}"
    return next((f"record {number} differs" for number, pair in enumerate(zip(records, expected), 1) if not agrees(*pair)), None)


def measure(program, corpus):
    failures = {suite: failure(program.resolve(), corpus / "data", suite) for suite in SUITES}

    def count(name, suites):
        cases = [f"{suite.data.split('/')[0]}: {failures[suite]}" for suite in suites if failures[suite]]
        return {"name": name, "count": len(suites) - len(cases), "total": len(suites), "cases": cases}

    ibm = count("EBCDIC suites in IBM's format decoded", [suite for suite in SUITES if not suite.not_ibm])
    return [{**ibm, "at_least": 1.0}, count("all EBCDIC suites decoded", SUITES)]
