//! Creates the roles and extensions that an application declares, and carries its roles to another database.

use dujiang_api::postgres::options::DatabaseOptions;

use crate::configuration::settings::{ROLE_DECLARED, ROLE_READ_ONLY};
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{Session, identifier, literal};

/// A query for the database's locale as one string that can be compared across versions. PostgreSQL 17 renamed the
/// column with the ICU locale, and 16 began to normalize its value.
const LOCALE: &str = "SELECT concat_ws(' ', datcollate, datctype, datlocprovider,
        split_part(coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale'), '-', 1))
    FROM pg_database AS d WHERE datname = current_database()";

/// SQL: the OIDs of all roles that the application has ever declared.
pub(crate) fn declared_roles_sql() -> String {
    format!("SELECT member FROM pg_auth_members WHERE roleid = '{ROLE_DECLARED}'::regrole")
}

/// SQL that installs the missing extensions. It runs as the application, so PostgreSQL itself refuses an untrusted one.
pub(crate) fn extensions_sql(options: &DatabaseOptions) -> String {
    let statements: Vec<String> = options
        .extensions
        .iter()
        .map(|name| {
            format!(
                "CREATE EXTENSION IF NOT EXISTS {} SCHEMA public;",
                identifier(name)
            )
        })
        .collect();
    statements.concat()
}

/// Fails if two databases would sort or classify text by different languages.
pub(crate) async fn compare_locales(
    publisher: &Session,
    subscriber: &Session,
) -> Result<(), PostgresError> {
    let expected: Vec<String> = publisher.column("read the locale", LOCALE).await?;
    let actual: Vec<String> = subscriber.column("read the locale", LOCALE).await?;
    if expected == actual {
        return Ok(());
    }

    Err(PostgresError::State(format!(
        "the database has the locale {expected:?}, but its application declares {actual:?}"
    )))
}

/// The `ALTER ... OWNER TO` statements that give each declared role, in another database, the objects that the role
/// owns in the database of `session`.
pub(crate) async fn owner_statements(session: &Session) -> Result<Vec<String>, PostgresError> {
    // The sequence of a column changes its owner only together with its table, and a multirange with its range.
    let sql = format!(
        "SELECT format('ALTER %s %s OWNER TO %s;', replace(type, 'statistics object', 'statistics'), identity, refobjid::regrole)
         FROM pg_shdepend, pg_identify_object(classid, objid, 0)
         WHERE deptype = 'o' AND refobjid IN ({}) AND type <> 'default acl' AND coalesce(schema, '') !~ '^pg_'
            AND NOT (type = 'type' AND objid IN (SELECT rngmultitypid FROM pg_range))
         ORDER BY type = 'sequence'",
        declared_roles_sql()
    );

    session.column("list the roles' objects", &sql).await
}

impl Replica {
    /// Creates the missing roles and extensions on a primary, and limits the messages of an older outbox. It drops
    /// nothing.
    ///
    /// # Errors
    /// If an extension is not installed on the host, is not trusted, or conflicts with one of the application's objects.
    pub async fn apply_options(&self, options: &DatabaseOptions) -> Result<(), PostgresError> {
        let roles = self.create_roles_sql(&options.roles);
        self.new_session()
            .await?
            .rows("create the declared roles", &roles)
            .await?;

        let outbox = if self.settings.connector.has_platform_outbox() {
            dujiang_outbox::HEAD_LIMIT
        } else {
            ""
        };
        let extensions = format!(
            "BEGIN; {}; {} SET LOCAL lock_timeout = '200ms'; {outbox} COMMIT",
            self.as_application_sql(),
            extensions_sql(options)
        );
        self.maintenance_session()
            .await?
            .rows("create the declared extensions", &extensions)
            .await
            .map(drop)
    }

    /// SQL for a superuser that creates the missing roles among `names`. The application becomes a member only of a
    /// role that this SQL has just created, so declaring the name of an existing role grants no privileges.
    pub(crate) fn create_roles_sql<'a>(
        &self,
        names: impl IntoIterator<Item = &'a String>,
    ) -> String {
        let app = identifier(self.settings.application.as_str());
        let mut statements = Vec::new();
        for name in names {
            let role = identifier(name);
            let by_default = format!("ALTER DEFAULT PRIVILEGES FOR ROLE {role} GRANT");
            let block = format!(
                "BEGIN IF to_regrole({}) IS NULL THEN
                    CREATE ROLE {role} NOLOGIN IN ROLE {ROLE_DECLARED} ROLE {app};
                    {by_default} USAGE ON SCHEMAS TO {ROLE_READ_ONLY};
                    {by_default} SELECT ON TABLES TO {ROLE_READ_ONLY};
                    {by_default} SELECT ON SEQUENCES TO {ROLE_READ_ONLY};
                 END IF; END",
                literal(&role)
            );
            statements.push(format!("DO {};", literal(&block)));
        }

        statements.concat()
    }

    /// SQL for a superuser that drops all of the application's objects, before the schema of another database is copied.
    pub(crate) fn drop_objects_sql(&self) -> String {
        let app = identifier(self.settings.application.as_str());
        format!(
            "DROP OWNED BY {app} CASCADE; GRANT ALL ON DATABASE {app} TO {app}; DELETE FROM dujiang.markers; {}",
            self.read_only_privileges_sql()
        )
    }

    /// SQL that creates the publisher's declared roles on this server, including roles that are no longer declared.
    /// Objects that those roles still own from an earlier copy are reassigned to the application.
    pub(crate) async fn copy_roles_sql(
        &self,
        publisher: &Session,
    ) -> Result<String, PostgresError> {
        let list = format!(
            "SELECT rolname FROM pg_roles WHERE oid IN ({})",
            declared_roles_sql()
        );
        let names: Vec<String> = publisher.column("list the roles", &list).await?;

        let app = identifier(self.settings.application.as_str());
        let mut statements = vec![self.create_roles_sql(&names)];
        for name in &names {
            statements.push(format!("REASSIGN OWNED BY {} TO {app};", identifier(name)));
        }

        Ok(statements.concat())
    }
}
