//! Compares what an application's declared roles may do on the source of an import and in the unit.
//!
//! The access control lists of the two servers differ by design: the unit has other roles, and grants less to `PUBLIC`. So this
//! module compares effective privileges, such as "may `clerk` execute `post(integer)`?". It shares no logic with the load.

use std::collections::BTreeMap;

use dujiang_types::validation::join;
use serde::Deserialize;

use super::catalog_queries::CatalogQueries;
use super::stream::SETUP_TIMEOUT;
use crate::database::options::declared_roles_sql;
use crate::error::PostgresError;
use crate::sql::{Session, literal};

const INDIRECT_SHOWN: usize = 10;

/// For each role and each of its privileges, whether the object itself grants the privilege to the role or to `PUBLIC`.
type EffectivePrivileges = BTreeMap<(String, String), bool>;

fn names_sql(names: &[String]) -> String {
    let literals = names.iter().map(|name| literal(name));
    format!("ARRAY[{}]::text[]", join(literals))
}

/// The names of the roles that the application declares and that also exist on an import's source. `is_superuser`
/// selects either the roles that are superusers on the source, or the others.
async fn shared_roles(
    source: &Session,
    unit: &Session,
    is_superuser: bool,
) -> Result<Vec<String>, PostgresError> {
    let list = format!(
        "SELECT rolname FROM pg_roles WHERE oid IN ({})",
        declared_roles_sql()
    );
    let mut declared: Vec<String> = unit.column("list the roles", &list).await?;

    let list = format!(
        "SELECT rolname FROM pg_roles WHERE rolname = ANY ({}) AND rolsuper = {is_superuser}",
        names_sql(&declared)
    );
    let existing: Vec<String> = source.column("list the roles", &list).await?;
    declared.retain(|name| existing.contains(name));
    Ok(declared)
}

async fn effective_privileges(
    session: &Session,
    roles: &[String],
) -> Result<EffectivePrivileges, PostgresError> {
    #[derive(Deserialize)]
    struct Privilege {
        rolname: String,
        description: String,
        is_direct: bool,
    }

    if roles.is_empty() {
        return Ok(EffectivePrivileges::new());
    }

    let sql = format!(
        "{}, roles AS (SELECT oid, rolname FROM pg_roles WHERE rolname = ANY ({})),\n{}",
        CatalogQueries::of(session).await?.with_objects,
        names_sql(roles),
        include_str!("declared_roles.sql")
    );
    let rows: Vec<Privilege> = session
        .rows_within(SETUP_TIMEOUT, "list the privileges", &sql)
        .await?
        .all()?;

    // The source's users choose the names, which are shown in terminals.
    let text = |value: &str| value.replace(char::is_control, " ");
    Ok(rows
        .iter()
        .map(|row| ((text(&row.rolname), text(&row.description)), row.is_direct))
        .collect())
}

/// Describes each privilege that a declared role has on only one of the two servers.
pub(super) async fn privilege_differences(
    source: &Session,
    unit: &Session,
) -> Result<Vec<String>, PostgresError> {
    let roles = shared_roles(source, unit, false).await?;
    let (expected, actual) = tokio::try_join!(
        Box::pin(effective_privileges(source, &roles)),
        Box::pin(effective_privileges(unit, &roles))
    )?;

    let lost = expected
        .keys()
        .filter(|key| !actual.contains_key(key))
        .map(|(role, privilege)| format!("the role {role} has lost {privilege}"));
    let gained = actual
        .keys()
        .filter(|key| !expected.contains_key(key))
        .map(|(role, privilege)| format!("the role {role} has gained {privilege}"));

    Ok(lost.chain(gained).collect())
}

/// Describes up to ten privileges that a role declared by the application has on an import's source only as a member of
/// another role. An import copies no memberships, so its preflight check treats each as an obstacle.
pub(crate) async fn indirect_privileges(
    source: &Session,
    unit: &Session,
) -> Result<Vec<String>, PostgresError> {
    let roles = shared_roles(source, unit, false).await?;
    let privileges = effective_privileges(source, &roles).await?;

    Ok(privileges
        .into_iter()
        .filter(|(_, is_direct)| !is_direct)
        .take(INDIRECT_SHOWN)
        .map(|((role, privilege), _)| {
            format!("the role {role} has {privilege} only through another role (grant it directly)")
        })
        .collect())
}

/// Warnings for the preflight about the declared roles that are superusers on the source. Their privileges are not compared.
pub(crate) async fn superuser_warnings(
    source: &Session,
    unit: &Session,
) -> Result<Vec<String>, PostgresError> {
    let roles = shared_roles(source, unit, true).await?;
    Ok(roles
        .iter()
        .map(|role| format!("the role {role} is a superuser on the source, and keeps only its own objects and grants"))
        .collect())
}
