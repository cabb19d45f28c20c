"""Splits the output of mysqldump or mariadb-dump into statements, and counts the rows of INSERT statements.

Everything is bytes, because a dump has binary values inside string literals.
"""

import re

from member import Refusal

MAX_STATEMENT_BYTES = 64 << 20
# Repeated groups are written `(?>(?:...)*)`, because `(?:...)*+` gives wrong matches before Python 3.11.5.
STRING = rb"'(?>(?:[^'\\]++|\\.)*)'|\"(?>(?:[^\"\\]++|\\.)*)\""
QUOTED = STRING + rb"|`[^`]*+`"
NAME = rb"(?:`(?:[^`]|``)+`|[\w$]+)"
# `/*!` and `/*M!` begin code that depends on the server's version, and not a comment.
COMMENT = rb"--(?=\s)[^\n]*+|\#[^\n]*+|/\*(?!M?!).*?\*/"
LEADING_COMMENTS = re.compile(rb"(?>(?:\s++|/\*M?!999999.*?\*/|" + COMMENT + rb")*)", re.S)
DELIMITER = re.compile(rb"DELIMITER[ \t]+(\S+)\s*\Z", re.I)
INSERT = re.compile(
    rb"(?:INSERT|REPLACE)\s+(?:DELAYED\s+)?(?:IGNORE\s+)?INTO\s+(" + NAME + rb")\s*(?:\((?:`[^`]*`|[^`)])*\)\s*)?VALUES", re.I
)
# The last lines of a complete dump, with and without comments.
TRAILER = re.compile(rb"-- Dump completed|/\*M?!\d+ SET (?:SQL_NOTES=@OLD_SQL_NOTES|NOTE_VERBOSITY=@OLD_NOTE_VERBOSITY) \*/;")


def unquote(name):
    if name.startswith(b"`"):
        name = name[1:-1].replace(b"``", b"`")
    return name.decode(errors="replace")


def scanner(delimiter):
    """Matches text up to the next delimiter, or up to a quote or a comment that is still open."""
    end = re.escape(delimiter)
    plain = rb"[^'\"`#/\-" + re.escape(delimiter[:1]) + rb"]++"
    other = rb"(?!/\*(?!M?!))[^'\"`]"
    return re.compile(rb"(?:(?!" + end + rb")(?:" + b"|".join([plain, QUOTED, COMMENT, other]) + rb"))*", re.S)


def statements(stream):
    """Yields each statement without its delimiter. Raises Refusal at the end if the dump is incomplete."""
    delimiter = b";"
    pattern = scanner(delimiter)
    pending = bytearray()
    scanned = 0
    last_line = b""

    while line := stream.readline(MAX_STATEMENT_BYTES + 1):
        if line.strip():
            last_line = line

        if (change := DELIMITER.match(line)) and LEADING_COMMENTS.fullmatch(pending):
            delimiter = change[1]
            pattern = scanner(delimiter)
            continue

        pending += line
        if len(pending) > MAX_STATEMENT_BYTES:
            raise Refusal("The dump has a statement of more than 64 MiB, or is not plain SQL; decompress a compressed dump first")

        while pending.startswith(delimiter, scanned := pattern.match(pending, scanned).end()):
            statement = bytes(pending[:scanned])
            del pending[: scanned + len(delimiter)]
            scanned = 0
            if statement := statement[LEADING_COMMENTS.match(statement).end() :]:
                yield statement

    if not LEADING_COMMENTS.fullmatch(pending) or not TRAILER.match(last_line):
        raise Refusal(
            "The dump may be truncated: the last line is not '-- Dump completed'. "
            "Create the dump again, without --compact. For a complete, hand-written SQL file, append that line"
        )


def count_rows(statement):
    """Returns (table, number of rows) for an INSERT statement, from the statement's text alone, and otherwise None."""
    insert = INSERT.match(statement)
    if not insert:
        return None

    values = re.sub(STRING, b"", statement[insert.end() :], flags=re.S)
    rows = 0
    depth = 0
    for parenthesis in re.findall(rb"[()]", values):
        depth += 1 if parenthesis == b"(" else -1
        if depth == 0:
            rows += 1
    return unquote(insert[1]), rows
