"""Compares scrape cost and query latency of the telemetry collector with VictoriaMetrics.

Both scrape ten synthetic exporters of 500 series every 10 s, and are queried alternately for a backfilled day of 50 series.
All connections use TLS.
"""

import contextlib
import gzip
import http.server
import json
import os
import pathlib
import ssl
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
import urllib.request

NETWORK = "127.93.1"
MAIN, APPS = f"{NETWORK}.1", f"{NETWORK}.10"
OURS, PEER = f"https://{MAIN}:7300", f"https://{MAIN}:7310"
PROCESSES, SERIES, PORT = 10, 500, 8100
DAY_S, EVERY_S, DAY_SERIES, GROUPS = 24 * 3600, 10, 50, 5
# With a point each minute, as the console draws them.
STEP_S, ROUNDS = 60, 15
QUERIES = {"raw": "day_total", "rate": "rate(day_total[5m])", "sum by (group) of rates": "sum by (group) (rate(day_total[5m]))"}
# Magic number.
GZIP = b"\x1f\x8b"
# Memory usage of a new TSDB head takes a while to stabilize.
SETTLING_S, SAMPLE_S = 30, 1


def measure(program, seconds):
    """CPU and memory usage of each process, and query latencies in milliseconds."""
    with tempfile.TemporaryDirectory(prefix="dujiang-bench-") as temporary, contextlib.ExitStack() as running:
        directory = pathlib.Path(temporary)
        create_ca(directory)
        pem = identity(directory, "telemetry", MAIN)
        apps = identity(directory, "apps", APPS)
        for number in range(PROCESSES):
            start_exporter(number, apps)
        dc = directory / "data/dc/a"
        (dc / "telemetry").mkdir(parents=True)
        day = a_day()
        blocks(day, dc / "telemetry/metrics", directory)
        (dc / "resource-cache.json").write_text(json.dumps(records()))
        telemetry = [program, "telemetry", "--dc", "a", "--data", dc, "--identity", pem, "--listen", OURS.removeprefix("https://")]
        scraped = directory / "scrape.yml"
        scraped.write_text(json.dumps(scrape(pem)))
        # The priority at which the collector runs Prometheus.
        victoria = ["nice", "-n", "19", "victoria-metrics", f"-storageDataPath={directory}/peer", f"-httpListenAddr={PEER.removeprefix('https://')}",
                    "-tls", f"-tlsCertFile={pem}", f"-tlsKeyFile={pem}", f"-promscrape.config={scraped}", "-retentionPeriod=15d"]
        context = ssl.create_default_context(cafile=pem)
        context.load_cert_chain(identity(directory, "control", MAIN))
        programs = {name: running.enter_context(started(command, directory / f"{name}.log")).pid
                    for name, command in (("telemetry", telemetry), ("VictoriaMetrics", victoria))}
        until("VictoriaMetrics is ready", lambda: fetch(context, PEER, "/health"))
        lines = "\n".join(json.dumps({"metric": {"__name__": "day_total", **labels}, "values": values, "timestamps": [at * 1000 for at in times]})
                          for labels, times, values in day)
        fetch(context, PEER, "/api/v1/import", lines.encode())
        for side in (OURS, PEER):
            until(f"{side} collects", lambda: series(fetch(context, side, "/api/v1/query?query=load_total")) == PROCESSES * SERIES)
        programs |= {record.stem: json.loads(record.read_text())["pid"] for record in (dc / "run").glob("*.json")}
        time.sleep(SETTLING_S)
        used = usage(programs, seconds)
        return {"series": PROCESSES * SERIES, "programs": used, "queries_ms": {name: timed(context, query) for name, query in QUERIES.items()}}


def create_ca(directory):
    """Creates the CA of the collector and its targets."""
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2", "-subj",
                    "/O=bench/CN=platform", "-keyout", directory / "ca.key", "-out", directory / "ca.crt"], check=True, capture_output=True)


def identity(directory, name, address):
    """Issues a certificate bundle in the platform's format."""
    run = lambda *words: subprocess.run(words, check=True, capture_output=True)
    key, request, certificate, extensions = (directory / f"{name}.{end}" for end in ("key", "csr", "crt", "ext"))
    extensions.write_text(f"subjectAltName=URI:spiffe://bench/dc/a/{name},IP:{address}\nextendedKeyUsage=serverAuth,clientAuth\n")
    run("openssl", "genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", key)
    run("openssl", "req", "-new", "-key", key, "-subj", f"/CN={name}", "-out", request)
    run("openssl", "x509", "-req", "-in", request, "-CA", directory / "ca.crt", "-CAkey", directory / "ca.key", "-CAcreateserial", "-days", "2",
        "-extfile", extensions, "-out", certificate)
    bundle = directory / f"{name}.pem"
    bundle.write_text(certificate.read_text() + (directory / "ca.crt").read_text() + key.read_text())
    return bundle


class Exporter(http.server.BaseHTTPRequestHandler):
    """Serves counters, of which half increase."""
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        now = int(time.time())
        lines = [f'load_total{{number="{n}"}} {now * (n + 1) if n % 2 else n}' for n in range(SERIES)]
        body = "\n".join(["# TYPE load_total counter", *lines, ""]).encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def start_exporter(number, pem):
    server = http.server.ThreadingHTTPServer((APPS, PORT + number), Exporter)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def records():
    """The agent's resource cache: one data center, and an application with ten instances."""
    dc = {"region": "r", "network": f"{NETWORK}.0/24", "gateway": {"port": 8080, "threads": 1}}
    targets = [{"address": f"{APPS}:{PORT + number}", "revision": 1} for number in range(PROCESSES)]
    return {"units": [], "data_centers": [{"apiVersion": "dujiang/v1", "kind": "DataCenter", "metadata": {"name": "a"}, "status": {}, "spec": dc}],
            "hosts": [], "applications": [], "scrape_jobs": {"app": {"targets": targets}}}


def scrape(pem):
    """The equivalent scrape configuration for VictoriaMetrics."""
    tls = {"ca_file": str(pem), "cert_file": str(pem), "key_file": str(pem)}
    targets = [f"{APPS}:{PORT + number}" for number in range(PROCESSES)]
    return {"global": {"scrape_interval": f"{EVERY_S}s"}, "scrape_configs": [
        {"job_name": "app", "scheme": "https", "tls_config": tls, "static_configs": [{"targets": targets}]}]}


def a_day():
    """Series of a day until now: labels, times and values."""
    end = int(time.time()) // EVERY_S * EVERY_S
    times = range(end - DAY_S, end, EVERY_S)
    return [({"number": str(n), "group": str(n % GROUPS)}, times, [(at - times.start) * (n + 1) for at in times]) for n in range(DAY_SERIES)]


def blocks(day, to, directory):
    """Backfills the series as Prometheus blocks."""
    text = directory / "day.om"
    with text.open("w") as out:
        out.write("# TYPE day counter\n")
        for labels, times, values in day:
            named = ",".join(f'{name}="{value}"' for name, value in labels.items())
            out.writelines(f"day_total{{{named}}} {value} {at}\n" for at, value in zip(times, values))
        out.write("# EOF\n")
    subprocess.run(["promtool", "tsdb", "create-blocks-from", "openmetrics", text, to], check=True, capture_output=True)


@contextlib.contextmanager
def started(command, log):
    """Runs a program; if anything fails its log is shown."""
    with log.open("w") as out:
        process = subprocess.Popen(command, stdout=out, stderr=out)
    try:
        yield process
    except BaseException:
        print(log.read_text()[-4000:], file=sys.stderr)
        raise
    finally:
        process.terminate()
        process.wait()


def usage(programs, seconds):
    """CPU percent, and median and peak memory in MB, of each process."""
    before, started_at, samples = {name: used(pid) for name, pid in programs.items()}, time.monotonic(), []
    while time.monotonic() < started_at + seconds:
        time.sleep(SAMPLE_S)
        samples.append({name: used(pid) for name, pid in programs.items()})
    took = time.monotonic() - started_at
    each = {}
    for name in programs:
        memory = [sample[name][1:] for sample in samples]
        each[name] = {"cpu_percent": 100 * (samples[-1][name][0] - before[name][0]) / took,
                      "memory_mb": statistics.median(total for total, _ in memory), "peak_mb": max(total for total, _ in memory),
                      "file_backed_mb": statistics.median(files for _, files in memory)}
    return each


def used(pid):
    """CPU seconds, and total and file-backed proportional set size in MB."""
    stat = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    rollup = dict(line.split()[:2] for line in pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:])
    return (int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK"), int(rollup["Pss:"]) / 1024, int(rollup["Pss_File:"]) / 1024


def fetch(context, side, path, body=None):
    """Returns the raw response body, accepting gzip like a browser."""
    request = urllib.request.Request(side + path, body, {"Accept-Encoding": "gzip"})
    with urllib.request.urlopen(request, context=context, timeout=30) as response:
        return response.read()


def series(response):
    plain = gzip.decompress(response) if response.startswith(GZIP) else response
    return len(json.loads(plain)["data"]["result"])


def until(what, condition):
    deadline = time.monotonic() + 90
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if condition():
                return
        time.sleep(0.5)
    raise TimeoutError(f"not within 90 s: {what}")


def timed(context, query):
    """Median latency of both systems in milliseconds, with caching disabled."""
    times = {OURS: [], PEER: []}
    for _ in range(ROUNDS):
        end = time.time()
        parameters = urllib.parse.urlencode({"query": query, "start": end - DAY_S, "end": end, "step": STEP_S, "nocache": 1})
        for side, stats in times.items():
            started_at = time.perf_counter()
            response = fetch(context, side, f"/api/v1/query_range?{parameters}")
            stats.append((time.perf_counter() - started_at) * 1000)
            if series(response) not in (DAY_SERIES, GROUPS):
                raise RuntimeError(f"{side} does not know all series for {query}")
    return {"ours": statistics.median(times[OURS]), "peer": statistics.median(times[PEER])}
