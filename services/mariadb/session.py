"""The `session` script: prints an account for one person, and removes the account when the standard input ends."""

import fcntl
import json
import os
import secrets
import sys

import pymysql

import member
import schemas
from member import execute, query, quote

# Applications' accounts have the host '%'.
HOST = "127.%"


def lock_path(user: str) -> str:
    return f"/tmp/{user}.lock"


def remove_abandoned(connection: pymysql.Connection) -> None:
    """Removes the accounts whose script has ended on this member, or ran on an earlier writer."""
    for (user,) in query(connection, "SELECT user FROM mysql.global_priv WHERE host = %s", (HOST,)):
        with open(lock_path(user), "w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            schemas.retire(connection, user, HOST)
            os.remove(lock_path(user))


def create(connection: pymysql.Connection, user: str, password: str, privileges: str) -> None:
    account = f"{quote(user)}@{quote(HOST)}"
    # Only the hash is sent, because Galera logs a statement that fails.
    [(digest,)] = query(connection, "SELECT PASSWORD(%s)", (password,))
    execute(connection, f"CREATE USER {account} IDENTIFIED BY PASSWORD '{digest}' WITH MAX_USER_CONNECTIONS 4")
    execute(connection, f"GRANT EXECUTE ON PROCEDURE dujiang_member.admit TO {account}")
    for name in schemas.existing(connection):
        execute(connection, f"{schemas.grant(name, privileges)} TO {account}")


def main() -> None:
    privileges = {"read": "SELECT, SHOW VIEW", "write": schemas.PRIVILEGES}[sys.argv[1]]
    user, password = f"session_{secrets.token_hex(6)}", secrets.token_hex(24)

    try:
        with open(lock_path(user), "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            with member.connect() as connection:
                remove_abandoned(connection)
                create(connection, user, password, privileges)
            print(json.dumps({"user": user, "password": password}), flush=True)
            sys.stdin.buffer.read()
    finally:
        with member.connect() as connection:
            remove_abandoned(connection)


if __name__ == "__main__":
    member.run(main)
