"""The `import` script: loads a dump of MySQL 5.7, MySQL 8 or MariaDB into empty schemas.

The script reads the dump twice. The first pass loads nothing, and names all that MariaDB lacks or treats differently.

The dump is untrusted. No command-line client reads the dump, so commands such as `\\!` do not exist,
and the statements run with only an application's rights. The patterns in this file give clear
messages and adapt the dump; the server's privileges are the security boundary.
"""

import gzip
import re
import sys
from collections import Counter, defaultdict

import pymysql

import differences
import dump_reader
import loading
import member
import schemas
import volume
from dump_reader import NAME, QUOTED, unquote
from member import DATABASE, Refusal, execute, query, quote

VERSION_MARKS = re.compile(rb"/\*M?!\d*|\*/")
ACCOUNT_PART = rb"(?:`[^`]*`|'[^']*'|\"[^\"]*\"|[\w.%$-]+)"
ADAPTED = re.compile(
    rb"(?P<definer>\bDEFINER\s*=\s*" + ACCOUNT_PART + rb"@" + ACCOUNT_PART + rb")"
    rb"|\butf8mb4_0900_(?P<collation>ai_ci|as_ci|as_cs|bin)\b|" + QUOTED,
    re.I | re.S,
)
SELECTS_DATABASE = re.compile(rb"(?:USE|ALTER DATABASE|CREATE DATABASE(?: IF NOT EXISTS)?) (" + NAME + rb")", re.I)
DATABASE_OPTION = re.compile(rb"\b(?:CHARACTER SET|CHARSET|COLLATE)[ =]+['`]?\w+['`]?", re.I)
CREATE_PROGRAM = re.compile(rb"CREATE (?:OR REPLACE )?(?:DEFINER\S+ )?(?:PROCEDURE|FUNCTION|TRIGGER)\b", re.I)
BARE_UTF8MB4 = re.compile(rb"(?P<bare>\b(?:CHARSET|CHARACTER SET) utf8mb4\b(?!\s+(?:COLLATE|BINARY)))|" + QUOTED, re.I | re.S)
# Statements about the source server, its accounts, its replication or its locks.
SKIPPED = re.compile(
    rb"(?:UN)?LOCK TABLES|DROP DATABASE|ALTER TABLE " + NAME + rb" (?:DIS|EN)ABLE KEYS|CHANGE (?:MASTER|REPLICATION)"
    rb"|SET (?:@@GLOBAL\.GTID_PURGED|GLOBAL gtid_slave_pos|@@SESSION\.SQL_LOG_BIN)"
    rb"|(?:CREATE|ALTER|DROP) USER|GRANT |FLUSH PRIVILEGES",
    re.I,
)
ALLOWED = re.compile(rb"(?:SET|CREATE|DROP|ALTER|COMMIT|BEGIN|START TRANSACTION|(?:DO|SELECT) SETVAL)\b", re.I)
# Statements that mysqldump does not write. With any of them, the text does not determine the number of rows.
CHANGES_ROWS = re.compile(rb"(?:INSERT|REPLACE|UPDATE|DELETE|TRUNCATE|CALL|RENAME)\b", re.I)
CREATE_TABLE = re.compile(rb"CREATE (?:OR REPLACE )?TABLE (?:IF NOT EXISTS )?(" + NAME + rb")", re.I)
# MariaDB's dumps contain the values of generated columns, which the server computes again.
GENERATED_VALUE_IGNORED = 1906

OBJECT_COUNT = """
SELECT (SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = %(name)s)
     + (SELECT COUNT(*) FROM information_schema.routines WHERE routine_schema = %(name)s)
"""
# The name is in hexadecimal, because the session has the dump's character set.
TABLE_COLLATION = """
SELECT table_collation FROM information_schema.tables
WHERE table_schema = DATABASE() AND table_name = CONVERT(UNHEX(%s) USING utf8mb3)
"""
COLUMNS = """
SELECT column_name, character_set_name IS NULL FROM information_schema.columns
WHERE table_schema = DATABASE() AND table_name = CONVERT(UNHEX(%s) USING utf8mb3) ORDER BY ordinal_position
"""


def database_collation(connection: pymysql.Connection) -> str:
    return query(connection, "SELECT default_collation_name FROM information_schema.schemata WHERE schema_name = DATABASE()")[0][0]


def adapt(match):
    """Removes a DEFINER clause, and replaces a collation of MySQL 8 by MariaDB's closest collation."""
    if match["definer"]:
        return b""
    if match["collation"] == b"bin":
        return b"utf8mb4_nopad_bin"
    if match["collation"]:
        return b"utf8mb4_uca1400_nopad_" + match["collation"]
    return match[0]


def head_of(statement: bytes) -> bytes:
    return b" ".join(VERSION_MARKS.sub(b" ", statement[:1000]).split())


class Pass:
    """One reading of the dump."""

    def __init__(self, connection: pymysql.Connection, dump: dump_reader.Dump) -> None:
        self.connection = connection
        self.dump = dump
        self.subject = "the start of the dump"

    def read(self) -> None:
        try:
            for statement in self.dump.statements():
                self.load(statement)
        except Refusal as refusal:
            raise Refusal(f"{refusal}{self.dump.encoding_hint()}") from refusal
        except pymysql.MySQLError as error:
            raise Refusal(f"The import failed at {self.subject}: {error.args[-1]}{self.dump.encoding_hint()}") from error

    def run(self, statement: bytes) -> None:
        execute(self.connection, self.dump.encode(statement))

    def follow_charset(self) -> None:
        """Asks the server how to read the next lines, because a dump also sets its character set from variables."""
        execute(self.connection, "SET character_set_results = utf8mb4")
        [(self.dump.charset,)] = query(self.connection, "SELECT @@character_set_client")


class Survey(Pass):
    """Runs only the statements that choose a character set."""

    def __init__(self, connection: pymysql.Connection, dump: dump_reader.Dump) -> None:
        super().__init__(connection, dump)
        self.findings = differences.Findings()
        # None stands for the definitions before the first USE.
        self.databases = set()

    def load(self, statement: bytes) -> None:
        if dump_reader.INSERT.match(statement):
            return

        head = head_of(statement)
        self.findings.examine(statement)
        if database := SELECTS_DATABASE.match(head):
            self.databases.add(unquote(database[1]))
        elif head[:6].upper() == b"CREATE" and not self.databases:
            self.databases.add(None)
        elif head[:3].upper() == b"SET" and re.search(rb"NAMES|character_set_client|cs_client", head, re.I):
            self.subject = repr(head[:80].decode(errors="replace"))
            self.run(ADAPTED.sub(adapt, statement))
            self.follow_charset()

    def targets(self) -> dict[str | None, str]:
        """The schema for each database. A single database goes into the service's own schema, unless the service has its name."""
        with member.connect() as connection:
            known = {*schemas.declared(), *schemas.existing(connection)}

        keeps_names = len(self.databases - {None}) > 1
        is_kept = lambda name: name and (keeps_names or schemas.stored_name(name) in known)
        return {name: schemas.checked(name) if is_kept(name) else DATABASE for name in self.databases or {None}}


class Loader(Pass):
    def __init__(self, connection: pymysql.Connection, dump: dump_reader.Dump, targets: dict[str | None, str]) -> None:
        super().__init__(connection, dump)
        self.targets = targets
        self.schema = DATABASE
        self.is_from_mysql_8 = False
        self.with_declared_collation = set()
        self.table_collations = defaultdict(Counter)
        # The rows of each schema and table according to the dump's text.
        self.expected = {}
        self.is_countable = True
        execute(connection, "SET SESSION max_error_count = 65535")

    def load(self, statement):
        loading.require_space()
        if counted := dump_reader.count_rows(statement):
            self.insert(statement, *counted)
            return

        head = head_of(statement)
        self.is_from_mysql_8 |= b"utf8mb4_0900_" in statement
        if self.dump.is_foreign(statement) and not SKIPPED.match(head):
            # The server would store question marks in a comment or a routine, and at most warn.
            raise Refusal(f"The statement that ends at line {self.dump.line_number} is not in {self.dump.charset}, which the dump declares")

        if database := SELECTS_DATABASE.match(head):
            self.select(self.targets[unquote(database[1])])
            self.declare_collation(head[database.end() :])
        elif table := CREATE_TABLE.match(head):
            self.create_table(statement, unquote(table[1]))
        elif SKIPPED.match(head):
            return
        elif ALLOWED.match(head):
            self.subject = repr(head[:80].decode(errors="replace"))
            if CREATE_PROGRAM.match(head):
                statement = self.prepare_program(statement)
            self.run(ADAPTED.sub(adapt, statement))
            if head[:3].upper() == b"SET":
                self.follow_charset()
        elif CHANGES_ROWS.match(head):
            self.subject = repr(head[:80].decode(errors="replace"))
            self.is_countable = False
            self.run_unchanged(statement)
        else:
            raise Refusal(f"The dump has a statement that mysqldump does not write: {head[:40].decode(errors='replace')!r}")

    def declare_collation(self, options: bytes) -> None:
        if declared := DATABASE_OPTION.findall(options):
            self.subject = "the database's collation"
            self.run(b"ALTER DATABASE " + ADAPTED.sub(adapt, b" ".join(declared)))
            self.with_declared_collation.add(self.schema)

    def settle_collation(self) -> None:
        """Gives the database the most common collation of its tables, unless the dump declares a collation.

        Parameters of routines, and later tables, take the database's collation. The server refuses to compare them with
        a column of another collation.
        """
        if self.table_collations[self.schema] and self.schema not in self.with_declared_collation:
            [(collation, _tables)] = self.table_collations[self.schema].most_common(1)
            if collation != database_collation(self.connection):
                execute(self.connection, f"ALTER DATABASE COLLATE {collation}")

    def prepare_program(self, statement: bytes) -> bytes:
        self.settle_collation()
        if not self.is_from_mysql_8:
            return statement

        # MySQL 8 omits its default collation, as in `RETURNS varchar(20) CHARSET utf8mb4`.
        return BARE_UTF8MB4.sub(lambda match: match[0] + (b" COLLATE utf8mb4_0900_ai_ci" if match["bare"] else b""), statement)

    def select(self, schema: str) -> None:
        self.schema = schema
        self.run(f"USE {quote(schema)}".encode())

    def create_table(self, statement, table):
        self.subject = f"table {table}"

        # Old dumps create a MyISAM table as a placeholder for each view, inside a version comment.
        if statement.startswith(b"/*!50001"):
            return

        self.run(ADAPTED.sub(adapt, statement))
        self.expected.setdefault((self.schema, table), 0)
        for (collation,) in query(self.connection, TABLE_COLLATION, (table.encode().hex(),)):
            self.table_collations[self.schema][collation] += 1

    def check_binary_values(self, statement: bytes, table: str) -> None:
        is_binary = dict(query(self.connection, COLUMNS, (table.encode().hex(),)))
        for column, value in dump_reader.strings(statement, list(is_binary)):
            if is_binary.get(column) and self.dump.may_have_changed(value):
                raise Refusal(
                    f"Line {self.dump.line_number} has a binary value of {table}.{column}, but the file was saved as text in another "
                    f"encoding, which changes such values; {dump_reader.DUMP_AGAIN}"
                )

    def insert(self, statement, table, rows):
        self.subject = f"table {table}"
        self.expected[self.schema, table] = self.expected.get((self.schema, table), 0) + rows
        if self.dump.may_have_changed(statement):
            self.check_binary_values(statement, table)
        self.run_unchanged(statement)

    def run_unchanged(self, statement: bytes) -> None:
        # A dump turns strict mode off, so the server only warns when it changes a value.
        execute(self.connection, "SET SESSION sql_notes = 1, note_verbosity = 'basic'")
        self.run(statement)
        warnings = self.connection.show_warnings()
        for _level, code, message in warnings:
            if code != GENERATED_VALUE_IGNORED:
                raise Refusal(f"A value of {self.subject} cannot be stored unchanged: {message}")

        if len(warnings) == 65535:
            raise Refusal(f"An INSERT into {self.subject} is too large to check; dump with --net-buffer-length=16384")


class Spool:
    """Standard input, with a copy on the volume for the second pass."""

    def __init__(self, copy: gzip.GzipFile) -> None:
        self.copy = copy

    def read(self, size: int) -> bytes:
        loading.require_space()
        chunk = sys.stdin.buffer.read(size)
        self.copy.write(chunk)
        return chunk


def survey_dump() -> Survey:
    with gzip.open(volume.SPOOL_FILE, "wb", compresslevel=1) as copy, loading.connect_as_owner() as connection:
        survey = Survey(connection, dump_reader.Dump(Spool(copy)))
        survey.read()

    if refusal := survey.findings.refusal(member.parameter("accept_differences") == "true"):
        raise Refusal(f"Nothing was loaded. {refusal}")
    return survey


def load_dump(targets):
    """Returns the number of rows that the dump has for each table, if that is known, and each schema's collation."""
    with gzip.open(volume.SPOOL_FILE) as copy, loading.connect_as_owner() as connection:
        loader = Loader(connection, dump_reader.Dump(copy), targets)
        loader.read()
        execute(connection, "COMMIT")

        collations = {}
        for schema in sorted(set(targets.values())):
            loader.select(schema)
            loader.settle_collation()
            collations[schema] = database_collation(connection)
        return loader.expected if loader.is_countable else None, collations


def compare(expected):
    """Counts the committed rows in a new session, and compares the counts with the dump's text."""
    with loading.connect_as_owner() as connection:
        for (schema, table), rows in expected.items():
            connection.select_db(schema)
            history = " FOR SYSTEM_TIME ALL" if is_versioned(connection, table) else ""
            [(found,)] = query(connection, f"SELECT COUNT(*) FROM {quote(table)}{history}")
            if found != rows:
                raise Refusal(f"Table {table} has {found} rows after the import, but the dump has {rows} rows")


def is_versioned(connection, table):
    statement = "SELECT table_type FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = %s"
    return query(connection, statement, (table,)) == (("SYSTEM VERSIONED",),)


def require_empty(names):
    with member.connect() as connection:
        for name in names:
            if query(connection, OBJECT_COUNT, {"name": name})[0][0]:
                raise Refusal(f"The schema {name} is not empty; an import needs a new service, or schemas without tables and routines")


def close_empty_schemas(names):
    with member.connect() as connection:
        unfinished = loading.unfinished_operation(connection)
        if unfinished == "restore":
            raise Refusal("A restore has not completed; run the restore again")
        loading.empty_schemas(connection, loading.half_loaded_schemas(connection))

    require_empty(names)
    database = loading.ClosedDatabase("import")
    try:
        # An application may have created a table just before its session ended.
        require_empty(names)
    except Refusal:
        database.open()
        raise

    database.empty(names)
    return database


def import_dump():
    survey = survey_dump()
    targets = survey.targets()
    names = sorted(set(targets.values()))

    database = close_empty_schemas(names)
    try:
        expected, collations = load_dump(targets)
        compare(expected or {})
    except (Refusal, pymysql.MySQLError):
        database.empty(names)
        database.open()
        raise

    database.open()
    # The platform keeps only the beginning of the output.
    for schema, collation in collations.items():
        print(f"In {schema}, the collation is {collation}.")
    if survey.findings.different:
        print(f"Accepted differences: {differences.listed(survey.findings.different)}.")
    if expected is None:
        print("Ran all statements. Some of them change rows, so the row counts were not compared.")
        return
    for (schema, table), rows in sorted(expected.items()):
        print(f"{schema}.{table}: {rows} rows" if len(names) > 1 else f"{table}: {rows} rows")
    print(f"Imported {len(expected)} tables with {sum(expected.values())} rows; all row counts match the dump.")


def main():
    try:
        import_dump()
    finally:
        volume.remove(volume.SPOOL_FILE)


if __name__ == "__main__":
    member.run(main)
