//! Tests of the migrations and the function files, with PostgreSQL's catalog as the oracle.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use axum::Router;
use dujiang_api::unit::migration::{Migration, SQL_BYTES_MAX};
use dujiang_database::schema::{SchemaDrift, SchemaState, checksum};
use dujiang_sdk::testing::DATABASE;
use dujiang_sdk::{Application, Failure, Message, MessageOutcome, Transaction, Unit};
use tokio_postgres::Client;

use crate::support::{World, fresh_key};

/// The number of the last migration that version 0.1 has.
const LAST_OF_VERSION_0_1: usize = 12;

/// Each function and view of the bank, with its definition and the transaction that wrote the definition.
const CATALOG: &str = "
    SELECT oid::regprocedure::text, pg_get_functiondef(oid), xmin::text FROM pg_proc
    WHERE pronamespace = 'public'::regnamespace AND proname NOT LIKE 'dujiang%'
    UNION ALL
    SELECT relname::text, pg_get_viewdef(ev_class), pg_rewrite.xmin::text FROM pg_rewrite JOIN pg_class ON pg_class.oid = ev_class
    WHERE relnamespace = 'public'::regnamespace";

/// An application that creates the schema of version 0.1, and serves no requests.
struct Released;

impl Application for Released {
    const NAME: &'static str = "bank";

    fn migrations(&self) -> &'static [dujiang_sdk::Migration] {
        &dujiang_bank::migrations()[..LAST_OF_VERSION_0_1]
    }

    fn unit_routes(&self) -> Router {
        Router::new()
    }

    fn openapi(&self) -> utoipa::openapi::OpenApi {
        utoipa::openapi::OpenApi::default()
    }

    async fn receive(&self, _: &Transaction, _: &Unit, _: &Message) -> Result<(), Failure> {
        Err(Failure::internal("not served"))
    }

    async fn settle(
        &self,
        _: &Transaction,
        _: &Message,
        _: &MessageOutcome,
    ) -> Result<(), Failure> {
        Err(Failure::internal("not served"))
    }
}

/// The `.sql` files of a directory, in the order of their names.
fn sql_files(dir: &Path) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for entry in dir.read_dir().unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "sql") {
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            files.insert(name, std::fs::read_to_string(path).unwrap());
        }
    }
    files
}

/// The migration files that the bank exports for `dujiang db migrate`.
fn exported_migrations() -> Vec<Migration> {
    let dir = tempfile::tempdir().unwrap();
    let status = Command::new(env!("CARGO_BIN_EXE_dujiang-bank"))
        .arg("migrations")
        .arg(dir.path())
        .status();
    assert!(status.unwrap().success());

    sql_files(dir.path())
        .into_iter()
        .map(|(name, sql)| Migration::from_file(&name, sql).unwrap())
        .collect()
}

/// Applies the migrations that the platform considers pending, with the same statements that an agent uses.
async fn migrate(admin: &Client, desired: &[Migration]) {
    let sql = "SELECT version::bigint, encode(checksum, 'hex') FROM dujiang_migrations WHERE component = 'bank'";
    let rows = admin.query(sql, &[]).await.unwrap();
    let state = SchemaState {
        applied: rows.iter().map(|row| (row.get(0), row.get(1))).collect(),
        ..SchemaState::default()
    };
    let drift = SchemaDrift::of(&state, desired);
    assert!(drift.edited.is_empty(), "{drift:?}");

    for migration in desired
        .iter()
        .filter(|migration| drift.pending.contains(&migration.version))
    {
        let statements = if migration.is_transactional() {
            migration.sql.as_str()
        } else {
            admin.batch_execute(&migration.sql).await.unwrap();
            "SELECT"
        };

        let sql = format!(
            "BEGIN; SET LOCAL ROLE {DATABASE}; SET LOCAL search_path = public;
            DO $block$ BEGIN EXECUTE $migration${statements}$migration$; END $block$;
            INSERT INTO dujiang_migrations (component, version, checksum) VALUES ('bank', {}, decode('{}', 'hex'));
            COMMIT",
            migration.version,
            checksum(migration)
        );
        admin.batch_execute(&sql).await.unwrap();
    }
}

/// One column of [`CATALOG`], by the name of the function or view.
async fn catalog(admin: &Client, column: usize) -> BTreeMap<String, String> {
    let rows = admin.query(CATALOG, &[]).await.unwrap();
    rows.iter()
        .map(|row| (row.get(0), row.get(column)))
        .collect()
}

#[test]
fn writes_every_file_of_the_source_tree() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut exported = exported_migrations();

    let bytes: usize = exported.iter().map(|migration| migration.sql.len()).sum();
    assert!(
        bytes <= SQL_BYTES_MAX,
        "a MigrationSet cannot hold {bytes} bytes"
    );

    let functions = exported.pop().unwrap().sql;
    for (name, text) in sql_files(&source.join("functions")) {
        assert!(functions.contains(&text), "src/schema.rs omits {name}");
    }

    let frozen: Vec<Migration> = sql_files(&source.join("migrations"))
        .into_iter()
        .map(|(name, sql)| Migration::from_file(&name, sql).unwrap())
        .collect();
    assert_eq!(exported, frozen);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn stored_payment_files_keep_their_text() {
    let world = World::stopped(1).await;
    world.units[0].bank.open_as(&Released).await;
    let admin = world.units[0].postgres.admin().await;
    let declaration = |encoding| format!("<?xml version=\"1.0\" encoding=\"{encoding}\"?>");
    let files: [(&str, &[u8], &str); 4] = [
        ("ISO-8859-1", b"M\xfcller", "Müller"),
        ("gb2312", b"\xb9\xa4\xd7\xca", "工资"),
        ("GBK", "工资".as_bytes(), "工资"),
        ("Big5", b"\xa4\x75\xb8\xea", "工資"),
    ];
    for (encoding, bytes, _) in files {
        let content = [declaration(encoding).as_bytes(), bytes].concat();
        let store = "INSERT INTO scheduled_files VALUES ('a', $1, $2, '{}', '2099-01-01')";
        admin.execute(store, &[&encoding, &content]).await.unwrap();
    }

    migrate(&admin, &exported_migrations()).await;
    for (encoding, _, text) in files {
        let read =
            "SELECT convert_from(content, 'UTF8') FROM scheduled_files WHERE message_id = $1";
        let stored: String = admin.query_one(read, &[&encoding]).await.unwrap().get(0);
        assert_eq!(stored, format!("\u{feff}{}{text}", declaration(encoding)));
    }
}

#[tokio::test]
async fn database_of_version_0_1_gets_the_functions_of_a_new_database() {
    let mut world = World::stopped(2).await;
    world.units[0].bank.open_as(&Released).await;
    let old = world.units[0].postgres.admin().await;
    let account = "000010000000000017";
    let history = format!(
        "INSERT INTO customers (customer, name) VALUES ('early', 'Li Bing');
        INSERT INTO accounts (account, customer, currency, limit_minor) VALUES ('{account}', 'early', 'CNY', 0);
        SELECT post_pair(jsonb_populate_record(NULL::postings, jsonb_build_object('posting', gen_random_uuid(), 'kind', 'correction',
            'state', 'completed', 'account', '{account}', 'amount_minor', 700, 'currency', 'CNY', 'text', '')),
            'cash', '{account}', '0001/0001/100101')"
    );
    old.batch_execute(&history).await.unwrap();

    migrate(&old, &exported_migrations()).await;
    for unit in &mut world.units {
        unit.bank.start().await;
    }

    let payer = world.account(0, 1_000, 0).await;
    let payee = world.account(0, 0, 0).await;
    assert_eq!(
        world
            .transfer(&fresh_key(), &payer, &payee, 300)
            .await
            .status,
        201
    );
    let sum = old
        .query_one("SELECT sum(balance_minor)::bigint FROM accounts", &[])
        .await;
    assert_eq!(sum.unwrap().get::<_, i64>(0), 1_700);

    // The ledger keeps its format until it is converted.
    let inline = "SELECT FROM postings WHERE account_balance IS NOT NULL";
    assert_eq!(old.execute(inline, &[]).await.unwrap(), 0);
    world.units[0].bank.convert(&[], 0).await;
    assert_eq!(old.execute(inline, &[]).await.unwrap(), 2);

    world.account(1, 0, 0).await;
    let new = world.units[1].postgres.admin().await;
    assert_eq!(catalog(&old, 1).await, catalog(&new, 1).await);

    // The last migration has written every definition, so no current definition is left in a frozen file.
    let sql = "SELECT xmin::text FROM dujiang_migrations WHERE component = 'bank' ORDER BY version DESC LIMIT 1";
    let last: String = old.query_one(sql, &[]).await.unwrap().get(0);
    for (name, transaction) in catalog(&old, 2).await {
        assert_eq!(transaction, last, "define {name} in functions/");
    }
}

#[tokio::test]
async fn edited_function_is_applied_again_and_survives_the_older_program() {
    let mut world = World::new(1).await;
    world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    let fees_are_activity = async || -> bool {
        let row = admin
            .query_one("SELECT is_customer_activity('fee')", &[])
            .await;
        row.unwrap().get(0)
    };
    assert!(fees_are_activity().await);

    let mut edited = exported_migrations();
    let functions = edited.last_mut().unwrap();
    let text = functions.sql.replace(
        "kind NOT IN ('interest',",
        "kind NOT IN ('fee', 'interest',",
    );
    functions.sql = format!("-- dujiang: replaces {}\n{text}", functions.version);
    functions.version += 1;
    migrate(&admin, &edited).await;
    assert!(!fees_are_activity().await);

    world.units[0].bank.stop().await;
    world.units[0].bank.start().await;
    migrate(&admin, &exported_migrations()).await;
    world.account(0, 100, 0).await;
    assert!(!fees_are_activity().await);
}

#[tokio::test]
async fn names_of_masks_are_inlined() {
    let world = World::new(1).await;
    world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;

    let named = "is_bank_managed(blocks), is_customer_operated(blocks), blocks & direction_bits() | restricted_bit()";
    let plain = "blocks & 3::smallint = 3::smallint, blocks & 3::smallint = 0, blocks & 3::smallint | 4::smallint";
    let mut outputs = Vec::new();
    for columns in [named, plain] {
        let explain = format!("EXPLAIN (VERBOSE, COSTS OFF) SELECT {columns} FROM accounts");
        let plan = admin.query(&explain, &[]).await.unwrap();
        outputs.push(plan[1].get::<_, String>(0));
    }
    assert_eq!(outputs[0], outputs[1]);
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn filters_of_accounts_need_no_sequential_scan() {
    let world = World::new(1).await;
    world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    admin
        .batch_execute("SET enable_seqscan = off")
        .await
        .unwrap();

    for source in [
        "preloaded_imports",
        "fenced_imports",
        "products_with_conditions",
    ] {
        let explain = format!("EXPLAIN SELECT * FROM {source}");
        let plan = admin.query(&explain, &[]).await.unwrap();
        let top_node: &str = plan[0].get(0);
        assert!(!top_node.contains("Seq Scan"), "{source}: {top_node}");
    }
}
