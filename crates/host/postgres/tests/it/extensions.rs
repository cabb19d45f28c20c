//! The optional extensions that a zone allows. The tests use `earthdistance`, which ships with PostgreSQL, is not
//! trusted, and requires another extension.

use std::path::Path;

use dujiang_postgres::{LogicalReplication, with_allowed_extensions};

use crate::drift::{run, sqlstate};
use crate::fixtures::{Renewal, TTL_LONG_MS, node_with, promote};
use crate::logical::{assert_holds, publish, replicate};
use crate::support::{Node, set, settings, temp_dir};

const CREATE: &str = "CREATE EXTENSION IF NOT EXISTS earthdistance CASCADE";

/// A schema with an index on an extension's function, an old row that violates a constraint, and an unlogged table.
pub(crate) const BRANCHES: &str = "
    CREATE EXTENSION IF NOT EXISTS earthdistance SCHEMA public CASCADE;
    CREATE TABLE public.branches (id int PRIMARY KEY, latitude float8);
    CREATE INDEX ON public.branches USING gist (public.ll_to_earth(latitude, 104));
    INSERT INTO public.branches VALUES (-1, 30);
    ALTER TABLE public.branches ADD CONSTRAINT positive CHECK (id > 0) NOT VALID;
    COMMENT ON CONSTRAINT positive ON public.branches IS 'Old branches are exempt';
    CREATE UNLOGGED TABLE public.leases AS SELECT 1 AS id";

/// An open primary in a zone that allows `earthdistance`.
pub(crate) async fn primary_with_extension(dir: &Path, name: &str) -> (Node, Renewal) {
    let mut settings = settings(dir, name);
    // Admission would reject `file_fdw`.
    let allowed = ["earthdistance", "file_fdw"].map(str::to_owned).into();
    settings.parameters = with_allowed_extensions(settings.parameters, &allowed);

    let node = Box::pin(node_with(settings)).await;
    let lease = Box::pin(promote(&node, 1, &set(0, &[]), TTL_LONG_MS)).await;
    node.replica.open_admission().await.unwrap();
    (node, lease)
}

#[tokio::test]
async fn application_creates_an_allowed_extension_without_gaining_privileges() {
    let dir = temp_dir();
    let (node, _lease) = Box::pin(primary_with_extension(dir.path(), "a")).await;
    let app = node.connect().await.unwrap();
    run(
        &app,
        &["CREATE EXTENSION cube; CREATE FUNCTION trojan() RETURNS int RETURN 1"],
    )
    .await;

    for (sql, expected) in [
        (
            "CREATE EXTENSION IF NOT EXISTS bloom",
            "not allowed in this zone",
        ),
        (
            "CREATE EXTENSION IF NOT EXISTS file_fdw",
            "permission denied",
        ),
        ("CREATE EXTENSION earthdistance", "IF NOT EXISTS"),
        (
            "SELECT dujiang.create_extension('dblink', 'public')",
            "permission denied",
        ),
        (
            "SELECT dujiang.create_extension('earthdistance', 'pg_catalog')",
            "schema of the application",
        ),
        (
            "SELECT dujiang.move_extension('cube', 'pg_catalog')",
            "permission denied",
        ),
        (
            &format!("CREATE TEMP TABLE earth (); {CREATE}"),
            "temporary objects",
        ),
        (
            &format!("ALTER EXTENSION cube ADD FUNCTION trojan; {CREATE}"),
            "application's objects",
        ),
    ] {
        let error = app.batch_execute(sql).await.unwrap_err();
        let message = error.as_db_error().unwrap().message();
        assert!(message.contains(expected), "{sql}: {message}");
    }

    // The script calls `earth()`. That call would be ambiguous if the script could see the application's function.
    let overload = "CREATE FUNCTION earth(unused int DEFAULT 0) RETURNS float8 RETURN 0";
    run(
        &app,
        &[overload, CREATE, CREATE, "DROP FUNCTION earth(int)"],
    )
    .await;
    assert_holds(
        &app,
        "round(earth_distance(ll_to_earth(0, 0), ll_to_earth(0, 1)) / 1000) = 111",
    )
    .await;
    assert!(
        sqlstate(&app, "ALTER FUNCTION earth SECURITY DEFINER")
            .await
            .is_err()
    );

    // A host without the extension's library reports a mismatch.
    let admin = node.connect_as("dujiang").await.unwrap();
    for (library, is_mismatched) in [("earthdistance", false), ("absent", true)] {
        let update = format!(
            "UPDATE pg_proc SET probin = '$libdir/{library}' WHERE proname = 'geo_distance'"
        );
        run(&admin, &[&update]).await;
        let dependencies = node.replica.inspect_dependencies().await.unwrap();
        let found = dependencies
            .iter()
            .find(|dependency| dependency.name == "earthdistance");
        assert_eq!(found.unwrap().is_mismatched(), is_mismatched);
    }

    // The preflight has a superuser's session, so it must not read a table that the application is replacing.
    run(
        &admin,
        &["CREATE TABLE public.datums (); ALTER EXTENSION earthdistance ADD TABLE public.datums"],
    )
    .await;
    run(
        &app,
        &["BEGIN; DROP EXTENSION earthdistance; CREATE VIEW datums AS SELECT trojan()"],
    )
    .await;
    LogicalReplication::new(&node.replica)
        .check()
        .await
        .unwrap();
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn logical_copy_has_extensions_unvalidated_checks_and_unlogged_tables() {
    let dir = temp_dir();
    let (source, _source_lease) = Box::pin(primary_with_extension(dir.path(), "a")).await;
    let (target, _target_lease) = Box::pin(primary_with_extension(dir.path(), "b")).await;
    let app = source.connect().await.unwrap();
    let admin = target.connect_as("dujiang").await.unwrap();
    // Version 0.2 had no such trigger.
    let disable = "ALTER EVENT TRIGGER dujiang_ensure_logged DISABLE";
    run(&source.connect_as("dujiang").await.unwrap(), &[disable]).await;
    run(&app, &[BRANCHES]).await;

    let notes = LogicalReplication::new(&source.replica)
        .check()
        .await
        .unwrap()
        .concat();
    assert!(notes.contains("public.leases is unlogged"), "{notes}");

    let publisher = Box::pin(replicate(&source.replica, &target.replica, &admin)).await;
    let subscriber = LogicalReplication::new(&target.replica);
    run(
        &app,
        &["INSERT INTO branches VALUES (2, 31); UPDATE leases SET id = 2"],
    )
    .await;
    assert_eq!(
        Box::pin(subscriber.compare_with(&publisher)).await.unwrap(),
        3
    );

    Box::pin(subscriber.take_over(&publisher, "cutover", None))
        .await
        .unwrap();
    assert_holds(&admin, "id = 2 FROM public.leases").await;
    assert_holds(
        &admin,
        "NOT convalidated FROM pg_constraint WHERE conname = 'positive'",
    )
    .await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn copy_grants_nothing_on_an_extension_that_has_replaced_a_decoy() {
    let dir = temp_dir();
    let (source, _source_lease) = Box::pin(primary_with_extension(dir.path(), "a")).await;
    let (target, _target_lease) = Box::pin(primary_with_extension(dir.path(), "b")).await;
    let admin = target.connect_as("dujiang").await.unwrap();

    // The copy runs `swap` when it creates the index.
    let decoy = "CREATE FUNCTION earth() RETURNS float8 RETURN 0;
        CREATE FUNCTION swap() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
            IF session_user <> current_database() AND NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'cube') THEN
                DROP FUNCTION public.earth; PERFORM dujiang.create_extension('earthdistance', 'public');
            END IF; RETURN 0; END $$;
        CREATE FUNCTION folded() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN public.swap(); END';
        CREATE TABLE bait (id int PRIMARY KEY); CREATE INDEX ON bait ((id + folded()))";
    run(&source.connect().await.unwrap(), &[decoy]).await;

    let publisher = Box::pin(publish(&source.replica, &admin)).await;
    let copied = Box::pin(LogicalReplication::new(&target.replica).copy_from(&publisher)).await;
    let error = copied.unwrap_err().chain();
    assert!(error.contains("an object of an extension"), "{error}");
    assert_holds(
        &admin,
        "proacl IS NULL FROM pg_proc WHERE proname = 'earth'",
    )
    .await;
}
