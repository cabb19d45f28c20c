"""A program without a port, which records its life in the database. It connects with libpq's standard variables."""

import os
import signal
import sys
import time

import psycopg

JOB_SECONDS = 12


def record(event):
    with psycopg.connect(autocommit=True) as connection:
        connection.execute("INSERT INTO events (event) VALUES (%s)", [f"{event} {os.environ['VERSION']}"])


match sys.argv[1]:
    case "release":
        with psycopg.connect() as connection:
            connection.execute("CREATE TABLE IF NOT EXISTS events (id bigserial PRIMARY KEY, event text, at timestamptz DEFAULT now())")
        if os.environ["VERSION"] == "broken":
            sys.exit("the migration is broken")
        record("release")
        print("the schema is current")
    case "worker":
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        record("start")
        signal.sigwait([signal.SIGTERM])
        time.sleep(JOB_SECONDS)
        record("finish")
    case event:
        record(event)
