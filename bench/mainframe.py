"""Measures `dujiang mainframe decode` on a wide record of Latin text and numbers, and on a narrow one with Chinese names."""

import json
import os
import pathlib
import statistics
import subprocess
import tempfile
import time

from dujiang import RELEASE, ROOT

FILE_BYTES, DISTINCT = 300_000_000, 1000
TRANSACTION = """01 R. 05 ID PIC X(16). 05 KIND PIC XX. 05 CATEGORY PIC 9(4). 05 DESCRIPTION PIC X(100). 05 AMOUNT PIC S9(9)V99.
05 FEE PIC S9(7)V99 COMP-3. 05 MERCHANT PIC 9(9) COMP. 05 NAME PIC X(50). 05 CITY PIC X(50). 05 CARD PIC X(16). 05 AT PIC X(26).
05 FILLER PIC X(66)."""


def transaction(number):
    return {"ID": f"{number:016}", "KIND": "01", "CATEGORY": number, "DESCRIPTION": f"Purchase at branch {number} of a grocery chain",
            "AMOUNT": f"{number * 37}.45", "FEE": "-1.50", "MERCHANT": 800_000_000 + number, "NAME": "Emei Mountain Tea Company",
            "CITY": "Leshan", "CARD": f"{6210330110000000 + number}", "AT": "2026-06-10 19:27:53.000000"}


def account(number):
    return {"ACCOUNT-NUMBER": f"{6210330110000000000 + number}", "HOLDER-NAME": "李王张刘陈"[number % 5] + "建国", "BALANCE": f"{number * 37}.45",
            "ACCOUNT-TYPE": "C", "CURRENT-TERMS": {"OVERDRAFT-LIMIT": "500.00"}}


def timed(*command, check=True):
    """Seconds and megabytes of a command whose output is discarded."""
    started, process = time.monotonic(), subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    assert status == 0 or not check, command
    return time.monotonic() - started, usage.ru_maxrss / 1024


def measure(runs):
    datasets = [("350-byte transactions", TRANSACTION, transaction, "037"),
                ("62-byte accounts with Chinese names", (ROOT / "examples/mainframe/ACCOUNT.cpy").read_text(), account, "1388")]
    results = {}
    with tempfile.TemporaryDirectory() as directory:
        copybook, data = pathlib.Path(directory, "a.cpy"), pathlib.Path(directory, "a.dat")
        for name, text, record, ccsid in datasets:
            copybook.write_text(text)
            program, options = [RELEASE / "dujiang", "mainframe"], ["--copybook", copybook, "--code-page", ccsid]
            lines = "\n".join(json.dumps(record(number)) for number in range(DISTINCT))
            subprocess.run([*program, "encode", *options, "-", "--out", data], input=lines, text=True, check=True, capture_output=True)
            sample = data.read_bytes()
            with data.open("ab") as file:
                file.writelines(sample for _ in range(FILE_BYTES // len(sample)))
            # Packed numbers are not text, so iconv skips some bytes and reports failure.
            peer = ["iconv", "-c", "-f", f"IBM{ccsid}", "-t", "UTF-8", data]
            ours, theirs = zip(*[(timed(*program, "decode", *options, data), timed(*peer, check=False)) for _ in range(runs)])
            per_gb = lambda samples: statistics.median(seconds for seconds, _ in samples) * 1e9 / data.stat().st_size
            results[name] = {"ours_s_per_gb": per_gb(ours), "peer_s_per_gb": per_gb(theirs), "memory_mb": max(mb for _, mb in ours)}
    return results
