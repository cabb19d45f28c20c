"""Splits the output of mysqldump or mariadb-dump into statements, and counts the rows of INSERT statements.

Everything is bytes, because a dump has binary values inside string literals. In GBK, the second byte of a character
such as 錦 is a backslash, so text in GBK is converted to UTF-8 while it is scanned.

This module guesses no encoding. `dujiang service import` converts a file that was saved in another encoding before the upload.
"""

import codecs
import io
import itertools
import re
from collections.abc import Iterator

from member import Refusal

MAX_STATEMENT_BYTES = 64 << 20
# Python's names for the character sets whose names differ. Unlike "gbk", "gb18030" converts every pair of bytes.
CODECS = {"gbk": "gb18030", "latin1": "cp1252", "utf8mb3": "utf-8", "utf8mb4": "utf-8", "binary": "utf-8"}
DUMP_AGAIN = "create the dump again with --hex-blob and --result-file, and do not edit the file"
# The first line of a dump that `dujiang service import` has converted to UTF-8.
DECODED = b"DECODED\n"


def repeated(pattern: bytes) -> bytes:
    """Matches `pattern` as often as possible, and never backtracks.

    Python keeps memory for each repetition until an atomic group ends, hence the inner group. `(?:...)*+` gives wrong
    matches before Python 3.11.5.
    """
    return rb"(?>(?:(?>(?:" + pattern + rb"){1,1000}))*)"


def string_end(quote: bytes) -> bytes:
    return repeated(rb"[^" + quote + rb"\\]++|\\.") + quote


STRING = b"'" + string_end(b"'") + b'|"' + string_end(b'"')
QUOTED = STRING + rb"|`[^`]*+`"
# For the first byte of an open quote or comment, the pattern of a line that closes the quote or comment.
CLOSERS = {
    b"'": re.compile(string_end(b"'"), re.S),
    b'"': re.compile(string_end(b'"'), re.S),
    b"`": re.compile(rb"[^`]*+`"),
    b"/": re.compile(rb".*?\*/", re.S),
}
# Text in GBK, up to an escaped byte of a binary value. That byte begins no character.
GBK_RUN = re.compile(rb"(" + repeated(rb"[\x81-\xfe][\x40-\x7e\x80-\xfe]|\\(?![\x80-\xff]).?|[^\\]") + rb")(\\.)?", re.S)
NEXT_PARENTHESIS = re.compile(repeated(rb"[^()'\"]++|" + STRING) + rb"([()]?)", re.S)
NAME = rb"(?:`(?:[^`]|``)+`|[\w$]+)"
# `/*!` and `/*M!` begin code that depends on the server's version, and not a comment.
COMMENT = rb"--(?=\s)[^\n]*+|\#[^\n]*+|/\*(?!M?!).*?\*/"
LEADING_COMMENTS = re.compile(repeated(rb"\s++|/\*M?!999999.*?\*/|" + COMMENT), re.S)
DELIMITER = re.compile(rb"DELIMITER[ \t]+(\S+)\s*\Z", re.I)
INSERT = re.compile(
    rb"(?:INSERT|REPLACE)\s+(?:DELAYED\s+)?(?:IGNORE\s+)?INTO\s+(" + NAME + rb")\s*(?:\(((?:`[^`]*`|[^`)])*)\)\s*)?VALUES", re.I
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
    return re.compile(repeated(rb"(?!" + end + rb")(?:" + b"|".join([plain, QUOTED, COMMENT, other]) + rb")"), re.S)


class Dump:
    """A dump, whose bytes have the character set that the dump declares, unless the file is marked as UTF-8."""

    def __init__(self, stream: io.BufferedIOBase) -> None:
        # The loader updates the character set after each SET statement.
        self.charset = "utf8mb4"
        self.line_number = 0
        # The first line that contradicts a declaration of UTF-8. A binary value may do that.
        self.foreign_line: int | None = None

        self.stream = stream
        start = stream.read(len(DECODED))
        self.is_decoded = start == DECODED
        self.is_marked = self.is_decoded or start.startswith(codecs.BOM_UTF8)
        self.start = b"" if self.is_decoded else start.removeprefix(codecs.BOM_UTF8)

    def lines(self) -> Iterator[bytes]:
        """Yields each line with its line end. A line that is too long for a statement comes in pieces."""
        line = bytearray()
        for chunk in itertools.chain([self.start], iter(lambda: self.stream.read(1 << 16), b"")):
            for piece in io.BytesIO(chunk):
                line += piece
                if piece.endswith(b"\n") or len(line) > MAX_STATEMENT_BYTES:
                    complete, line = bytes(line), bytearray()
                    yield self.to_scanned_form(complete)
        if line:
            yield self.to_scanned_form(bytes(line))

    def to_scanned_form(self, line: bytes) -> bytes:
        self.line_number += 1
        if self.is_marked or line.isascii():
            return line
        if self.charset == "gbk":
            converted = bytearray()
            for run in GBK_RUN.finditer(line):
                for part in run.groups(b""):
                    converted += part.decode(CODECS["gbk"], "surrogateescape").encode(errors="surrogatepass")
            return bytes(converted)

        if not self.foreign_line and self.is_foreign(line):
            self.foreign_line = self.line_number
        return line

    def is_foreign(self, text: bytes) -> bool:
        """Whether the dump declares UTF-8, and `text` is something else."""
        try:
            text.decode()
        except UnicodeDecodeError:
            return self.charset.startswith("utf8")
        return False

    def encode(self, statement: bytes) -> bytes:
        """Returns a statement of this dump in the character set that the server expects."""
        codec = CODECS.get(self.charset, self.charset)
        if codec == "utf-8" or statement.isascii() or not (self.is_marked or self.charset == "gbk"):
            return statement
        try:
            return statement.decode(errors="surrogatepass").encode(codec, "surrogateescape")
        except (UnicodeError, LookupError) as error:
            raise Refusal(f"The text at line {self.line_number} is not in {self.charset}, which the dump declares; {DUMP_AGAIN}") from error

    def encoding_hint(self) -> str:
        """A sentence to append to a refusal, if the file's encoding may be the cause."""
        if not self.foreign_line:
            return ""
        return f". Line {self.foreign_line} has binary data, or text that is not UTF-8; if a program has changed the file, {DUMP_AGAIN}"

    def may_have_changed(self, text: bytes) -> bool:
        """Whether a conversion may have changed the bytes of `text`. An editor replaces an invalid byte by U+FFFD."""
        return not text.isascii() if self.is_decoded else self.is_marked and "\ufffd".encode() in text

    def statements(self) -> Iterator[bytes]:
        """Yields each statement without its delimiter. Raises Refusal at the end if the dump is incomplete."""
        delimiter = b";"
        pattern = scanner(delimiter)
        pending = bytearray()
        scanned = 0
        is_complete = False

        for line in self.lines():
            if not line.isspace():
                is_complete = bool(TRAILER.match(line))

            if (change := DELIMITER.match(line)) and LEADING_COMMENTS.fullmatch(pending):
                delimiter = change[1]
                pattern = scanner(delimiter)
                pending.clear()
                scanned = 0
                continue

            closer = CLOSERS.get(bytes(pending[scanned : scanned + 1]))
            pending += line
            if len(pending) > MAX_STATEMENT_BYTES:
                raise Refusal(
                    f"The statement at line {self.line_number} has more than 64 MiB, or the dump is not plain SQL; "
                    "decompress a compressed dump first, or dump with --skip-extended-insert"
                )

            # Scanning an open quote again for each of its lines would take quadratic time.
            if closer and not closer.match(line):
                continue

            while pending.startswith(delimiter, scanned := pattern.match(pending, scanned).end()):
                statement = bytes(memoryview(pending)[LEADING_COMMENTS.match(pending, 0, scanned).end() : scanned])
                del pending[: scanned + len(delimiter)]
                scanned = 0
                if statement:
                    yield statement

        if not LEADING_COMMENTS.fullmatch(pending) and is_complete:
            raise Refusal("The dump ends inside a statement, a quote or a comment")
        if not is_complete:
            raise Refusal(
                "The dump may be truncated: the last line is not '-- Dump completed'. "
                "Create the dump again, without --compact. For a complete, hand-written SQL file, append that line"
            )


def strings(statement: bytes, columns: list[str]) -> Iterator[tuple[str, bytes]]:
    """Yields each quoted value of an INSERT statement with the name of its column. `columns` are those of the table."""
    insert = INSERT.match(statement)
    names = [unquote(name) for name in re.findall(NAME, insert[2])] if insert[2] else columns
    depth = 0
    index = 0
    for match in re.compile(STRING + rb"|[(),]", re.S).finditer(statement, insert.end()):
        token = match[0]
        depth += (token == b"(") - (token == b")")
        if depth == 0:
            index = 0
        elif token == b",":
            index += depth == 1
        elif len(token) > 1 and index < len(names):
            yield names[index], token


def count_rows(statement):
    """Returns (table, number of rows) for an INSERT statement, from the statement's text alone, and otherwise None."""
    insert = INSERT.match(statement)
    if not insert:
        return None

    rows = 0
    depth = 0
    for match in NEXT_PARENTHESIS.finditer(statement, insert.end()):
        if match[1] == b"(":
            depth += 1
        elif match[1] == b")":
            depth -= 1
            rows += depth == 0
    return unquote(insert[1]), rows
