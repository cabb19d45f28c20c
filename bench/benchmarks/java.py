"""A Spring Boot program with Nacos, Feign and Dubbo: the time to deploy a change, and the latency that the platform adds to a call."""

import contextlib
import http.client
import itertools
import json
import os
import re
import shutil
import socket
import subprocess

from .. import ROOT
from ..cpu import CpuTimer
from ..harness import Side
from ..systems import READY_S
from ..systems.dujiang import Dujiang
from .traffic import DATA_CENTER, ENVIRONMENT, create_environment, find_instance, free_port, haproxy, inside, is_listening, running

PROJECT = ROOT / "bench/systems/echo"
CALLER = "caller"
CALLEE = "callee"
DUBBO_PORT = 20880
LOOPBACK_AS_NUMBER = "2130706433"
BASELINE_SAMPLES = 2
WARM_UP_S = 5
# Without the optimizing compiler, the latency is steady after a few thousand calls.
JVM_OPTIONS = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
# The options with which the platform's builds run Maven.
MAVEN_OPTIONS = "-XX:TieredStopAtLevel=1"
# A deployment may take this much longer than Maven and the program's start.
ALLOWANCE_S = 15
WITHOUT_NACOS = ["--dubbo.registry.address=N/A", "--dubbo.protocol.port=-1", "--spring.cloud.nacos.discovery.enabled=false"]


@contextlib.contextmanager
def deployment(_size):
    """Each sample changes one line. The peer's value includes the allowance, so a ratio of 1 meets the target."""
    with Dujiang() as platform:
        create_environment(platform)
        our_project = deploy(platform, CALLEE)
        peer_project = shutil.copytree(PROJECT, platform.directory / "peer")
        package(peer_project)
        versions = (f"version-{number}" for number in itertools.count(1))

        def sample_ours():
            version = set_version(our_project, next(versions))
            with CpuTimer(platform.data) as timer:
                platform.run("app", "deploy", CALLEE, "--scope", ENVIRONMENT)

            host, port = platform.gateways()[0]
            connection = http.client.HTTPSConnection(host, port, context=platform.tls)
            check_version(connection, version)
            return timer.sample(timer.elapsed_s, 1)

        def sample_peer():
            version = set_version(peer_project, next(versions))
            port = free_port()
            command = ["java", *JVM_OPTIONS.split(), "-jar", peer_project / "target/echo-1.jar", f"--server.port={port}"]

            with contextlib.ExitStack() as stack, CpuTimer(peer_project) as timer:
                package(peer_project)
                stack.enter_context(running([*command, *WITHOUT_NACOS], lambda: is_listening(port), stdout=subprocess.DEVNULL))
                check_version(http.client.HTTPConnection("127.0.0.1", port), version)
            return timer.sample(timer.elapsed_s + ALLOWANCE_S, 1)

        data = f"a JAR of {(peer_project / 'target/echo-1.jar').stat().st_size / 1e6:.0f} MB"
        yield Side("Dujiang", data, sample_ours, platform.running), Side(f"Maven, the start and {ALLOWANCE_S} s", data, sample_peer)


@contextlib.contextmanager
def calls(size):
    """Both sides use the same two JVMs, so the platform keeps running.

    Only calls within a data center go from sidecar to sidecar, and the example has one host in each data center.
    The baseline is a call without a proxy, which only the callee itself can make.
    """
    with Dujiang() as platform, contextlib.ExitStack() as stack:
        create_environment(platform)
        deploy(platform, CALLEE)
        deploy(platform, CALLER, services=[CALLEE])
        caller = find_instance(platform, CALLER, DATA_CENTER)
        callee = find_instance(platform, CALLEE, DATA_CENTER)

        direct = {"Feign": f"127.0.0.1:{callee.environment['PORT']}", "Dubbo": f"127.0.0.1:{DUBBO_PORT}"}
        discovered = dict.fromkeys(direct, "nacos")
        proxied = {
            protocol: stack.enter_context(two_haproxies(caller, callee, direct[protocol], platform.directory / mode, mode))
            for protocol, mode in [("Feign", "http"), ("Dubbo", "tcp")]
        }

        # Dubbo would replace 127.0.0.1 by the address of the sandbox's other interface.
        proxied["Dubbo"] = proxied["Dubbo"].replace("127.0.0.1", LOOPBACK_AS_NUMBER)

        for protocol in direct:
            latency(caller, protocol, discovered[protocol], WARM_UP_S)

        # Both sides subtract the same baseline, so its noise cannot change the verdict.
        baselines_us = {
            protocol: min(latency(callee, protocol, address, size.seconds)["medianMicros"] for _ in range(BASELINE_SAMPLES))
            for protocol, address in direct.items()
        }

        def sample(addresses):
            with CpuTimer(platform.directory) as timer:
                results = {protocol: latency(caller, protocol, address, size.seconds) for protocol, address in addresses.items()}

            added_us = {protocol: results[protocol]["medianMicros"] - baselines_us[protocol] for protocol in direct}
            return timer.sample(sum(added_us.values()), sum(result["calls"] for result in results.values()), summands=added_us)

        data = "responses of 9 bytes"
        yield Side("Dujiang", data, lambda: sample(discovered)), Side("HAProxy", data, lambda: sample(proxied))


@contextlib.contextmanager
def two_haproxies(caller, callee, program, directory, mode):
    """Yields an address in the caller's network, which leads to the address `program` in the callee's network. `mode` is "http" or "tcp".

    Like two sidecars on one host, each process has one side in a sandbox, and a Unix socket without TLS joins the processes.
    """
    directory.mkdir()
    between = directory / "second.socket"
    with contextlib.ExitStack() as stack:
        with inside(callee):
            stack.enter_context(haproxy(directory / "second.cfg", between, f"mode {mode}\n    server next {program}"))
        with inside(caller):
            entry = stack.enter_context(socket.create_server(("127.0.0.1", 0)))

        stack.enter_context(haproxy(directory / "first.cfg", f"fd@{entry.fileno()}", f"mode {mode}\n    server next {between}", entry))
        yield f"127.0.0.1:{entry.getsockname()[1]}"


def deploy(platform, name, **fields):
    """Deploys a copy of the program with one instance, and returns the copy's directory."""
    project = shutil.copytree(PROJECT, platform.directory / name)
    spec = {
        "name": name,
        "cpu_millis": 2000,
        "memory_mib": 768,
        "data_centers": [DATA_CENTER],
        "hostnames": [f"{name}.localhost"],
        "routes": [{"prefix": "/"}],
        "singleton": False,
        "java": {"options": JVM_OPTIONS.split()},
        "env": {"SPRING_APPLICATION_NAME": name},
    }
    (project / "dujiang.yaml").write_text(json.dumps(spec | fields))
    platform.run("app", "deploy", name, "--scope", ENVIRONMENT)
    return project


def package(project):
    subprocess.run(["mvn", "--batch-mode", "--quiet", "package"], cwd=project, env=os.environ | {"MAVEN_OPTS": MAVEN_OPTIONS}, check=True)


def set_version(project, version):
    source = project / "src/main/java/echo/Application.java"
    source.write_text(re.sub(r"version-\d+", version, source.read_text()))
    return version


def check_version(connection, expected):
    served = get(connection, "/version")
    if served != expected:
        raise RuntimeError(f"the program serves {served} instead of {expected}")


def latency(instance, protocol, address, seconds):
    """Makes the instance call the address repeatedly. Returns `calls` and `medianMicros`."""
    connection = http.client.HTTPConnection("127.0.0.1", int(instance.environment["PORT"]), timeout=READY_S)
    with inside(instance):
        return json.loads(get(connection, f"/latency?protocol={protocol}&address={address}&seconds={seconds}"))


def get(connection, path):
    with contextlib.closing(connection):
        connection.request("GET", path, headers={"Host": f"{CALLEE}.localhost"})
        response = connection.getresponse()
        body = response.read().decode()

    if response.status != 200:
        raise RuntimeError(f"{path} responded with {response.status}: {body}")
    return body
