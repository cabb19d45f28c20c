//! Minor and major upgrades under load.

use std::env;
use std::time::Duration;

use dujiang_api::operation::{OperationSpec, OperationState};
use dujiang_api::status::Status;
use dujiang_bank_tools::workload::Mix;
use dujiang_drill::health::ClientExt as _;
use dujiang_local::processes::Kind;
use dujiang_platform::cluster::{Cluster, TIMEOUT};
use dujiang_types::UnitId;

use super::alerts::{NEED_UPGRADE, assert_fixtures_match};
use super::support::{
    RATE, approved, assert_clean, close_day, dc, failure, json_of, query, stop_without_failure,
    superuser, tool, unit, until_acknowledged, verify_and_audit, write,
};

/// Starts a platform whose hosts also have PostgreSQL 18.4 and 18.6.
async fn start(version: Option<&str>) -> Cluster {
    let cluster = Cluster::prepare().unwrap();
    if let Some(version) = version {
        for unit in ["unit-1", "unit-2", "unit-3"] {
            cluster
                .edit_manifest("Unit", unit, serde_json::json!({"version": version}))
                .unwrap();
        }
    }

    let mut up = cluster.command(&["up", "--detach", "-f", cluster.manifest().to_str().unwrap()]);
    up.env(
        "DUJIANG_PG_PATH",
        env::join_paths(["postgresql-18.4", "postgresql-18.6"].map(tool)).unwrap(),
    );
    up.env(
        "DUJIANG_PGBACKREST",
        tool("pgbackrest/usr").join("pgbackrest"),
    );
    assert!(up.status().await.unwrap().success());

    cluster.wait_healthy().await.unwrap();
    cluster
}

/// The PostgreSQL release of each of the unit's three replicas, once all have reported their release.
async fn versions(cluster: &Cluster, unit: &str) -> Vec<String> {
    let deadline = std::time::Instant::now() + TIMEOUT;
    loop {
        let all = json_of(cluster, "db list").await;
        let reported: Vec<String> = all[unit]["replicas"]
            .as_object()
            .unwrap()
            .values()
            .filter_map(|replica| replica["version"].as_str().map(str::to_owned))
            .collect();

        if reported.len() == 3 || std::time::Instant::now() >= deadline {
            return reported;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: three units on two releases of PostgreSQL"]
async fn upgrades_minor_version_without_failed_request() {
    let cluster = start(Some("18.4")).await;
    let before = cluster.wait_healthy().await.unwrap();
    assert_eq!(versions(&cluster, "unit-1").await, ["18.4"; 3]);
    assert!(
        failure(&cluster, "db upgrade --all --to 18.99")
            .await
            .contains("lacks PostgreSQL 18.99")
    );

    let load = cluster.load(RATE, Mix::default(), 7).await.unwrap();
    cluster
        .dujiang(&["db", "upgrade", "--all", "--to", "18.6", "--wave-size", "1"])
        .await
        .unwrap();
    stop_without_failure(load).await;
    for (name, view) in cluster.wait_healthy().await.unwrap().units {
        assert_eq!(versions(&cluster, name.as_str()).await, ["18.6"; 3]);
        assert_eq!(view.unit.status.home, before.units[&name].unit.status.home);
    }

    // The primary's data center fails while the unit returns to the earlier release.
    let load = cluster.load(RATE, Mix::default(), 8).await.unwrap();
    let operation = json_of(&cluster, "db upgrade unit-1 --to 18.4 --no-wait").await;
    let control = cluster.control().unwrap();
    let is_unchanged =
        |status: &Status| (status.units[&unit(1)].unit.version() != Some("18.4")).then(String::new);
    control.wait_for(TIMEOUT, is_unchanged).await.unwrap();
    cluster.set_power(&dc(0), false).unwrap();
    let is_at_home =
        |status: &Status| (status.units[&unit(1)].unit.status.home == dc(0)).then(String::new);
    control.wait_for(TIMEOUT, is_at_home).await.unwrap();
    cluster.set_power(&dc(0), true).unwrap();
    cluster
        .dujiang(&[
            "operation",
            "watch",
            operation["metadata"]["name"].as_str().unwrap(),
        ])
        .await
        .unwrap();
    load.stop().await.unwrap();
    cluster.wait_healthy().await.unwrap();
    assert_eq!(versions(&cluster, "unit-1").await, ["18.4"; 3]);
    assert_clean(&cluster.verify().await.unwrap(), 60);
}

const UPGRADE: &str = "db upgrade unit-1 --to 18.6";
const ROLLBACK: &str = "db upgrade rollback unit-1";
const UNIT: &str = "unit-1";
const SHADOW: &str = "unit-1-shadow";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: two major versions of PostgreSQL"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn upgrades_major_version_and_rolls_back() {
    let cluster = start(None).await;
    let load = cluster.load(RATE, Mix::default(), 9).await.unwrap();
    approved(&cluster, "db request-write unit-1 --reason test").await;
    let dba = superuser(&cluster, 0).await;
    let publications = "SELECT count(*) FROM pg_publication";

    // A table whose rows a subscriber could not find is named, also by a dry run.
    write(
        &cluster,
        "unit-1",
        "CREATE TABLE notes (id serial, text text, extra json); INSERT INTO notes DEFAULT VALUES",
    )
    .await
    .unwrap();
    for command in [UPGRADE.to_owned(), format!("{UPGRADE} --dry-run")] {
        let error = failure(&cluster, &command).await;
        assert!(error.contains("public.notes has no primary key"), "{error}");
    }
    write(
        &cluster,
        "unit-1",
        "UPDATE notes SET text = 'a'; ALTER TABLE notes DROP extra",
    )
    .await
    .unwrap();

    let partitioned = "CREATE TABLE daily (day date PRIMARY KEY) PARTITION BY LIST (day);
        CREATE FUNCTION add_partition() RETURNS trigger LANGUAGE plpgsql SET search_path = public AS $$ BEGIN
            EXECUTE format('CREATE TABLE IF NOT EXISTS %I PARTITION OF daily FOR VALUES IN (%L)',
                'daily_' || to_char(NEW.day, 'YYYYMMDD'), NEW.day);
            RETURN NEW;
        END $$;
        CREATE TRIGGER add_partition BEFORE UPDATE ON business_day
            FOR EACH ROW WHEN (OLD.day <> NEW.day) EXECUTE FUNCTION add_partition();
        ALTER TABLE business_day ENABLE ALWAYS TRIGGER add_partition";
    write(&cluster, "unit-1", partitioned).await.unwrap();

    // Version 17 has removed this extension.
    dba.batch_execute("CREATE EXTENSION old_snapshot SCHEMA public")
        .await
        .unwrap();
    assert!(
        failure(&cluster, UPGRADE)
            .await
            .contains("the extension old_snapshot is not available")
    );
    dba.batch_execute("DROP EXTENSION old_snapshot")
        .await
        .unwrap();

    // Without a way back, no request is held.
    let deny = "CREATE FUNCTION dujiang.deny() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no subscriptions'; END $$;
        CREATE EVENT TRIGGER deny ON ddl_command_start WHEN TAG IN ('CREATE SUBSCRIPTION') EXECUTE FUNCTION dujiang.deny()";
    dba.batch_execute(deny).await.unwrap();
    let error = failure(&cluster, UPGRADE).await;
    assert!(
        error.contains("no subscriptions") && !error.contains("holding"),
        "{error}"
    );
    dba.batch_execute("DROP FUNCTION dujiang.deny CASCADE")
        .await
        .unwrap();

    // A transaction that is open at the cutover cannot commit afterwards.
    let open = "SET idle_in_transaction_session_timeout = 0; BEGIN READ ONLY; SELECT FROM notes; SELECT pg_sleep(600)";
    let (session, upgrade) =
        tokio::join!(write(&cluster, "unit-1", open), json_of(&cluster, UPGRADE));
    assert!(session.unwrap_err().contains("terminating connection"));
    assert_eq!(upgrade["status"]["result"]["target"], SHADOW);
    cluster.wait_healthy().await.unwrap();
    assert_eq!(versions(&cluster, UNIT).await, ["18.6"; 3]);
    assert_fixtures_match(&cluster, NEED_UPGRADE).await;

    approved(
        &cluster,
        &format!("db request-write {SHADOW} --reason test"),
    )
    .await;
    assert!(
        write(&cluster, SHADOW, "DELETE FROM notes")
            .await
            .unwrap_err()
            .contains("not permitted to log in")
    );

    let insert = "INSERT INTO notes DEFAULT VALUES RETURNING id";
    assert_eq!(write(&cluster, UNIT, insert).await.unwrap(), "2");
    for ddl in ["ALTER TABLE notes RENAME text TO body", "DROP TABLE notes"] {
        assert!(
            write(&cluster, UNIT, ddl)
                .await
                .unwrap_err()
                .contains("is rejected while the unit replicates")
        );
    }
    // Each cut-off creates a partition, also in the unit that follows.
    close_day(&cluster).await;
    write(
        &cluster,
        UNIT,
        "INSERT INTO daily SELECT day FROM business_day",
    )
    .await
    .unwrap();
    assert_eq!(
        json_of(&cluster, ROLLBACK).await["status"]["result"]["needs_copy"],
        false
    );
    assert_eq!(write(&cluster, "unit-1", insert).await.unwrap(), "3");
    close_day(&cluster).await;

    // A row that differs is found, and the next attempt copies the data again.
    let dba = superuser(&cluster, 0).await;
    dba.batch_execute(
        "SET session_replication_role = replica; ALTER PUBLICATION _transfer DROP TABLE notes",
    )
    .await
    .unwrap();
    dba.batch_execute("UPDATE notes SET text = 'b'; ALTER PUBLICATION _transfer ADD TABLE notes")
        .await
        .unwrap();
    assert!(
        failure(&cluster, UPGRADE)
            .await
            .contains("the rows of public.notes differ")
    );
    assert_eq!(
        json_of(&cluster, UPGRADE).await["status"]["result"]["needs_copy"],
        true
    );

    Box::pin(rolls_back_after_apply_errors(&cluster)).await;
    json_of(&cluster, UPGRADE).await;

    // A rollback also copies after a move, which loses the replication slot.
    json_of(&cluster, &format!("move {UNIT} --to chengdu-2")).await;
    cluster.wait_healthy().await.unwrap();
    assert_eq!(
        json_of(&cluster, ROLLBACK).await["status"]["result"]["needs_copy"],
        true
    );
    json_of(&cluster, UPGRADE).await;
    json_of(&cluster, "db upgrade finalize unit-1").await;
    write(&cluster, UNIT, "DROP TABLE notes").await.unwrap();
    assert_eq!(query(&cluster, UNIT, publications).await, "0");
    json_of(&cluster, "db backup unit-2").await;
    json_of(&cluster, "db backup unit-3").await;
    json_of(&cluster, &format!("db verify {UNIT}")).await;

    // The fleet's upgrade leaves that unit as it is.
    json_of(&cluster, "db upgrade --all --to 18.6 --wave-size 1").await;
    json_of(&cluster, "db upgrade finalize --all").await;
    let units: Vec<_> = cluster
        .wait_healthy()
        .await
        .unwrap()
        .units
        .into_keys()
        .map(|unit| unit.to_string())
        .collect();
    assert_eq!(units, ["unit-1", "unit-2", "unit-3"]);
    close_day(&cluster).await;
    stop_without_failure(load).await;
    verify_and_audit(&cluster, 200).await;
}

/// Makes the shadow unit reject a replicated row. Checks that the unit's status shows the error, and that the first
/// attempt to roll back succeeds.
async fn rolls_back_after_apply_errors(cluster: &Cluster) {
    let dba = superuser(cluster, 0).await;
    let poison = "ALTER TABLE notes ALTER id DROP NOT NULL; INSERT INTO notes VALUES (NULL)";
    dba.batch_execute(poison).await.unwrap();

    let wait = [
        "wait",
        "unit",
        UNIT,
        "--for",
        "condition=LogicalReplication=False",
    ];
    cluster.dujiang(&wait).await.unwrap();

    let rollback = json_of(cluster, ROLLBACK).await;
    assert_eq!(rollback["status"]["result"]["needs_copy"], true);
}

async fn is_upgraded(cluster: &Cluster) -> bool {
    query(cluster, UNIT, "SHOW server_version")
        .await
        .starts_with("18.")
}

const PREPARATION_STEPS: [&str; 3] = ["link", "compare", "subscribe-reverse"];
const CUTOVER_STEPS: [&str; 4] = ["drain", "seal", "take-over", "open-target"];

#[derive(Debug, Clone, Copy)]
enum Victim {
    Controller,
    Source,
    Target,
    DataCenter,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: a fault during each of many transfers"]
async fn transfer_survives_kills_before_the_cutover() {
    Box::pin(survives_kills(&PREPARATION_STEPS, "compare")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: a fault during each of many transfers"]
async fn transfer_survives_kills_during_the_cutover() {
    Box::pin(survives_kills(&CUTOVER_STEPS, "take-over")).await;
}

/// Whether a transfer that is at the step `current` has reached the step `wanted`.
fn has_reached(current: &str, wanted: &str) -> bool {
    let steps = PREPARATION_STEPS.iter().chain(&CUTOVER_STEPS);
    let mut remaining = steps.skip_while(|step| **step != wanted);

    remaining.any(|step| *step == current)
}

/// Upgrades and rolls back in turn. Kills each of three processes at each of `steps`, and cuts the power of a data
/// center at `power_cut_step`.
async fn survives_kills(steps: &[&str], power_cut_step: &str) {
    let cluster = start(None).await;
    let load = cluster.load(RATE, Mix::default(), 10).await.unwrap();
    let control = cluster.control().unwrap();
    json_of(&cluster, UPGRADE).await;

    let operations = control.resources::<OperationSpec>();
    let pair = [unit(1), UnitId::new(SHADOW).unwrap()];

    let cases = steps.iter().flat_map(|step| {
        [Victim::Controller, Victim::Source, Victim::Target].map(|victim| (*step, victim))
    });
    for (step, victim) in cases.chain([(power_cut_step, Victim::DataCenter)]) {
        let status = cluster.wait_healthy().await.unwrap();
        let was_upgraded = is_upgraded(&cluster).await;
        let unit = &pair[usize::from(matches!(victim, Victim::Target))];
        let home = &status.units[unit].unit.status.home;
        let process = match victim {
            Victim::Controller => cluster.processes(&Kind::Control, None).unwrap().pop(),
            _ => cluster.postmaster(home, unit).unwrap(),
        };

        let request = json_of(
            &cluster,
            &format!(
                "{} --no-wait",
                if was_upgraded { ROLLBACK } else { UPGRADE }
            ),
        )
        .await;
        let name = request["metadata"]["name"].as_str().unwrap();

        loop {
            let status = operations.get(name).await.unwrap().status;
            if status.state.is_finished()
                || status
                    .step
                    .is_some_and(|current| has_reached(current.name.as_str(), step))
            {
                break;
            }

            tokio::time::sleep(Duration::from_millis(2)).await;
        }

        if let Victim::DataCenter = victim {
            cluster.set_power(home, false).unwrap();
            control
                .wait_for(TIMEOUT, |status: &Status| {
                    (status.units[unit].unit.status.home == *home).then(String::new)
                })
                .await
                .unwrap();
            cluster.set_power(home, true).unwrap();
        } else {
            process.unwrap().kill().unwrap();
        }

        let outcome = loop {
            match operations.get(name).await {
                Ok(operation) if operation.status.state.is_finished() => break operation.status,
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        };
        let case = format!(
            "{victim:?} at {step}: {:?}",
            outcome.events.last().map(|event| &event.reason)
        );
        eprintln!("{case}");
        until_acknowledged(&load, load.progress().acknowledged + 20).await;

        let status = cluster.wait_healthy().await.unwrap();
        assert_eq!(
            is_upgraded(&cluster).await != was_upgraded,
            outcome.state == OperationState::Succeeded,
            "{case}"
        );

        for (index, unit) in pair.iter().enumerate() {
            assert_eq!(
                status.units[unit].unit.spec.slots.is_empty(),
                index != 0,
                "{case}"
            );
            json_of(&cluster, &format!("unit allow-failover {unit}")).await;
        }

        let can_write = "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'bank'";
        assert_eq!(query(&cluster, SHADOW, can_write).await, "f", "{case}");
    }

    load.stop().await.unwrap();
    verify_and_audit(&cluster, 200).await;
}
