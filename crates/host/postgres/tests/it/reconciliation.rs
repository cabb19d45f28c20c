//! Tests of the platform's part of a reconciliation, and of the confinement of hooks.

use dujiang_database::command::Publisher;
use dujiang_database::reconciliation::{Peer, PeerRole, Precheck, Purpose, Reconciliation};
use dujiang_postgres::UnprovenPromotion;
use dujiang_postgres::reconciliation::ReplicaReconciler;
use dujiang_service::clock::boottime_ms;
use dujiang_types::hooks::{HooksSpec, ReconcileHooks};
use dujiang_types::{Epoch, Secret};
use jiff::{SignedDuration, Timestamp};
use tokio_postgres::Client;

use crate::support::{Node, set, temp_dir};

const AT_BACKUP: &str = concat!(
    include_str!("../../../../common/outbox/src/schema.sql"),
    include_str!("../../../../traffic/sdk/src/sql/001_baseline.sql"),
    r#"CREATE SEQUENCE "it's 100%"; CREATE SEQUENCE descending INCREMENT -5; CREATE SEQUENCE restarted;
    CREATE SEQUENCE narrow MAXVALUE 100; CREATE SEQUENCE cyclic MAXVALUE 10 CYCLE;
    SELECT setval('restarted', 500), setval('cyclic', 9);
    INSERT INTO outbox.messages (id, destination, path) SELECT md5(path)::uuid, 'mail', path FROM unnest('{/delivered,/pending}'::text[]) AS path;
    INSERT INTO outbox.messages (destination, path) VALUES ('app', '/own');"#
);
const SINCE_BACKUP: &str = r#"
    SELECT setval('"it''s 100%"', 70), setval('descending', -21), setval('cyclic', 2);
    ALTER SEQUENCE restarted RESTART;
    SELECT outbox.settle(id) FROM outbox.messages WHERE path <> '/pending';
    INSERT INTO outbox.messages (destination, path) VALUES ('mail', '/discarded');
    INSERT INTO dujiang_idempotency VALUES ('executed', 'hash', 201, '{}'), ('rejected', 'hash', 422, '{}')"#;
const HOOKS: &str = "
    CREATE FUNCTION export(jsonb) RETURNS TABLE (kind text, key text, body jsonb) LANGUAGE sql AS $$ SELECT 'order', '1', jsonb '{}' $$;
    CREATE FUNCTION apply(jsonb) RETURNS TABLE (outcome text, kind text, count bigint) LANGUAGE plpgsql AS $$ BEGIN
        RETURN QUERY SELECT 'replayed', fact.kind, 1::bigint FROM restore_facts AS fact WHERE fact.kind = 'order';
    END $$;
    CREATE FUNCTION escalate(jsonb) RETURNS TABLE (a text, b text, c bigint) LANGUAGE plpgsql AS $$ BEGIN
        RESET ROLE; PERFORM FROM pg_authid;
    END $$;
    CREATE FUNCTION precheck(jsonb) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        IF $1 ->> 'role' = 'live' THEN RAISE EXCEPTION 'restore % too', ($1 ->> 'own_slots')::int4multirange; END IF;
        IF $1 ->> 'role' = 'archived' THEN DELETE FROM dujiang_idempotency; END IF;
    END $$;
    CREATE FUNCTION violations(jsonb) RETURNS SETOF text LANGUAGE sql AS $$ SELECT 'confidential' $$;
    CREATE FUNCTION unresolved() RETURNS bigint LANGUAGE sql AS $$ SELECT 3 $$";

async fn application_session(node: &Node) -> Client {
    node.replica.open_admission().await.unwrap();
    let client = node.connect().await.unwrap();
    client.batch_execute(AT_BACKUP).await.unwrap();
    client.batch_execute(HOOKS).await.unwrap();
    client
}

async fn text(client: &Client, sql: &str) -> String {
    client.query_one(sql, &[]).await.unwrap().get(0)
}

fn replacing(node: &Node) -> Reconciliation {
    let settings = node.replica.settings();
    let publisher = Publisher {
        unit: settings.unit.clone(),
        dc: settings.dc.clone(),
        address: settings.address,
        replication_password: Secret(String::new()),
        maintenance_password: Secret(
            settings
                .secret
                .password(&settings.unit, "dujiang_maintenance"),
        ),
    };
    let peer = Peer {
        publisher,
        slots: vec!["0-16383".parse().unwrap()],
        role: PeerRole::Replaced,
    };

    Reconciliation {
        copy: "copy".to_owned(),
        operation: "restore-1".to_owned(),
        to: Timestamp::now(),
        slots: peer.slots.clone(),
        purpose: Purpose::InPlace,
        peers: vec![peer],
    }
}

fn hooks(export: &str, apply: &str) -> HooksSpec {
    HooksSpec {
        reconcile: Some(ReconcileHooks {
            precheck: Some("precheck".to_owned()),
            export: export.to_owned(),
            apply: apply.to_owned(),
            check: "violations".to_owned(),
            unresolved: "unresolved".to_owned(),
        }),
        ..HooksSpec::default()
    }
}

/// Checks that the hook `precheck` can accept and refuse, but not write.
async fn assert_precheck(replaced: &Node, plan: &Reconciliation, declared: &HooksSpec) {
    let precheck = async |role| {
        let request = Precheck {
            to: plan.to,
            slots: Vec::new(),
            live_slots: Vec::new(),
            own_slots: plan.slots.clone(),
            role,
        };
        ReplicaReconciler::new(&replaced.replica)
            .precheck(&request, declared)
            .await
    };
    assert_eq!(precheck(PeerRole::Replaced).await.unwrap(), None);
    assert_eq!(
        precheck(PeerRole::Live).await.unwrap().unwrap(),
        "restore {[0,16384)} too"
    );
    let error = precheck(PeerRole::Archived).await.unwrap_err().chain();
    assert!(error.contains("read-only"), "{error}");
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn reconciles_sequences_keys_and_messages_without_privileges() {
    let dir = temp_dir();
    let copy = Node::primary(dir.path(), "a", &set(0, &[])).await;
    let replaced = Node::primary(dir.path(), "b", &set(0, &[])).await;
    let client = application_session(&copy).await;
    let later = application_session(&replaced).await;
    let mut plan = replacing(&replaced);
    later.batch_execute(SINCE_BACKUP).await.unwrap();

    let reconciler = ReplicaReconciler::new(&copy.replica);
    for hostile in [hooks("escalate", "apply"), hooks("export", "escalate")] {
        let error = reconciler
            .reconcile_copy(&plan, &hostile)
            .await
            .unwrap_err()
            .chain();
        assert!(error.contains("permission denied"), "{error}");
    }

    let declared = hooks("export", "apply");
    assert_precheck(&replaced, &plan, &declared).await;

    let report = reconciler
        .reconcile_copy(&plan, &declared)
        .await
        .unwrap()
        .to_string();
    let expected =
        "discarded: message 1, request 1, withheld delivery 1; replayed: order 1; unresolved: 3;";
    assert!(report.starts_with(expected), "{report}");
    assert_eq!(
        reconciler
            .unresolved(declared.reconcile.as_ref().unwrap())
            .await,
        Some(3)
    );

    let state = r#"
        SELECT concat_ws(' ', nextval('"it''s 100%"'), nextval('descending'), nextval('restarted') > 1500, nextval('narrow'),
            nextval('cyclic'), ARRAY(SELECT path FROM outbox.pending WHERE next_attempt_at IS NOT NULL ORDER BY path),
            ARRAY(SELECT status FROM dujiang_idempotency ORDER BY key))"#;
    assert_eq!(
        text(&client, state).await,
        "71 -26 t 1 3 {/own,/pending} {409,422}"
    );

    let error = reconciler
        .check_copy(&plan, &declared)
        .await
        .unwrap_err()
        .chain();
    assert!(
        error.contains("returned 1 rows") && !error.contains("confidential"),
        "{error}"
    );

    let backdated = "INSERT INTO dujiang_idempotency VALUES ('early', 'hash', 201, '{}', now() - interval '1 hour')";
    later.batch_execute(backdated).await.unwrap();
    let error = reconciler
        .reconcile_copy(&plan, &declared)
        .await
        .unwrap_err();
    assert!(error.chain().contains("a clock was wrong"), "{error}");

    // Without the replaced database, any value within the margin may have been issued.
    let none = HooksSpec::default();
    plan.peers.clear();
    let report = reconciler.reconcile_copy(&plan, &none).await.unwrap();
    assert!(!report.is_complete);
    assert_eq!(report.exhausted_sequences, ["public.narrow"]);
    let skipped = "SELECT (nextval('descending') < -1000000)::text";
    assert_eq!(text(&client, skipped).await, "true");

    let ahead = Reconciliation {
        to: plan.to + SignedDuration::from_hours(1),
        ..plan.clone()
    };
    let error = reconciler
        .reconcile_copy(&ahead, &none)
        .await
        .unwrap_err()
        .chain();
    assert!(error.contains("the clock of this host"), "{error}");

    plan.purpose = Purpose::Clone;
    reconciler.reconcile_copy(&plan, &none).await.unwrap();
    let due = "SELECT count(next_attempt_at)::text FROM outbox.pending";
    assert_eq!(text(&client, due).await, "0");

    let unreceived = "
        INSERT INTO outbox.messages (destination, path, kind) VALUES ('unbatched/0', 'key', 'order');
        SELECT outbox.settle(id) FROM outbox.messages WHERE kind = 'order'";
    client.batch_execute(unreceived).await.unwrap();
    let error = reconciler
        .reconcile_copy(&plan, &none)
        .await
        .unwrap_err()
        .chain();
    assert!(error.contains("declare hooks.reconcile"), "{error}");
}

/// Restarts the node as the primary of `epoch`, in a unit whose promotion under epoch 2 had no proof.
pub(crate) async fn promote_again(node: &Node, epoch: u64) {
    let replica = &node.replica;
    replica.stop_now().await.unwrap();
    replica.start().await.unwrap();
    node.position().await;

    let unproven = UnprovenPromotion {
        epoch: Epoch(2),
        needs_reconciliation: true,
    };
    replica.lease(boottime_ms() + 60_000).await.unwrap();
    replica
        .promote_after(Some(unproven), Epoch(epoch), &set(0, &[]))
        .await
        .unwrap();
    replica.open_admission().await.unwrap();
}

#[tokio::test]
async fn promotion_without_proof_admits_the_application_only_once_reconciled() {
    let dir = temp_dir();
    let own = Node::primary(dir.path(), "a", &set(0, &[])).await;
    let other = Node::primary(dir.path(), "b", &set(0, &[])).await;
    application_session(&own).await;
    let relay = application_session(&other).await;
    relay
        .batch_execute("SELECT pg_advisory_lock(1684826985, 10)")
        .await
        .unwrap();

    let peer = Peer {
        slots: vec!["100-16383".parse().unwrap()],
        role: PeerRole::Live,
        ..replacing(&other).peers.remove(0)
    };
    let reconcile = async |apply: &str| {
        let slots = vec!["0-99".parse().unwrap()];
        let declared = hooks("export", apply);
        let run = ReplicaReconciler::new(&own.replica).reconcile_promotion(
            "reconcile-1",
            slots,
            vec![peer.clone()],
            &declared,
        );
        Box::pin(run).await
    };

    promote_again(&own, 2).await;
    let error = reconcile("apply").await.unwrap_err().chain();
    assert!(error.contains("still accepts messages"), "{error}");

    let fence = r#"
        INSERT INTO dujiang.slots (generation, admitted, owned, sender_epochs) VALUES (1, '{[100,16383]}', '{[100,16383]}', '{"unit-1": 2}')"#;
    other
        .connect_as("dujiang")
        .await
        .unwrap()
        .batch_execute(fence)
        .await
        .unwrap();
    reconcile("escalate").await.unwrap_err();
    assert!(own.replica.awaits_reconciliation().await.unwrap());
    assert!(own.connect().await.is_err());

    let report = reconcile("apply").await.unwrap().unwrap();
    assert_eq!(report.replayed["order"], 1);
    assert!(relay.batch_execute("SELECT").await.is_err());

    // A later promotion finds the record.
    promote_again(&own, 3).await;
    assert_eq!(reconcile("apply").await.unwrap(), None);
    let skipped = "SELECT (nextval('descending') < -1000000)::text";
    assert_eq!(text(&own.connect().await.unwrap(), skipped).await, "true");
}
