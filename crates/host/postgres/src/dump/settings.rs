//! Carries the defaults of the application's sessions, such as the time zone, out of a unit and into a unit.

use dujiang_types::validation::join;

use super::error::DumpError;
use crate::sql::literal;

/// The PostgreSQL settings that an import copies from its source, because they change what statements mean. They
/// become defaults of the application's role.
pub(crate) const COPIED_SETTINGS: [&str; 7] = [
    "bytea_output",
    "DateStyle",
    "default_text_search_config",
    "default_transaction_isolation",
    "IntervalStyle",
    "search_path",
    "TimeZone",
];
/// The timeouts, planner settings and the like that an import copies only if the source sets them for the database
/// or its owner. An ordinary role may set each of them, and none is a list.
pub(crate) const TUNING_SETTINGS: [&str; 26] = [
    "application_name",
    "client_encoding",
    "client_min_messages",
    "default_statistics_target",
    "default_transaction_deferrable",
    "effective_cache_size",
    "effective_io_concurrency",
    "enable_bitmapscan",
    "enable_hashjoin",
    "enable_mergejoin",
    "enable_nestloop",
    "enable_seqscan",
    "extra_float_digits",
    "from_collapse_limit",
    "idle_in_transaction_session_timeout",
    "idle_session_timeout",
    "jit",
    "join_collapse_limit",
    "lock_timeout",
    "maintenance_work_mem",
    "max_parallel_workers_per_gather",
    "plan_cache_mode",
    "random_page_cost",
    "seq_page_cost",
    "statement_timeout",
    "work_mem",
];
/// The longest name of a setting that an error shows.
const NAME_CHARACTERS_MAX: usize = 63;

/// A query for each default of the application's role, with the columns `name`, `value` and `setdatabase`.
pub(super) const ROLE_SETTINGS: &str = "
    SELECT split_part(setting, '=', 1) AS name, substring(setting, '=(.*)') AS value, setdatabase
    FROM pg_db_role_setting JOIN pg_roles ON oid = setrole AND rolname = current_database(), unnest(setconfig) AS setting";

/// An SQL condition: an import copies the setting `name`.
pub(super) fn is_copied_sql() -> String {
    format!(
        "name IN ({}, {})",
        join(COPIED_SETTINGS.map(literal)),
        join(TUNING_SETTINGS.map(literal))
    )
}

/// A query for the statements by which an export states its settings.
pub(super) fn export_sql() -> String {
    format!(
        "WITH own AS (SELECT * FROM ({ROLE_SETTINGS}) AS settings WHERE {}),\n{}",
        is_copied_sql(),
        include_str!("settings.sql")
    )
}

/// Splits `text` after its first name, which may be quoted.
fn split_name(text: &str) -> (&str, &str) {
    let mut is_quoted = false;
    let end = text.find(|character: char| {
        is_quoted ^= character == '"';
        !is_quoted && matches!(character, ' ' | '=')
    });
    text.split_at(end.unwrap_or(text.len()))
}

/// Whether the statement creates or drops a database, or sets its privileges, comment or label.
fn concerns_database(statement: &str) -> bool {
    let starts_with = |starts: &[&str]| starts.iter().any(|start| statement.starts_with(start));
    let object = statement.split_once(" ON ").map(|(_, object)| object);

    starts_with(&["CREATE DATABASE ", "DROP DATABASE "])
        || starts_with(&["GRANT ", "REVOKE ", "COMMENT ", "SECURITY LABEL "])
            && object.is_some_and(|object| object.starts_with("DATABASE "))
}

/// Turns the settings that a dump states for its database, or for the database's owner, into defaults of the loading
/// role. Skips the other statements about the database itself, which `pg_dump --create` writes.
#[derive(Default)]
pub(super) struct SettingsFilter {
    /// The owner of the dump's database, quoted as in the dump.
    owner: Option<String>,
    /// The last statement that has set the search path.
    search_path: String,
}

impl SettingsFilter {
    /// Returns the SQL to run in place of the `statement` at `line`, or `None` to skip that statement. Fails if the
    /// application could lose a setting.
    pub(super) fn adapt(
        &mut self,
        statement: String,
        line: u64,
    ) -> Result<Option<String>, DumpError> {
        if let Some(rest) = statement.strip_prefix("ALTER DATABASE ") {
            let (_, action) = split_name(rest);
            if let Some(owner) = action.strip_prefix(" OWNER TO ") {
                self.owner = Some(owner.trim_end_matches(';').to_owned());
            }
            return self.adapt_action(action, true, line);
        }

        // `pg_dump` writes the settings of roles last, so the owner's settings override those of the database.
        if let Some((role, rest)) = statement.strip_prefix("ALTER ROLE ").map(split_name)
            && let Some(rest) = rest.strip_prefix(" IN DATABASE ")
        {
            let applies = role == "CURRENT_USER" || self.owner.as_deref() == Some(role);
            return self.adapt_action(split_name(rest).1, applies, line);
        }

        // The application's role has another name than the owner, whose schema `$user` stood for.
        if let Some(owner) = &self.owner
            && statement == format!("CREATE SCHEMA {owner};")
        {
            let search_path = self.search_path.replace("'$user'", owner);
            return Ok(Some(format!("{statement}{search_path}")));
        }
        Ok((!concerns_database(&statement)).then_some(statement))
    }

    /// Adapts what follows the database's name in an `ALTER` statement. `applies` is false for another role than the owner.
    fn adapt_action(
        &mut self,
        action: &str,
        applies: bool,
        line: u64,
    ) -> Result<Option<String>, DumpError> {
        let Some(assignment) = action.strip_prefix(" SET ") else {
            return Ok(None);
        };
        let name = split_name(assignment).0.trim_matches('"');
        let is_in = |names: &[&str]| names.iter().any(|known| known.eq_ignore_ascii_case(name));

        let is_tuning = is_in(&TUNING_SETTINGS);
        if is_tuning && !applies {
            return Ok(None);
        }
        let is_copied = is_tuning || is_in(&COPIED_SETTINGS);
        if !applies || !is_copied {
            let name = name.replace(char::is_control, " ");
            let name = name.chars().take(NAME_CHARACTERS_MAX).collect();
            return Err(DumpError::Setting { line, name });
        }

        let sql = format!("ALTER ROLE CURRENT_USER SET {assignment}");
        if is_in(&["search_path"]) {
            self.search_path.clone_from(&sql);
        }
        // The load itself checks constraints and fills materialized views.
        if is_in(&["TimeZone"]) {
            return Ok(Some(format!("{sql} SET LOCAL {assignment}")));
        }
        Ok(Some(sql))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_the_settings_of_the_database_and_its_owner() {
        let mut filter = SettingsFilter::default();
        let comment = "COMMENT ON TABLE t IS ' ON DATABASE d';";
        for (statement, expected) in [
            ("CREATE DATABASE \"a b\" WITH TEMPLATE = template0;", None),
            ("ALTER DATABASE \"a b\" OWNER TO keeper;", None),
            ("ALTER DATABASE \"a b\" CONNECTION LIMIT = 5;", None),
            ("REVOKE CONNECT ON DATABASE \"a b\" FROM PUBLIC;", None),
            ("ALTER ROLE web IN DATABASE d SET jit TO 'off';", None),
            (comment, Some(comment)),
            (
                "ALTER DATABASE \"a b\" SET \"TimeZone\" TO 'PRC';",
                Some(
                    "ALTER ROLE CURRENT_USER SET \"TimeZone\" TO 'PRC'; SET LOCAL \"TimeZone\" TO 'PRC';",
                ),
            ),
            (
                "ALTER ROLE CURRENT_USER IN DATABASE :\"DBNAME\" SET jit TO 'off';",
                Some("ALTER ROLE CURRENT_USER SET jit TO 'off';"),
            ),
            (
                "ALTER ROLE keeper IN DATABASE d SET search_path TO '$user', 'a';",
                Some("ALTER ROLE CURRENT_USER SET search_path TO '$user', 'a';"),
            ),
            (
                "CREATE SCHEMA keeper;",
                Some(
                    "CREATE SCHEMA keeper;ALTER ROLE CURRENT_USER SET search_path TO keeper, 'a';",
                ),
            ),
        ] {
            let adapted = filter.adapt(statement.to_owned(), 1).unwrap();
            assert_eq!(adapted.as_deref(), expected);
        }
    }

    #[test]
    fn refuses_a_setting_that_the_application_would_lose() {
        for statement in [
            "ALTER DATABASE d SET \"app.branch\" TO '7';",
            "ALTER DATABASE d SET synchronous_commit TO 'off';",
            "ALTER ROLE web IN DATABASE d SET \"TimeZone\" TO 'PRC';",
        ] {
            let result = SettingsFilter::default().adapt(statement.to_owned(), 7);
            assert!(matches!(result, Err(DumpError::Setting { line: 7, .. })));
        }
    }
}
