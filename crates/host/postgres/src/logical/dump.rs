//! Turns the output of `pg_dump` into SQL that the application's role can run, also on an earlier version.

use crate::programs::column_versions::without_column_version;

/// The arguments of `pg_dump` that dump the definitions in all schemas except the platform's. Naming the application's
/// schemas instead would omit the objects that have no schema, such as casts.
pub(crate) const DUMP_ARGS: [&str; 7] = [
    "--schema-only",
    "--no-owner",
    "--no-publications",
    "--no-subscriptions",
    "--no-password",
    "--exclude-schema=dujiang",
    "--exclude-schema=dujiang_altered_*",
];

/// The start of the comment that `pg_dump` writes before each object.
const ENTRY_START: &str = "\n--\n-- Name: ";
/// The parts of an object's comment in a dump that identify the objects to skip, which only a superuser can create.
/// Default privileges are copied separately.
const OMITTED_ENTRIES: [&str; 5] = [
    "; Type: EVENT TRIGGER;",
    "; Type: DEFAULT ACL;",
    "; Type: ACL; Schema: pg_catalog;",
    "pg_stat_statements; Type: EXTENSION;",
    "EXTENSION pg_stat_statements; Type: COMMENT;",
];
/// The beginnings of the dump lines that are removed: psql commands, and a setting that earlier PostgreSQL versions
/// lack.
const OMITTED_LINES: [&str; 3] = [
    "\\restrict ",
    "\\unrestrict ",
    "SET transaction_timeout = 0;",
];
/// The first major version of PostgreSQL that has the privilege `MAINTAIN`. The privilege is removed from the grants of
/// a schema dump for an earlier version.
const MAINTAIN_SINCE: u32 = 17;

/// Converts a schema dump into SQL that the application's role can run on a server of `major_version`.
///
/// A line in a function's body that resembles a removed dump line is removed too. The later comparison of the schemas
/// reports such a difference.
pub(crate) fn executable_sql(dump: &str, major_version: u32) -> String {
    let mut entries = Vec::new();
    for entry in dump.split(ENTRY_START) {
        let header = entry.lines().next().unwrap_or_default();
        if OMITTED_ENTRIES.iter().any(|part| header.contains(part)) {
            continue;
        }

        let mut sql: String = entry
            .split_inclusive('\n')
            .filter(|line| !OMITTED_LINES.iter().any(|start| line.starts_with(start)))
            .filter_map(|line| without_column_version(line.to_owned()))
            .collect();
        if major_version < MAINTAIN_SINCE && header.contains("; Type: ACL;") {
            sql = sql.replace(",MAINTAIN", "").replace("MAINTAIN,", "");
        }
        entries.push(sql);
    }

    entries.join(ENTRY_START)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omits_what_the_server_or_the_role_cannot_run() {
        let dump = [
            "\\restrict key\nSET transaction_timeout = 0;",
            "TABLE t; Type: ACL; Schema: public; Owner: -\nGRANT SELECT,MAINTAIN ON TABLE public.t TO clerk;",
            "dujiang_reject_ddl; Type: EVENT TRIGGER; Schema: -; Owner: -\nCREATE EVENT TRIGGER dujiang_reject_ddl;",
        ]
        .join(ENTRY_START);

        for (version, privileges) in [(15, "SELECT"), (18, "SELECT,MAINTAIN")] {
            let sql = executable_sql(&dump, version);
            let statements: Vec<&str> = sql
                .trim()
                .lines()
                .filter(|line| !line.starts_with("--"))
                .collect();
            assert_eq!(
                statements,
                [format!("GRANT {privileges} ON TABLE public.t TO clerk;")]
            );
        }
    }
}
