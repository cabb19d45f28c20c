//! Keeps the restrictions that an imported database had for the role with which its application connected.
//!
//! On the platform, the application's role owns the tables, and is a member of every declared role. PostgreSQL applies
//! no policy to an owner, and gives a member whatever any of its roles may do. An import therefore forces row security.
//! If the source has different policies for different roles, or keeps an undeclared role from some data, nobody knows
//! which role the application was, so the import is refused. With `--as-owner`, the user states that the application had
//! no restrictions, and the import does neither.

use dujiang_types::validation::join;
use serde::Deserialize;

use super::omitted_grants::{OmittedGrants, bits_of, is_restricted};
use crate::error::PostgresError;
use crate::logical::stream::{SETUP_TIMEOUT, relations_sql};
use crate::sql::Session;

const NAMES_SHOWN: usize = 10;

/// A query for the roles of the permissive policies, unless all of those policies are for the same roles.
const POLICY_ROLES: &str = "
    WITH policies AS (
        SELECT ARRAY(SELECT unnest(polroles) ORDER BY 1) AS roles FROM pg_catalog.pg_policy JOIN pg_catalog.pg_class AS c ON c.oid = polrelid
        WHERE polpermissive AND relrowsecurity)
    SELECT DISTINCT CASE role WHEN 0 THEN 'PUBLIC' ELSE role::regrole::text END FROM policies, unnest(roles) AS role
    WHERE (SELECT count(DISTINCT roles) FROM policies) > 1 ORDER BY 1";

/// A query for the views that read a table with their owner's rights, and so pass its row security until that is forced.
const OWNER_VIEWS: &str = "
    SELECT DISTINCT v.oid::regclass::text FROM pg_catalog.pg_depend AS d
        JOIN pg_catalog.pg_rewrite AS r ON d.classid = 'pg_catalog.pg_rewrite'::regclass AND r.oid = d.objid
        JOIN pg_catalog.pg_class AS v ON v.oid = r.ev_class
        JOIN pg_catalog.pg_class AS t ON d.refclassid = 'pg_catalog.pg_class'::regclass AND t.oid = d.refobjid
    WHERE v.relkind IN ('v', 'm') AND t.relrowsecurity AND NOT t.relforcerowsecurity AND NOT EXISTS (
        SELECT FROM pg_catalog.pg_options_to_table(v.reloptions)
        WHERE CASE option_name WHEN 'security_invoker' THEN option_value::boolean END)
    ORDER BY 1";

/// A query for the OID and the name of each table on which a role needs privileges. A partition is used through its parent.
fn tables_sql() -> String {
    format!(
        "SELECT c.oid, format('%I.%I', nspname, relname) AS name FROM {} WHERE relkind IN ('r', 'p') AND NOT relispartition",
        relations_sql()
    )
}

/// The roles of a running server that may use only a part of its tables.
pub(crate) async fn restricted_roles(session: &Session) -> Result<Vec<String>, PostgresError> {
    #[derive(Deserialize)]
    struct Role {
        name: String,
        /// The privileges that the role has on any table or column.
        granted: String,
        /// The privileges that the role has on all tables.
        everywhere: Option<String>,
    }

    let sql = format!(
        "WITH kinds (kind) AS (VALUES ('SELECT'), ('INSERT'), ('UPDATE'), ('DELETE')),
         roles AS (
            SELECT grantee, string_agg(DISTINCT privilege_type, ',') AS granted FROM {},
                LATERAL (SELECT relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped) AS lists (acl),
                aclexplode(acl)
            WHERE relkind <> 'S' AND grantee NOT IN (0, relowner) AND privilege_type IN (TABLE kinds) GROUP BY 1)
         SELECT grantee::regrole::text AS name, granted, (
            SELECT string_agg(kind, ',') FROM kinds WHERE NOT EXISTS (
                SELECT FROM ({}) AS tables WHERE NOT has_table_privilege(grantee, tables.oid, kind))) AS everywhere
         FROM roles ORDER BY 1",
        relations_sql(),
        tables_sql()
    );
    let mut roles: Vec<Role> = session
        .rows_within(SETUP_TIMEOUT, "list the roles", &sql)
        .await?
        .all()?;
    roles.retain(|role| {
        let everywhere = role.everywhere.as_deref().unwrap_or_default();
        is_restricted(bits_of(&role.granted), bits_of(everywhere))
    });
    Ok(roles.into_iter().map(|role| role.name).collect())
}

fn shown(names: &[String]) -> String {
    join(names.iter().take(NAMES_SHOWN)).replace(char::is_control, " ")
}

/// Fails if the application's role would get more than any one role had, or a view would lose rows. `restricted` are the roles that may use
/// only a part of the tables, and that the application does not declare.
pub(crate) async fn check_one_role(
    session: &Session,
    restricted: &[String],
) -> Result<(), PostgresError> {
    let roles: Vec<String> = session.column("list the roles", POLICY_ROLES).await?;
    if !roles.is_empty() {
        return Err(PostgresError::State(format!(
            "the policies differ between the roles {}, and the application's role would get the rows of all of them; drop the policies of the roles that the application does not use, or let it choose a role with SET ROLE and import with --as-owner",
            shown(&roles)
        )));
    }
    if !restricted.is_empty() {
        return Err(PostgresError::State(format!(
            "the roles {} may use only some tables or columns, and the application's role would get all; declare them in `database.roles` and use SET ROLE, or import with --as-owner if the application may use everything",
            shown(restricted)
        )));
    }

    let views: Vec<String> = session.column("list the views", OWNER_VIEWS).await?;
    if !views.is_empty() {
        return Err(PostgresError::State(format!(
            "the views {} pass row security with their owner's rights, and would show fewer rows here; accept that with `security_invoker` on the view or FORCE ROW LEVEL SECURITY on the table, or import with --as-owner",
            shown(&views)
        )));
    }

    Ok(())
}

/// The tables whose row security does not restrict their owner.
pub(crate) async fn unforced_tables(session: &Session) -> Result<Vec<String>, PostgresError> {
    let sql = format!(
        "SELECT format('%I.%I', nspname, relname) FROM {} WHERE relrowsecurity AND NOT relforcerowsecurity ORDER BY 1",
        relations_sql()
    );
    session.column("list the tables", &sql).await
}

/// Tells the user that the import forces the row security of `tables`.
pub(crate) fn forcing_note(tables: &[String]) -> Option<String> {
    (!tables.is_empty()).then(|| {
        format!(
            "row security restricts the application's role on {}; if the application has worked as their owner, import with --as-owner",
            shown(tables)
        )
    })
}

/// SQL that makes the row security of `tables` restrict their owner too.
pub(crate) fn force_sql(tables: &[String]) -> String {
    let force = |table: &String| ["ALTER TABLE ", table, " FORCE ROW LEVEL SECURITY;"].concat();
    tables.iter().map(force).collect()
}

/// Checks the database that `session` has just loaded, and forces its row security. Returns a note for the user.
pub(super) async fn restrict_application(
    session: &Session,
    grants: &OmittedGrants,
) -> Result<Option<String>, PostgresError> {
    let list = format!("SELECT name FROM ({}) AS tables", tables_sql());
    let all: Vec<String> = session.column("list the tables", &list).await?;
    check_one_role(session, &grants.restricted_roles(&all)).await?;

    let tables = unforced_tables(session).await?;
    session
        .rows_within(SETUP_TIMEOUT, "force row security", &force_sql(&tables))
        .await?;
    Ok(forcing_note(&tables))
}
