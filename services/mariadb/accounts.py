"""The `configure` script: makes the applications' accounts equal to the accounts in the cluster file, and creates the schemas."""

import member
import schemas
import session
import settings
from member import execute, query


def account(user):
    return f"{member.quote(user)}@`%`"


def main():
    wanted = member.read_cluster()["accounts"]
    connection = member.connect()

    for user in wanted:
        execute(connection, f"CREATE USER IF NOT EXISTS {account(user)} ACCOUNT LOCK")
        execute(connection, f"GRANT EXECUTE ON PROCEDURE dujiang_member.admit TO {account(user)}")
    for name in {*schemas.declared(), *schemas.existing(connection)}:
        schemas.create(connection, name)

    for user, password in wanted.items():
        # Only the hash is sent, because Galera logs a statement that fails.
        [(digest,)] = query(connection, "SELECT PASSWORD(%s)", (password,))
        execute(connection, f"ALTER USER {account(user)} IDENTIFIED BY PASSWORD '{digest}' ACCOUNT UNLOCK")

    for user in schemas.users(connection) - wanted.keys():
        schemas.retire(connection, user, "%")
    session.remove_abandoned(connection)

    member.end_sessions(connection, keep=wanted)
    settings.check()


if __name__ == "__main__":
    member.run(main)
