//! Adapts a dump's statements to a server with other roles. This filter is not a security boundary: the privileges of
//! the loading session are.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_types::validation::join;

use super::omitted_grants::OmittedGrants;
use crate::database::options::declared_roles_sql;
use crate::error::PostgresError;
use crate::programs::column_versions::without_column_version;
use crate::sql::{Session, literal};

/// The beginnings of the dump statements that are skipped, because they concern the original server or the platform's
/// own objects.
const OMITTED: [&str; 13] = [
    "SET transaction_timeout ",
    "SET default_tablespace ",
    "SET default_with_oids ",
    "SET SESSION AUTHORIZATION ",
    "RESET SESSION AUTHORIZATION;",
    "CREATE SCHEMA public;",
    "COMMENT ON EXTENSION ",
    "CREATE EXTENSION IF NOT EXISTS pg_stat_statements ",
    "CREATE EVENT TRIGGER dujiang_",
    "ALTER EVENT TRIGGER dujiang_",
    "CREATE PUBLICATION ",
    "ALTER PUBLICATION ",
    "COMMENT ON PUBLICATION ",
];
const DEFAULT_PRIVILEGES: &str = "ALTER DEFAULT PRIVILEGES";
const ROLES_SHOWN: usize = 20;
/// The maximum length of a role name that a warning shows. The limit fits the longest quoted identifier, in which every
/// character is a doubled quote.
const ROLE_BYTES_MAX: usize = 128;

/// The role, quoted as in the dump, that an `ALTER ... OWNER TO` statement makes the owner. `None` for any other
/// statement.
pub(super) fn new_owner(statement: &str) -> Option<&str> {
    let (_, role) = statement
        .strip_prefix("ALTER ")?
        .strip_suffix(';')?
        .rsplit_once(" OWNER TO ")?;

    // Otherwise the words are part of a string or a name.
    let is_quoted = role.starts_with('"') && role.ends_with('"');
    (is_quoted || !role.contains(['\'', '"'])).then_some(role)
}

/// The role, quoted as in the dump, whose privileges a `GRANT`, `REVOKE` or `ALTER DEFAULT PRIVILEGES` statement
/// changes. `None` for any other statement.
fn grantee(statement: &str) -> Option<&str> {
    if !["GRANT ", "REVOKE ", DEFAULT_PRIVILEGES]
        .iter()
        .any(|start| statement.starts_with(start))
    {
        return None;
    }

    let text = statement
        .strip_suffix(';')?
        .trim_end_matches(" WITH GRANT OPTION");
    let roles = [" TO ", " FROM "]
        .into_iter()
        .filter_map(|keyword| Some(text.rsplit_once(keyword)?.1));
    roles.min_by_key(|role| role.len())
}

/// Filters a dump's statements for this platform. Ownership and privileges are kept only for the application's declared
/// roles; objects of any other role go to the role that loads the dump.
#[derive(Default)]
pub(super) struct StatementFilter {
    /// The names of the application's declared roles, quoted as `pg_dump` quotes them.
    pub(super) declared_roles: BTreeSet<String>,
    other_roles: BTreeSet<String>,
    has_publications: bool,
    /// Whether the dump has yet to show that the database's locale suits it.
    pub(super) awaits_locale: bool,
    /// How the database's locale differs from the dump's, if the difference was accepted.
    pub(super) locale_warning: Option<String>,
    pub(super) omitted_grants: OmittedGrants,
    /// Whether `REFRESH MATERIALIZED VIEW` statements are skipped, which leaves materialized views empty.
    pub(super) omits_refreshes: bool,
    /// The versions in which extensions are created instead of their default versions, by quoted name.
    pub(super) extension_versions: BTreeMap<String, String>,
}

impl StatementFilter {
    pub(super) async fn new(session: &Session) -> Result<Self, PostgresError> {
        let sql = format!(
            "SELECT member::regrole FROM ({}) AS declared",
            declared_roles_sql()
        );
        let roles: Vec<String> = session.column("list the roles", &sql).await?;
        Ok(Self {
            declared_roles: roles.into_iter().collect(),
            ..Self::default()
        })
    }

    /// Returns the statement to run in place of the dump's `statement`, which is usually unchanged, or `None` to skip
    /// that statement.
    pub(super) fn adapt(&mut self, statement: String) -> Option<String> {
        self.has_publications |= statement.starts_with("CREATE PUBLICATION ");
        if OMITTED.iter().any(|start| statement.starts_with(start))
            || (self.omits_refreshes && statement.starts_with("REFRESH MATERIALIZED VIEW "))
        {
            return None;
        }

        let extension = statement
            .strip_prefix("CREATE EXTENSION IF NOT EXISTS ")
            .and_then(|rest| rest.split_once(" WITH SCHEMA "));
        if let Some(version) = extension.and_then(|(name, _)| self.extension_versions.get(name)) {
            let start = statement.trim_end_matches(';');
            return Some(format!("{start} VERSION {};", literal(version)));
        }

        let Some(role) = new_owner(&statement).or_else(|| grantee(&statement)) else {
            return without_column_version(statement);
        };
        if role != "PUBLIC" && !self.declared_roles.contains(role) {
            // The loading role becomes the owner, and so gives up what the owner has given up.
            if self.omitted_grants.concerns_own_table(&statement, role) {
                let start = statement.strip_suffix(';')?.strip_suffix(role)?;
                return Some([start, "CURRENT_USER;"].concat());
            }
            if self.other_roles.len() < ROLES_SHOWN && role.len() <= ROLE_BYTES_MAX {
                self.other_roles.insert(role.replace(char::is_control, " "));
            }
            self.omitted_grants.record(&statement, role);
            return None;
        }
        if [" ON FUNCTION pg_catalog.", " ON TABLE pg_catalog."]
            .iter()
            .any(|object| statement.contains(object))
        {
            return None;
        }

        let defaults = statement
            .strip_prefix(DEFAULT_PRIVILEGES)
            .and_then(|rest| rest.strip_prefix(" FOR ROLE ")?.split_once(' '));
        if let Some((owner, rest)) = defaults
            && !self.declared_roles.contains(owner)
        {
            return Some(format!("{DEFAULT_PRIVILEGES} {rest}"));
        }
        Some(statement)
    }

    /// Warnings for the user about how the imported database differs from the original: its locale, replaced roles and
    /// omitted publications.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.locale_warning.clone());
        if !self.other_roles.is_empty() {
            warnings.push(format!(
                "the application's role replaces {}; only the roles in `database.roles` keep their objects and privileges",
                join(&self.other_roles)
            ));
        }
        if self.has_publications {
            warnings.push("publications are omitted".to_owned());
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_the_privileges_of_declared_roles() {
        let mut filter = StatementFilter {
            declared_roles: ["clerk".to_owned()].into(),
            ..StatementFilter::default()
        };
        for (statement, is_kept) in [
            ("ALTER TABLE t OWNER TO clerk;", true),
            ("ALTER TABLE t OWNER TO \"old owner\";", false),
            (
                "ALTER TABLE t ALTER c SET DEFAULT ' OWNER TO x'::text;",
                true,
            ),
            ("GRANT ALL ON TABLE t TO clerk WITH GRANT OPTION;", true),
            ("GRANT ALL ON TABLE t TO dujiang_readonly;", false),
            ("REVOKE ALL ON TABLE \"A TO B\" FROM PUBLIC;", true),
            ("REVOKE ALL ON FUNCTION pg_catalog.f() FROM PUBLIC;", false),
            ("CREATE SCHEMA public;", false),
        ] {
            assert_eq!(
                filter.adapt(statement.to_owned()).as_deref(),
                is_kept.then_some(statement)
            );
        }

        let revocation = "REVOKE DELETE ON TABLE t FROM \"old owner\";";
        assert_eq!(
            filter.adapt(revocation.to_owned()).unwrap(),
            "REVOKE DELETE ON TABLE t FROM CURRENT_USER;"
        );

        let defaults = "ALTER DEFAULT PRIVILEGES FOR ROLE old GRANT ALL ON TABLES TO clerk;";
        assert_eq!(
            filter.adapt(defaults.to_owned()),
            Some(defaults.replace("FOR ROLE old ", ""))
        );
    }
}
