//! All databases of a host run as one Unix user, so no role that runs an application's SQL may act as that user.

use std::fs;

use dujiang_api::postgres::extensions::{self, OPTIONAL};
use tokio_postgres::error::SqlState;

use crate::drift::{run, sqlstate};
use crate::fixtures::{node, primary};
use crate::logical::assert_holds;
use crate::support::{set, temp_dir};

/// The roles with which a tenant logs in, and the roles as which the platform runs a tenant's dump, triggers or expressions.
const ROLES: [&str; 7] = [
    "app",
    "dujiang_dba",
    "dujiang_readonly",
    "dujiang_maintenance",
    "dujiang_reader",
    "dujiang_declared",
    "dujiang_replication",
];

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn no_role_of_a_tenant_reaches_a_neighboring_database() {
    let dir = temp_dir();
    let (own, _lease) = primary(dir.path(), "a", &set(0, &[])).await;
    own.replica.open_admission().await.unwrap();
    run(
        &own.connect().await.unwrap(),
        &["CREATE TABLE t (line text); GRANT SELECT ON t TO PUBLIC"],
    )
    .await;

    let neighbor = node(dir.path(), "b").await.data();
    let directory = neighbor.display();
    let file = format!("{directory}/PG_VERSION");
    let version = fs::read_to_string(&file).unwrap();

    // Only privileges stand in the way: a superuser reads the neighbor's file.
    let admin = own.connect_as("dujiang").await.unwrap();
    assert_holds(&admin, &format!("pg_read_file('{file}') = '{version}'")).await;

    let mut statements = vec![
        format!("SELECT pg_read_file('{file}')"),
        format!("SELECT pg_read_binary_file('{file}')"),
        format!("SELECT pg_stat_file('{file}')"),
        format!("SELECT pg_ls_dir('{directory}')"),
        format!("SELECT lo_import('{file}')"),
        format!("SELECT lo_export(1, '{file}')"),
        format!("COPY t FROM '{file}'"),
        format!("COPY t TO '{file}'"),
        "COPY t TO PROGRAM 'true'".to_owned(),
        format!("LOAD '{file}'"),
        format!("CREATE FUNCTION f() RETURNS int LANGUAGE c AS '{file}'"),
        "CREATE FUNCTION f(text) RETURNS text LANGUAGE internal AS 'pg_read_file_all'".to_owned(),
        format!("CREATE TABLESPACE s LOCATION '{directory}'"),
        format!(
            "CREATE SUBSCRIPTION s CONNECTION 'host={directory}' PUBLICATION p WITH (connect = false)"
        ),
        "CREATE FOREIGN DATA WRAPPER w".to_owned(),
        format!("SET dynamic_library_path = '{directory}'"),
        format!("ALTER ROLE CURRENT_USER SET session_preload_libraries = '{file}'"),
        "ALTER SYSTEM SET archive_command = 'true'".to_owned(),
        "CREATE ROLE helper".to_owned(),
        "GRANT pg_read_server_files TO CURRENT_USER".to_owned(),
        "SET ROLE dujiang".to_owned(),
    ];

    // This covers `file_fdw`, `dblink`, `postgres_fdw`, `adminpack` and whatever else the host has installed.
    let available = admin.query("SELECT name::text FROM pg_available_extensions", &[]);
    for row in available.await.unwrap() {
        let name: &str = row.get(0);
        if extensions::check(name, &[].into()).is_err() || OPTIONAL.contains(&name) {
            statements.push(format!("CREATE EXTENSION IF NOT EXISTS \"{name}\" CASCADE"));
        }
    }

    for role in ROLES {
        run(
            &admin,
            &[&format!(
                "SET SESSION AUTHORIZATION {role}; SET search_path = public"
            )],
        )
        .await;
        for sql in &statements {
            let denied = Err(SqlState::INSUFFICIENT_PRIVILEGE);
            assert_eq!(sqlstate(&admin, sql).await, denied, "{role}: {sql}");
        }
    }

    // A server has no socket file, and takes nobody's word for a role: `trust` and `peer` would admit the shared user.
    run(&admin, &["RESET SESSION AUTHORIZATION"]).await;
    assert_holds(&admin, "current_setting('unix_socket_directories') = ''").await;
    let needs_secrets = "bool_and(type = 'hostssl' AND auth_method = 'scram-sha-256' AND options::text ~ 'clientcert=verify-')
        FROM pg_hba_file_rules";
    assert_holds(&admin, needs_secrets).await;
}
