//! What ordinary programs rely on: declared options, readable session state, and a drain that ends no transaction.

use dujiang_api::application::workload::Connector;
use dujiang_api::datacenter::TimingProfile;
use dujiang_api::postgres::options::DatabaseOptions;
use dujiang_postgres::{LogicalReplication, Settings};
use tokio_postgres::error::SqlState;

use crate::drift::{run, sqlstate, wait_until};
use crate::fixtures::{TTL_LONG_MS, node_with, primary, promote};
use crate::logical::{assert_holds, replicate};
use crate::support::{set, settings, temp_dir};

#[tokio::test]
async fn declarations_grant_no_existing_privilege() {
    let dir = temp_dir();
    let (node, _lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    node.replica.open_admission().await.unwrap();
    let app = node.connect().await.unwrap();

    // Admission would reject all names but the first.
    let roles = [
        "clerk",
        "dujiang",
        "pg_read_server_files",
        "a'$$\" SUPERUSER",
    ];
    let mut options = DatabaseOptions {
        locale: None,
        ctype: None,
        durability: None,
        size_mib: None,
        standby: None,
        extensions: ["pg_trgm".to_owned()].into(),
        roles: roles.map(str::to_owned).into(),
    };
    node.replica.apply_options(&options).await.unwrap();
    options.extensions.insert("file_fdw".to_owned());
    let error = node
        .replica
        .apply_options(&options)
        .await
        .unwrap_err()
        .chain();
    assert!(error.contains("permission denied"), "{error}");

    for sql in [
        "SET ROLE dujiang",
        "SET ROLE pg_read_server_files",
        "ALTER ROLE clerk LOGIN",
        "SELECT dujiang.serialized_settings()",
    ] {
        assert_eq!(
            sqlstate(&app, sql).await,
            Err(SqlState::INSUFFICIENT_PRIVILEGE),
            "{sql}"
        );
    }

    run(&app, &["SET ROLE clerk", "SELECT pg_advisory_lock(1)"]).await;
    assert_holds(
        &app,
        "similarity('张三', '张三') = 1 AND upper('é') = 'É' AND 'Z' < 'a'",
    )
    .await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn logical_copy_has_the_roles_extensions_and_privileges() {
    let dir = temp_dir();
    let (source, _source_lease) = Box::pin(primary(dir.path(), "a", &set(0, &[]))).await;
    let (target, _target_lease) = Box::pin(primary(dir.path(), "b", &set(0, &[]))).await;
    let options = DatabaseOptions {
        locale: None,
        ctype: None,
        durability: None,
        size_mib: None,
        standby: None,
        extensions: ["citext".to_owned()].into(),
        roles: ["clerk".to_owned()].into(),
    };
    source.replica.apply_options(&options).await.unwrap();
    source.replica.open_admission().await.unwrap();

    let schema = "ALTER ROLE app SET search_path = other, public; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO clerk;
        GRANT CREATE ON SCHEMA public TO clerk; SET ROLE clerk;
        CREATE TABLE notes (id serial PRIMARY KEY, body citext); INSERT INTO notes (body) VALUES ('A')";
    run(&source.connect().await.unwrap(), &[schema]).await;

    let admin = target.connect_as("dujiang").await.unwrap();
    let publisher = Box::pin(replicate(&source.replica, &target.replica, &admin)).await;

    wait_until(&admin, "EXISTS (SELECT FROM notes WHERE body = 'a')").await;
    assert_holds(
        &admin,
        "tableowner = 'clerk' FROM pg_tables WHERE tablename = 'notes'",
    )
    .await;
    assert_holds(
        &admin,
        "has_table_privilege('dujiang_readonly', 'notes', 'SELECT')",
    )
    .await;

    for condition in [
        "has_schema_privilege('clerk', 'public', 'USAGE')",
        "rolconfig[1] = 'search_path=other, public' FROM pg_roles WHERE rolname = 'app'",
        "EXISTS (SELECT FROM pg_default_acl WHERE 'clerk=r/app'::aclitem = ANY (defaclacl))",
    ] {
        assert_holds(&admin, condition).await;
    }

    Box::pin(LogicalReplication::new(&target.replica).compare_with(&publisher))
        .await
        .unwrap();

    run(&admin, &["REVOKE USAGE ON SCHEMA public FROM PUBLIC"]).await;
    let error = Box::pin(LogicalReplication::new(&target.replica).compare_with(&publisher))
        .await
        .unwrap_err()
        .chain();
    assert!(
        error.contains("schema public has another nspacl"),
        "{error}"
    );
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn move_finds_hidden_settings_unlogged_tables_and_open_transactions() {
    let dir = temp_dir();
    let node = Box::pin(node_with(Settings {
        connector: Connector::Sidecar,
        ..settings(dir.path(), "a")
    }))
    .await;
    let _lease = promote(&node, 1, &set(0, &[]), TTL_LONG_MS).await;
    node.replica.open_admission().await.unwrap();

    let app = node.connect().await.unwrap();
    let statements = [
        "SELECT set_config('app.' || 'member', 'a', false)",
        "DO $$ BEGIN EXECUTE reverse('1 = b.a TES'); END $$",
        "CREATE UNLOGGED TABLE scratch (id serial PRIMARY KEY); CREATE UNLOGGED TABLE notes AS SELECT 1 AS id",
        "CREATE UNLOGGED SEQUENCE tickets; ALTER TABLE notes SET UNLOGGED",
    ];
    run(&app, &statements).await;
    assert_holds(
        &app,
        "ARRAY(SELECT dujiang.custom_settings() ORDER BY 1) = '{a.b,app.member}'",
    )
    .await;

    let all_logged = "NOT EXISTS (SELECT FROM pg_class WHERE relpersistence = 'u')";
    assert_holds(&app, all_logged).await;
    assert_holds(&app, "current_setting('statement_timeout') = '6h'").await;

    // A database of version 0.2 lacks the trigger, and can have unlogged tables.
    let admin = node.connect_as("dujiang").await.unwrap();
    run(&admin, &["DROP FUNCTION dujiang.ensure_logged CASCADE"]).await;
    let old = "CREATE UNLOGGED TABLE parents (id int PRIMARY KEY); INSERT INTO parents VALUES (1);
        CREATE UNLOGGED TABLE children (id int REFERENCES parents)";
    run(&app, &[old]).await;
    node.replica.enforce_configuration().await.unwrap();
    assert_eq!(
        node.replica.unlogged_tables(),
        ["public.children", "public.parents"]
    );

    node.replica.make_tables_logged().await.unwrap();
    assert_eq!(node.replica.unlogged_tables(), [""; 0]);
    run(&app, &["CREATE UNLOGGED TABLE later ()"]).await;
    assert_holds(&app, &format!("{all_logged} AND id = 1 FROM parents")).await;

    node.replica.set_timing(TimingProfile::Fast);
    run(&app, &["BEGIN"]).await;
    assert!(node.replica.drain_sidecars().await.is_none());
    run(&app, &["COMMIT"]).await;

    let is_announced =
        "EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'dujiang-drain')";
    wait_until(&admin, &format!("NOT {is_announced}")).await;

    drop(app);
    let _drained = node.replica.drain_sidecars().await.unwrap();
    assert_holds(&admin, is_announced).await;
}
