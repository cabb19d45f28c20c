"""Keeps applications out while a restore or an import loads data.

A row in the replicated table `loading` closes the database: the server runs the procedure `admit`
for every new session, and the procedure fails while the row exists. The row outlives a killed
script and a change of the writer. Only the script that wrote the row's token removes the row.
"""

import os
import secrets

import member
import schemas
from member import DATABASE, Refusal, execute, query, quote


def unfinished_operation(connection):
    """Returns "restore" or "import" while the database is closed, and otherwise None."""
    rows = query(connection, "SELECT operation FROM dujiang_member.loading")
    return rows[0][0] if rows else None


def connect_as_owner(socket=member.SOCKET):
    """A session with only an application's rights. `read_only` stops the session if the writer changes."""
    return member.connect(member.OWNER, socket, database=DATABASE)


def empty_schemas(connection, names, token=""):
    """The comment marks the schemas as half loaded, for as long as the table `loading` has the same token."""
    for name in names:
        execute(connection, f"DROP DATABASE IF EXISTS {quote(name)}")
        schemas.create(connection, name, token)


def half_loaded_schemas(connection):
    marked = "SELECT schema_name FROM information_schema.schemata JOIN dujiang_member.loading ON BINARY schema_comment = token"
    return [name for (name,) in query(connection, marked)]


def require_space():
    """Ends a load before the load makes the server stop for lack of space."""
    if member.free_mib() < 2 * member.reserve_mib() + 32:
        raise Refusal(f"The volume of {os.environ['MEMBER_NAME']} is too small for this data; raise the size of the service's volume")


class ClosedDatabase:
    """Closes the database, and ends the sessions of applications."""

    def __init__(self, operation):
        self.token = secrets.token_hex(16)
        with member.connect() as connection:
            self.require_writer(connection)
            execute(connection, "REPLACE INTO dujiang_member.loading VALUES (1, %s, %s)", (operation, self.token))
            member.end_sessions(connection)

    def require_writer(self, connection):
        if query(connection, "SELECT @@read_only")[0][0]:
            raise Refusal("This member is no longer the writer; run the operation again")

    def empty(self, names=None):
        """Empties the named schemas. By default, empties the declared schemas, and drops all others."""
        with member.connect() as connection:
            self.require_writer(connection)
            if not query(connection, "SELECT 1 FROM dujiang_member.loading WHERE token = %s", (self.token,)):
                raise Refusal("Another restore or import has started")

            if names is None:
                names = schemas.declared()
                for name in set(schemas.existing(connection)) - set(names):
                    execute(connection, f"DROP DATABASE {quote(name)}")
            empty_schemas(connection, names, self.token)

    def open(self):
        with member.connect() as connection:
            loaded = half_loaded_schemas(connection)
            if not execute(connection, "DELETE FROM dujiang_member.loading WHERE token = %s", (self.token,)):
                raise Refusal("Another restore or import has started")
            for name in loaded:
                execute(connection, f"ALTER DATABASE {quote(name)} COMMENT ''")
