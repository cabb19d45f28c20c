"""The `configure` script: makes the applications' accounts equal to the accounts in the cluster file."""

import re

import member
from member import execute, query

PRIVILEGES = (
    "SELECT, INSERT, UPDATE, DELETE, DELETE HISTORY, CREATE, DROP, ALTER, INDEX, REFERENCES, LOCK TABLES, "
    "CREATE TEMPORARY TABLES, CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, EXECUTE, TRIGGER"
)
# In GRANT, `_` and `%` in the name of a database are wildcards.
DATABASE_PATTERN = re.sub(r"([\\_%])", r"\\\1", member.DATABASE)
GRANT = f"GRANT {PRIVILEGES} ON {member.quote(DATABASE_PATTERN)}.*"

DEFINERS = """
SELECT definer FROM information_schema.views
UNION SELECT definer FROM information_schema.routines
UNION SELECT definer FROM information_schema.triggers
"""


def account(user):
    return f"{member.quote(user)}@`%`"


def main():
    wanted = member.read_cluster()["accounts"]
    connection = member.connect()

    for user, password in wanted.items():
        # Only the hash is sent, because Galera logs a statement that fails.
        [(digest,)] = query(connection, "SELECT PASSWORD(%s)", (password,))
        execute(connection, f"CREATE USER IF NOT EXISTS {account(user)} ACCOUNT LOCK")
        execute(connection, f"{GRANT} TO {account(user)}")
        execute(connection, f"GRANT EXECUTE ON PROCEDURE dujiang_member.admit TO {account(user)}")
        execute(connection, f"ALTER USER {account(user)} IDENTIFIED BY PASSWORD '{digest}' ACCOUNT UNLOCK")

    existing = {user for (user,) in query(connection, "SELECT user FROM mysql.global_priv WHERE host = '%'")}
    definers = {definer for (definer,) in query(connection, DEFINERS)}
    for user in existing - wanted.keys():
        # A view, routine or trigger stops working without its definer, so a definer is only locked.
        if f"{user}@%" in definers:
            execute(connection, f"ALTER USER {account(user)} ACCOUNT LOCK")
        else:
            execute(connection, f"DROP USER {account(user)}")

    member.end_sessions(connection, keep=wanted)


if __name__ == "__main__":
    member.run(main)
