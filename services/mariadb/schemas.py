"""The schemas of applications: the service's own, those of the parameter `schemas`, and those that an import has brought."""

import re

import pymysql

import member
from member import OWNER, Refusal, execute, query, quote

RESERVED = {"mysql", "sys", "information_schema", "performance_schema", "dujiang_member"}
PRIVILEGES = (
    "SELECT, INSERT, UPDATE, DELETE, DELETE HISTORY, CREATE, DROP, ALTER, INDEX, REFERENCES, LOCK TABLES, "
    "CREATE TEMPORARY TABLES, CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, EXECUTE, TRIGGER"
)
DEFINERS = """
SELECT definer FROM information_schema.views
UNION SELECT definer FROM information_schema.routines
UNION SELECT definer FROM information_schema.triggers
"""


def stored_name(name: str) -> str:
    """The name under which the server lists a schema or a table."""
    return name.lower() if member.parameter("lower_case_table_names") == "1" else name


def checked(name: str) -> str:
    if not re.fullmatch(r"[\w$-]{1,64}", name) or name.lower() in RESERVED:
        raise Refusal(f"{name!r} cannot be a schema; use up to 64 letters, digits, _ and -, and no name of a system database")
    return stored_name(name)


def declared() -> list[str]:
    return [member.DATABASE, *(checked(name) for name in re.findall(r"[^,\s]+", member.parameter("schemas")))]


def existing(connection: pymysql.Connection) -> list[str]:
    return [name for (name,) in query(connection, "SHOW DATABASES") if name not in RESERVED]


def users(connection: pymysql.Connection) -> set[str]:
    """The names of the applications' accounts."""
    return {user for (user,) in query(connection, "SELECT user FROM mysql.global_priv WHERE host = '%'")}


def retire(connection: pymysql.Connection, user: str, host: str) -> None:
    """Removes an account. A view, routine or trigger stops working without its definer, so a definer is only locked."""
    account = f"{quote(user)}@{quote(host)}"
    if (f"{user}@{host}",) in query(connection, DEFINERS):
        execute(connection, f"ALTER USER {account} ACCOUNT LOCK")
    else:
        execute(connection, f"DROP USER IF EXISTS {account}")


def grant(name: str, privileges: str = PRIVILEGES) -> str:
    # In GRANT, `_` is a wildcard.
    pattern = name.replace("_", r"\_")
    return f"GRANT {privileges} ON {quote(pattern)}.*"


def create(connection: pymysql.Connection, name: str, comment: str = "") -> None:
    """Creates a schema unless it exists, and gives it to all applications."""
    execute(connection, f"CREATE DATABASE IF NOT EXISTS {quote(name)} COMMENT %s", (comment,))
    accounts = [f"{OWNER}@localhost", *(f"{quote(user)}@`%`" for user in users(connection))]
    execute(connection, f"{grant(name)} TO {', '.join(accounts)}")
