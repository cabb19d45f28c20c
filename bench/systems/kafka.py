"""A cluster of three plain Kafka brokers with the settings of services/kafka, and the load of a producer."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import time

from .. import ROOT
from . import self_signed, wait_until

CLASS = ROOT / "services" / "kafka"
ADDRESSES = [f"127.93.0.{number}" for number in (1, 2, 3)]
PASSWORD = "bench"
CLUSTER_ID = "ZHVqaWFuZy1iZW5jaG1hcg"
TOPIC = "bench"
PARTITIONS = 6
MESSAGE_BYTES = 1024
# The most messages that wait for their acknowledgment.
IN_FLIGHT_MAX = 4096
# Members run without the optimizing compiler, but only that compiler uses the CPU's instructions for AES. The peer gets it for its ciphers.
COMPILER_DIRECTIVES = [{"match": "com/sun/crypto/provider/*.*", "c2": {"Exclude": False}}, {"match": "*.*", "c2": {"Exclude": True}}]


class PlainCluster:
    """The newest version with TLS, and with the heap and the collector of start.sh. `variables` are those of a binding."""

    def __init__(self, directory, memory_mib):
        self.directory = directory
        directory.mkdir()
        self._identity = self_signed(directory)
        self.variables = {"KAFKA_BOOTSTRAP_SERVERS": f"{ADDRESSES[0]}:9092", "KAFKA_SASL_USERNAME": "bench", "KAFKA_SASL_PASSWORD": PASSWORD,
                          "CA_FILE": str(self._identity)}

        directives = directory / "directives.json"
        directives.write_text(json.dumps(COMPILER_DIRECTIVES))
        version = max((path.stem for path in CLASS.glob("*.lock")), key=lambda name: [int(part) for part in name.split(".")])
        self._java = ["java", f"-Xmx{(memory_mib - 256) // 2}m", "-XX:+UseSerialGC", "-XX:+UnlockDiagnosticVMOptions"]
        self._java += [f"-XX:CompilerDirectivesFile={directives}", "-classpath", f"{CLASS}:/opt/dujiang/kafka/{version}/*"]

    @contextlib.contextmanager
    def running(self):
        """The context of a turn. Each turn has a new cluster with an empty topic."""
        with contextlib.ExitStack() as stack:
            for index in range(len(ADDRESSES)):
                home = self.directory / str(index)
                home.mkdir()
                stack.callback(shutil.rmtree, home)
                settings = home / "server.properties"
                settings.write_text(_settings(index, home, self._identity))
                subprocess.run([*self._java, "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", settings], check=True, capture_output=True)

                log = stack.enter_context(open(home / "log", "w"))
                broker = stack.enter_context(subprocess.Popen([*self._java, "kafka.Kafka", settings], cwd=home, stdout=log, stderr=log))
                stack.callback(broker.kill)

            _create_topic(self.variables)
            yield


def _settings(index, home, identity):
    listeners = "CLIENT://{0}:9092,CONTROLLER://{0}:9093,REPLICATION://{0}:9094".format(ADDRESSES[index])
    login = f'org.apache.kafka.common.security.plain.PlainLoginModule required username="bench" password="{PASSWORD}" user_bench="{PASSWORD}";'
    own = {
        "node.id": index,
        "log.dirs": home / "data",
        "listeners": listeners,
        "advertised.listeners": listeners,
        "controller.quorum.voters": ",".join(f"{voter}@{address}:9093" for voter, address in enumerate(ADDRESSES)),
        "controller.quorum.auto.join.enable": "false",
        "min.insync.replicas": 2,
        "super.users": "User:bench",
        "listener.security.protocol.map": "CLIENT:SASL_SSL,CONTROLLER:SASL_SSL,REPLICATION:SASL_SSL",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": identity,
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": identity,
        "ssl.endpoint.identification.algorithm": "",
    }
    own |= {f"listener.name.{name}.plain.sasl.jaas.config": login for name in ["client", "controller", "replication"]}

    # A later line overrides an earlier line.
    shared = re.sub(r"^.*=dujiang\..*", "", (CLASS / "server.properties").read_text(), flags=re.M)
    return shared + "".join(f"{name}={value}\n" for name, value in own.items())


def _client_settings(variables):
    settings = {
        "bootstrap.servers": variables["KAFKA_BOOTSTRAP_SERVERS"],
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": variables["KAFKA_SASL_USERNAME"],
        "sasl.password": variables["KAFKA_SASL_PASSWORD"],
        "log_level": 0,
    }
    if "CA_FILE" in variables:
        settings |= {"security.protocol": "SASL_SSL", "ssl.ca.location": variables["CA_FILE"], "ssl.endpoint.identification.algorithm": "none"}
    return settings


def _create_topic(variables):
    # Only this benchmark needs the package.
    from confluent_kafka import KafkaException, admin

    client = admin.AdminClient(_client_settings(variables))

    def has_all_brokers():
        with contextlib.suppress(KafkaException):
            return len(client.list_topics(timeout=2).brokers) == len(ADDRESSES)

    wait_until("all brokers have started", has_all_brokers)
    client.create_topics([admin.NewTopic(TOPIC, PARTITIONS, len(ADDRESSES))])[TOPIC].result()


def run_load(variables, seconds):
    """Produces with `acks=all`. Returns the acknowledged messages, and their rate per second."""
    from confluent_kafka import Producer

    failures = []
    settings = {"acks": "all", "enable.idempotence": True, "linger.ms": 5, "queue.buffering.max.messages": IN_FLIGHT_MAX}
    reports = {"delivery.report.only.error": True, "on_delivery": lambda error, _message: failures.append(error)}
    producer = Producer(_client_settings(variables) | settings | reports)
    message = os.urandom(MESSAGE_BYTES)

    # The measurement omits the time to connect to each partition's leader.
    for partition in range(PARTITIONS):
        producer.produce(TOPIC, message, partition=partition)
    producer.flush()

    sent = 0
    started_at = time.monotonic()
    while time.monotonic() < started_at + seconds:
        try:
            producer.produce(TOPIC, message)
            sent += 1
        except BufferError:
            producer.poll(0.002)
    producer.flush()

    acknowledged = sent - len(failures)
    return acknowledged, acknowledged / (time.monotonic() - started_at)
