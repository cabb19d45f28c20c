"""Runs the standards for migrations on the unit tests of sbdchd/squawk's rules (commit 5125ddf5).

A test that calls `lint_errors` is unsafe, and one that calls `lint_ok` is safe. Such a label concerns one hazard, so a case counts as flagged
if our standard for that hazard has a finding. A case runs in a transaction if its test assumes one.

Left out are the rules of style, those for timeouts (squawk wants them before any DDL), tests for a PostgreSQL older than 12, and tests of
squawk's directives. The standards use squawk's rules, so this measures their integration. PostgreSQL is the independent oracle, in
crates/host/postgres/tests/it/migration_standards.rs.
"""

import json
import pathlib
import re
import subprocess
import tempfile

RULES = {
    "sql-concurrent-index": ["adding_primary_key_constraint", "ban_concurrent_index_creation_in_transaction", "disallow_unique_constraint",
                             "require_concurrent_index_creation", "require_concurrent_index_deletion", "require_concurrent_partition_detach",
                             "require_concurrent_reindex"],
    "sql-constraint-not-valid": ["adding_foreign_key_constraint", "adding_not_null_field", "ban_alter_domain_with_add_constraint",
                                 "constraint_missing_not_valid"],
    "sql-expand-contract": ["ban_drop_column", "ban_drop_database", "ban_drop_not_null", "ban_drop_table", "ban_truncate_cascade",
                            "renaming_column", "renaming_table"],
    "sql-no-table-rewrite": ["adding_field_with_default", "ban_create_domain_with_constraint", "changing_column_type"],
    "sql-required-column-default": ["adding_required_field"],
    "sql-transactions": ["ban_uncommitted_transaction", "transaction_nesting"],
}


def cases(corpus):
    """Yields the name, our standard, whether it is unsafe, and the migration."""
    for standard, rules in RULES.items():
        for rule in rules:
            for test in (corpus / f"crates/squawk_linter/src/rules/{rule}.rs").read_text().split("#[test]")[1:]:
                label = re.search(r"lint_(ok|errors)", test)
                version = re.search(r"pg_version:\D*(\d+)", test)
                if not label or "-- squawk-" in test or version and int(version[1]) < 12:
                    continue

                name = re.search(r"fn (\w+)", test)[1]
                literal = re.search(r'r#"(.*?)"#|"(.*?)"', test, re.DOTALL)
                directive = "" if "assume_in_transaction: true" in test else "-- dujiang: no-transaction\n"
                yield f"{rule}.{name}", standard, label[1] == "errors", directive + (literal[1] or literal[2])


def measure(program, corpus):
    labeled = list(cases(corpus))
    with tempfile.TemporaryDirectory() as project:
        migrations = pathlib.Path(project, "migrations")
        migrations.mkdir()
        for name, _, _, sql in labeled:
            (migrations / f"{name}.sql").write_text(sql)
        output = subprocess.run([program, "standards", "check", project, "-o", "json"], stdout=subprocess.PIPE, check=False).stdout

    found = {(pathlib.Path(finding["file"]).stem, finding["standard"]) for finding in json.loads(output)["findings"] if finding["file"]}
    unsafe = [(name, standard) for name, standard, is_unsafe, _ in labeled if is_unsafe]
    safe = [(name, standard) for name, standard, is_unsafe, _ in labeled if not is_unsafe]
    missed = [name for name, standard in unsafe if (name, standard) not in found]
    alarms = [name for name, standard in safe if found & {(name, standard), (name, "input")}]
    return [
        {"name": "unsafe migrations flagged", "count": len(unsafe) - len(missed), "total": len(unsafe), "at_least": 0.95, "cases": missed},
        {"name": "safe migrations flagged", "count": len(alarms), "total": len(safe), "at_most": 0.02, "cases": alarms},
    ]
