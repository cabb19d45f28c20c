"""The parameters that a running server takes. Galera replicates no SET GLOBAL, so each member applies them by itself."""

import re

import pymysql

import member
from member import Refusal, execute


def wanted() -> dict[str, str | float]:
    slow = member.parameter("slow_query_s")
    if not re.fullmatch(r"(\d{1,6}(\.\d{1,6})?)?", slow):
        raise Refusal(f"The parameter slow_query_s has {slow!r}; write a number of seconds, or nothing")

    mode = member.parameter("sql_mode", member.SQL_MODE).replace(" ", "")
    return {"sql_mode": mode, "long_query_time": float(slow or 10), "slow_query_log": "ON" if slow else "OFF"}


def check() -> None:
    mode = wanted()["sql_mode"]
    with member.connect() as connection:
        execute(connection, "SET SESSION sql_mode = %s", (mode,))


def apply(connection: pymysql.Connection, applied: dict[str, str | float]) -> None:
    """Sets each variable that differs from `applied`. `check` reports an invalid value, which changes nothing here."""
    try:
        for name, value in wanted().items() - applied.items():
            execute(connection, f"SET GLOBAL {name} = %s", (value,))
            applied[name] = value
    except Refusal:
        pass
    except pymysql.MySQLError as error:
        if error.args[0] != pymysql.constants.ER.WRONG_VALUE_FOR_VAR:
            raise
