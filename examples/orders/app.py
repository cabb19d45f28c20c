"""A web application with stock drivers, which knows MariaDB, Kafka and Redis only through environment variables.

POST /rows stores its body in MariaDB, POST /messages sends its body to Kafka, and POST /keys adds its body to a set in Redis.
GET returns what each engine has.
"""

import functools
import json
import os
import queue
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import confluent_kafka
import pymysql
import redis

TOPIC = "orders"
TIMEOUT_S = 10


def database():
    return pymysql.connect(
        host=os.environ["MYSQL_HOST"],
        user=os.environ["MYSQL_USER"],
        password=os.environ["MYSQL_PASSWORD"],
        database=os.environ["MYSQL_DATABASE"],
        autocommit=True,
        read_timeout=TIMEOUT_S,
    )


@functools.cache
def create_table():
    with database() as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS orders (name varchar(100) PRIMARY KEY)")


def add_row(name):
    create_table()
    with database() as connection, connection.cursor() as cursor:
        cursor.execute("INSERT INTO orders VALUES (%s)", [name])


def rows():
    create_table()
    with database() as connection, connection.cursor() as cursor:
        cursor.execute("SELECT name FROM orders ORDER BY name")
        return [name for (name,) in cursor]


def kafka_settings():
    return {
        "bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"],
        "security.protocol": os.environ["KAFKA_SECURITY_PROTOCOL"],
        "sasl.mechanism": os.environ["KAFKA_SASL_MECHANISM"],
        "sasl.username": os.environ["KAFKA_SASL_USERNAME"],
        "sasl.password": os.environ["KAFKA_SASL_PASSWORD"],
        "reconnect.backoff.max.ms": 1000,
    }


@functools.cache
def producer():
    return confluent_kafka.Producer(kafka_settings() | {"acks": "all", "message.timeout.ms": 1000 * TIMEOUT_S})


def add_message(name):
    """Returns only after Kafka has acknowledged the message."""
    outcome = queue.SimpleQueue()
    producer().produce(TOPIC, name, on_delivery=lambda error, _message: outcome.put(error))
    while outcome.empty():
        producer().poll(0.05)

    if error := outcome.get():
        raise confluent_kafka.KafkaException(error)


def messages():
    """Reads every partition from its beginning to its end."""
    consumer = confluent_kafka.Consumer(kafka_settings() | {"group.id": "report", "enable.auto.commit": False, "enable.partition.eof": True})
    try:
        unfinished = set(consumer.list_topics(TOPIC, TIMEOUT_S).topics[TOPIC].partitions)
        consumer.assign([confluent_kafka.TopicPartition(TOPIC, partition, confluent_kafka.OFFSET_BEGINNING) for partition in unfinished])

        names = []
        deadline = time.monotonic() + TIMEOUT_S
        while unfinished:
            if time.monotonic() > deadline:
                raise TimeoutError("a partition cannot be read")

            message = consumer.poll(1)
            if message is None:
                continue
            if not message.error():
                names.append(message.value().decode())
            elif message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF:
                unfinished.discard(message.partition())
        return sorted(names)
    finally:
        consumer.close()


@functools.cache
def shared_redis() -> redis.Redis:
    return redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=TIMEOUT_S, decode_responses=True)


def add_key(name: str) -> None:
    shared_redis().sadd("orders", name)


def keys() -> list[str]:
    return sorted(shared_redis().smembers("orders"))


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond({"/rows": rows, "/messages": messages, "/keys": keys, "/health": lambda: "ok"}.get(self.path))

    def do_POST(self):
        name = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        add = {"/rows": add_row, "/messages": add_message, "/keys": add_key}.get(self.path)
        self.respond(add and (lambda: add(name) or "stored"))

    def respond(self, action):
        try:
            status, result = (200, action()) if action else (404, "not found")
        except (pymysql.MySQLError, confluent_kafka.KafkaException, redis.RedisError, TimeoutError) as error:
            status, result = 500, str(error)

        body = json.dumps(result).encode() + b"\n"
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_arguments):
        pass


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
