"""Finds the constructs of MySQL 5.7 and 8 in a dump's definitions that MariaDB lacks, or treats differently."""

import re

from dump_reader import COMMENT, NAME, QUOTED, unquote

# The patterns see a statement without comments, with `x` for each quoted name and `''` for each string but 'Y'.
UNSUPPORTED = {
    "partitions": rb"^CREATE TABLE .*\bPARTITION BY\b",
    "a full-text parser": rb"\bWITH PARSER\b",
    "an index on an expression": rb"\bKEY (?:x )?\((?:x(?:\(\d+\))?(?: DESC)?, ?)*\(",
    "a generated column with NOT NULL": rb"\b(?:VIRTUAL|STORED) NOT NULL\b",
    "page compression or encryption": rb"^CREATE TABLE .*\b(?:COMPRESSION=|ENCRYPTION='Y')",
    "the character set gb18030": rb"\b(?:CHARSET|CHARACTER SET)[ =]gb18030\b",
    "a collation of MySQL 8 for one language": rb"\butf8mb4_[a-z_]+_0900_",
    "the operator -> or ->>": rb"->>? ?''",
    "LATERAL": rb"\bLATERAL ?\(",
    "MEMBER OF": rb"\bMEMBER OF\b",
    "a cast to JSON": rb"\bAS JSON ?\)",
    "FOR SHARE": rb"\bFOR SHARE\b",
    "VALUES ROW": rb"\bVALUES ROW ?\(",
    "a row alias in INSERT": rb"\bVALUES? ?\([^;]*\) AS \w+(?: ?\([^()]*\))? ON DUPLICATE KEY\b",
    "an event": rb"^CREATE EVENT\b",
}
# The server loads these constructs, mostly because it skips MySQL's version comments.
DIFFERENT = {
    "JSON becomes text, and compares as text": rb"^CREATE TABLE .*[(,] ?(?:x|\w+) JSON\b",
    "an invisible index is used": rb"^CREATE TABLE .*\bMYSQL80000 INVISIBLE\b",
    "an invisible column becomes visible": rb"\bMYSQL80023 INVISIBLE\b",
    "a check with NOT ENFORCED is enforced": rb"\bNOT ENFORCED\b",
    "an SRID is not checked, and distances are planar": rb"\bSRID \d",
    "a tablespace is ignored": rb"^CREATE TABLE .*\bTABLESPACE x",
    "a schema's default encryption is ignored": rb"^CREATE DATABASE .*\bENCRYPTION='Y'",
}
# MariaDB looks a function up only when a routine runs, so the routine would load, and fail later.
FUNCTIONS = re.compile(
    rb"\b(ANY_VALUE|BIN_TO_UUID|UUID_TO_BIN|IS_UUID|GROUPING|REGEXP_LIKE|JSON_SCHEMA_VALID(?:ATION_REPORT)?|JSON_STORAGE_(?:SIZE|FREE)"
    rb"|ST_(?:LATITUDE|LONGITUDE|GEOHASH|TRANSFORM|SWAPXY)|STATEMENT_DIGEST(?:_TEXT)?|VALIDATE_PASSWORD_STRENGTH) ?\(",
    re.I,
)
ENGINE = re.compile(rb"^CREATE TABLE .*?\bENGINE ?= ?(?!InnoDB\b)(\w+)", re.I)
TOKENS = re.compile(QUOTED + rb"|" + COMMENT + rb"|/\*!(?P<mysql>800\d\d)|(?P<mark>/\*M?!\d*|\*/)", re.S)
DEFINED = re.compile(rb"\b(TABLE|VIEW|PROCEDURE|FUNCTION|TRIGGER|EVENT|DATABASE)\b(?:\s|\*/|/\*!\d*|IF NOT EXISTS)+(" + NAME + rb")", re.I)
NAMES_MAX = 3


def abstract(token: re.Match[bytes]) -> bytes:
    if token["mysql"]:
        return b" MYSQL" + token["mysql"]
    if token[0][:1] in b"'\"":
        return token[0] if token[0] == b"'Y'" else b"''"
    return b"x" if token[0].startswith(b"`") else b" "


class Findings:
    def __init__(self) -> None:
        # For each construct, the objects that have it.
        self.unsupported: dict[str, list[str]] = {}
        self.different: dict[str, list[str]] = {}
        self.own_functions: set[str] = set()

    def examine(self, statement: bytes) -> None:
        defined = DEFINED.search(statement[:1000])
        # Old dumps create a MyISAM table as a placeholder for each view.
        if not defined or statement.startswith(b"/*!50001 CREATE TABLE"):
            return

        kind, name = defined[1].upper(), unquote(defined[2])
        head, body = (b" ".join(TOKENS.sub(abstract, part).split()) for part in (statement[: defined.start()], statement[defined.end() :]))
        if not head.upper().startswith(b"CREATE"):
            return

        code = b"CREATE " + kind + b" " + body
        if kind == b"FUNCTION":
            self.own_functions.add(f"the function {name.upper()}")

        lacking = [f"the function {function.upper().decode()}" for function in FUNCTIONS.findall(code)]
        lacking += [f"the engine {engine.decode()}" for engine in ENGINE.findall(code)]
        for found, constructs, patterns in [(self.unsupported, lacking, UNSUPPORTED), (self.different, [], DIFFERENT)]:
            for construct in {*constructs, *(text for text, pattern in patterns.items() if re.search(pattern, code, re.I))}:
                found.setdefault(construct, []).append(name)

    def refusal(self, accepts_differences: bool) -> str:
        """Names all findings that keep the dump from being loaded; empty if there are none."""
        unsupported = {construct: names for construct, names in self.unsupported.items() if construct not in self.own_functions}
        text = f"Change these objects: {listed(unsupported)}. " if unsupported else ""
        if self.different and not accepts_differences:
            text += f"These objects would behave differently: {listed(self.different)}. To accept that, set the parameter accept_differences=true."
        return text


def listed(findings: dict[str, list[str]]) -> str:
    def names(objects: list[str]) -> str:
        more = len(objects) - NAMES_MAX
        return ", ".join(objects[:NAMES_MAX]) + (f" and {more} more" if more > 0 else "")

    return "; ".join(f"{names(objects)}: {construct}" for construct, objects in sorted(findings.items()))
