"""Measures rollouts under payment load, the overhead of a pipeline, and the cost of the standards."""

import contextlib
import http.client
import json
import os
import shutil
import ssl
import statistics
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from cutovers import load_until
from dujiang import NET, ROOT
from ledger.bank import Bank

IDENTICAL_ROLLOUTS, ADMISSIONS = 20, 1000
FIXTURE = ROOT / "tests/platform/runtime/programs/release_fixture.py"
BUILD = "python3 -m py_compile app.py"
SHOP_SCOPE = "emei/loans/dev"
SHOP = {
    "name": "shop", "owner": "bench", "command": ["/usr/bin/python3", "app.py"], "files": ["app.py", "version"], "probe": "/health",
    "cpu_millis": 100, "memory_mib": 128, "hostnames": ["shop.localhost"], "routes": [{"prefix": "/"}],
    "pipeline": {"steps": [{"name": "build", "run": BUILD}]},
}


def commit(directory, version):
    (directory / "version").write_text(version)
    for args in ["-c", "init.defaultBranch=main", "init", "-q"], ["add", "-A"], ["commit", "-qm", version]:
        subprocess.run(["git", "-c", "user.name=bench", "-c", "user.email=bench@example.org", *args], cwd=directory, check=True)


def apply(bank, name, scope="", **spec):
    path = bank.data.with_name("pipeline.json")
    path.write_text(json.dumps({"kind": "Pipeline", "metadata": {"name": name}, "spec": {"allow_uploads": True, **spec}}))
    bank.run("apply", "-f", str(path), "--scope", scope)


def release(bank, directory, version, scope=""):
    commit(directory, version)
    return json.loads(bank.run("release", "create", str(directory), "--scope", scope, "-o", "json"))["metadata"]["name"]


@contextlib.contextmanager
def payments(bank, failures):
    with ThreadPoolExecutor(1) as pool:
        stop = threading.Event()
        load = pool.submit(load_until, bank, stop)
        try:
            yield
        finally:
            stop.set()
        failures.append(load.result())


def bank_rollouts(bank):
    """Rolls the same binary out repeatedly with the default analysis. Returns the false rollbacks and the failed requests."""
    directory, source, failures, rollbacks = bank.data.with_name("bank"), ROOT / "apps/bank/server", [], []
    shutil.copytree(source / "migrations", directory / "migrations")
    for file in source / "dujiang.yaml", bank.program.with_name("dujiang-bank"):
        shutil.copy(file, directory)
    apply(bank, "bank", stages=[{"name": "production", "application": "bank", "privileges": {"sdk": True}, "steps": [{"percent": 20, "duration_s": 5}]}])
    # The uploader of a release cannot start its emergency rollout.
    colleague = str(bank.data.with_name("colleague.pem"))
    bank.run("operator", "create", "colleague", "--out", colleague)
    with payments(bank, failures):
        for number in range(IDENTICAL_ROLLOUTS):
            command = ["release", "promote", release(bank, directory, str(number)), "--to", "production", "--emergency", "benchmark run"]
            status = json.loads(bank.run(*command, "--identity", colleague, "-o", "json", reports=True))["status"]
            print(f"  rollout {number + 1}: {status['events'][-1]['reason']}", file=sys.stderr)
            rollbacks += [status["events"][-1]["reason"]] * (status["state"] != "succeeded")
    return rollbacks, sum(failures)


def shop_request(bank, **headers):
    context = ssl.create_default_context(cafile=bank.data / "ca.pem")
    with contextlib.closing(http.client.HTTPSConnection(*bank.gateways()[0], context=context)) as connection:
        connection.request("POST", "/", b"", {"Host": "shop.localhost", **headers})
        response = connection.getresponse()
        return response.status, response.read().decode()


def push_to_serving(bank, directory, version):
    """Seconds from a commit until it serves, minus those of the same steps in a shell."""
    commit(directory, version)
    started = time.monotonic()
    while shop_request(bank) != (200, version):
        time.sleep(0.05)
    served = time.monotonic()
    subprocess.run(f"git clone -q . ../clone && cd ../clone && {BUILD} && rm -rf ../clone", shell=True, cwd=directory, check=True)
    return 2 * served - started - time.monotonic()


def faulty_rollout(bank, directory):
    """The release fails a fifth of its requests. Returns the seconds for which it served, and its responses outside the cohort."""
    stage = {"name": "dev", "application": "shop", "environment": "dev", "steps": [{"cohorts": ["staff"], "duration_s": 60}]}
    apply(bank, "shop", SHOP_SCOPE, stages=[{**stage, "hostnames": SHOP["hostnames"]}], allow_unisolated=True, cohorts={"staff": {"header": "x-channel", "values": ["staff"]}})
    served, outside, number = [], 0, 0
    with ThreadPoolExecutor(1) as pool:
        rollout = pool.submit(bank.run, "release", "promote", release(bank, directory, "bad", SHOP_SCOPE), "--to", "dev", "--scope", SHOP_SCOPE, check=False)
        while not rollout.done() or (served and time.monotonic() < served[-1] + 1):
            number += 1
            headers = {"X-Customer-Id": str(number), "X-Break": "bad" * (number % 5 == 0)}
            served += [time.monotonic()] * (shop_request(bank, **headers, **{"X-Channel": "staff"})[1] == "bad")
            outside += shop_request(bank, **headers)[1] == "bad"
            time.sleep(0.02)
    return served[-1] - served[0], outside


def admission_p99_ms(bank):
    context = ssl.create_default_context(cafile=bank.data / "ca.pem")
    context.load_cert_chain(bank.data / "operator.pem")
    connection, samples = http.client.HTTPSConnection(f"{NET}.1.1", 7000, context=context), []
    spec = json.loads(bank.run("get", "application", f"{SHOP_SCOPE}/shop", "-o", "json"))["spec"]
    for number in range(ADMISSIONS):
        body, started = json.dumps({"spec": {**spec, "slo": {"threshold_ms": 250 if number % 2 else 100}}}), time.perf_counter()
        connection.request("PUT", "/v1/applications/shop?dry_run=true&scope=" + SHOP_SCOPE, body.encode(), {"Content-Type": "application/json"})
        response = connection.getresponse()
        text = response.read()
        assert response.status == 200, text
        samples.append(1000 * (time.perf_counter() - started))
    return statistics.quantiles(samples, n=100)[98]


def check_source(bank):
    """The seconds and megabytes of `standards check` on the bank's source."""
    started, process = time.monotonic(), subprocess.Popen([bank.program, "standards", "check", ROOT / "apps/bank"], stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    assert status == 0
    return time.monotonic() - started, usage.ru_maxrss / 1024


def measure(runs):
    with Bank(example=True) as bank, contextlib.ExitStack() as cleanup:
        daemon = ["git", "daemon", f"--listen={NET}.1.1", "--reuseaddr", "--export-all", f"--base-path={bank.data.parent}"]
        cleanup.callback(subprocess.Popen(daemon).terminate)
        stats, directory = {}, bank.data.with_name("shop")
        stats["check_s"], stats["check_mb"] = check_source(bank)
        bank.seed(3000, settle=False)
        directory.mkdir()
        shutil.copy(FIXTURE, directory / "app.py")
        (directory / "dujiang.yaml").write_text(json.dumps(SHOP))
        commit(directory, "start")
        stage = {"name": "dev", "application": "shop", "environment": "dev", "automatic": True}
        apply(bank, "shop", SHOP_SCOPE, source={"url": f"git://{NET}.1.1/shop", "poll_s": 1}, stages=[{**stage, "hostnames": SHOP["hostnames"]}], allow_unisolated=True)
        with payments(bank, []):
            stats["push_s"] = []
            for number in range(runs + 1):
                stats["push_s"] += [push_to_serving(bank, directory, f"v{number}")][:number]  # The first creates the application.
                bank.run("rollout", "status", "shop", "--watch", "--scope", SHOP_SCOPE)
            stats["faulty_s"], stats["outside_cohort"] = faulty_rollout(bank, directory)
        stats["false_rollbacks"], stats["failed"] = bank_rollouts(bank)
        stats["admission_ms"] = admission_p99_ms(bank)
        # The evaluator needs one standard, and this one does not apply to applications.
        for standard in {path.name for path in (ROOT / "standards").iterdir()} - {"tenant-budget"}:
            bank.run("delete", "standard", standard, "--yes")
        stats["bare_admission_ms"] = admission_p99_ms(bank)
    return stats
