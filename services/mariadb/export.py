"""The `export` script: writes the records of a backup as SQL, which `dujiang service import` and the client `mariadb` load."""

import graphlib
import re
import sys

from pymysql.converters import escape_item

import backup
import member
from member import DATABASE, Refusal, quote

TEXT_TYPES = ("char", "varchar", "tinytext", "text", "mediumtext", "longtext")
NAME = r"`(?:[^`]|``)+`"
# The server prints each view's definition in this form.
SOURCE = re.compile(rf"(?:from|join) \(*(?:({NAME})\.)?({NAME})")
VIEW = re.compile(rf" VIEW ({NAME})")
ONLY_MARIADB = {"check_constraint_checks", "system_versioning_insert_history"}


def literal(column: str, kind: str) -> str:
    """Keeps text readable if its stored bytes are UTF-8. A client would change a raw line break."""
    exact = backup.literal(column, kind)
    if kind not in TEXT_TYPES:
        return exact

    text = f"CONVERT({column} USING utf8mb4) COLLATE utf8mb4_bin"
    quoted = rf"REPLACE(REPLACE(QUOTE({text}), '\n', '\\n'), '\r', '\\r')"
    return f"IF(HEX({text}) = HEX({column}), {quoted}, {exact})"


def set_session(variables: dict) -> None:
    for name, value in variables.items():
        statement = f"SET {name} = {escape_item(value, 'utf8mb4')}"
        print(f"/*M!101100 {statement} */;" if name in ONLY_MARIADB else f"{statement};")


def write_definition(statement: str, session: dict) -> None:
    set_session(session)
    print(f"DELIMITER ;;\n{statement}\n;;\nDELIMITER ;")
    set_session({name: backup.DATA_SESSION[name] for name in session})


class Dump:
    def __init__(self) -> None:
        self.schema = ""
        self.created: set[str] = set()
        self.views: dict[tuple[str, str], dict] = {}

    def add(self, record: dict) -> None:
        if "format" in record:
            print("SET NAMES utf8mb4;")
            set_session(backup.DATA_SESSION)
        elif "schema" in record:
            self.select(quote(record["schema"] or DATABASE))
        elif "view" in record:
            self.views[self.schema, VIEW.findall(record["view"])[0]] = record
        elif "session" in record:
            write_definition(record["sql"], record["session"])
        elif "sql" in record:
            print(re.sub(r"^ALTER DATABASE ", lambda head: f"{head[0]}{self.schema} ", record["sql"]) + ";")
        elif "end" in record:
            self.write_views()
            print("-- Dump completed")

    def select(self, schema: str) -> None:
        if schema not in self.created:
            print(f"CREATE DATABASE IF NOT EXISTS {schema};")
            self.created.add(schema)
        if schema != self.schema:
            print(f"USE {schema};")
            self.schema = schema

    def write_views(self) -> None:
        """Writes each view after the views that it reads."""
        sources = {
            view: {(schema or view[0], name) for schema, name in SOURCE.findall(record["view"])} & self.views.keys() - {view}
            for view, record in self.views.items()
        }
        try:
            ordered = list(graphlib.TopologicalSorter(sources).static_order())
        except graphlib.CycleError as error:
            raise Refusal(f"These views seem to read each other; rename one: {error.args[1]}") from error

        for view in ordered:
            self.select(view[0])
            write_definition(self.views[view]["view"], self.views[view]["session"])


def main() -> None:
    sys.stdout.reconfigure(encoding="utf-8")  # type: ignore[union-attr]
    backup.write(member.connect(), lambda _connection: None, Dump().add, literal)


if __name__ == "__main__":
    member.run(main)
