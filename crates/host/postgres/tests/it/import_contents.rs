//! What an import keeps of its source: row security, settings, text in any encoding, extensions and unlogged tables.

use std::fs;
use std::path::Path;

use dujiang_api::postgres::options::DatabaseOptions;
use dujiang_postgres::dump::{Dump, LoadOptions};
use dujiang_postgres::{Import, Replica};
use tokio_postgres::error::SqlState;

use crate::drift::{run, sqlstate};
use crate::extensions::{BRANCHES, primary_with_extension};
use crate::fixtures::{TTL_LONG_MS, promote};
use crate::import::{
    CLOSE_FENCE, PlainServer, assert_fails, import_from, load, primary_with_roles,
};
use crate::logical::assert_holds;
use crate::support::{Node, set, settings, temp_dir};

/// Two tables in which a customer sees one row. The second belongs to a declared role.
const ACCOUNTS: &str = "
    CREATE ROLE clerk; CREATE ROLE teller; CREATE ROLE web; GRANT CREATE ON SCHEMA public TO teller;
    CREATE TABLE accounts (customer text PRIMARY KEY); INSERT INTO accounts VALUES ('li'), ('wang');
    CREATE TABLE cards AS TABLE accounts; ALTER TABLE cards OWNER TO teller;
    ALTER TABLE accounts ENABLE ROW LEVEL SECURITY; ALTER TABLE cards ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON accounts USING (customer = 'li'); CREATE POLICY own ON cards USING (customer = 'li');
    CREATE VIEW all_accounts WITH (security_invoker) AS TABLE accounts";

/// A change that restricts single roles, its reversal, and the refusal of the import.
const AMBIGUITIES: [(&str, &str, &str); 4] = [
    (
        "CREATE VIEW totals WITH (check_option = local) AS TABLE accounts",
        "DROP VIEW totals",
        "totals pass row security with their owner's rights",
    ),
    (
        "CREATE POLICY staff ON accounts TO teller USING (true)",
        "DROP POLICY staff ON accounts",
        "the policies differ between the roles PUBLIC, teller",
    ),
    (
        "GRANT SELECT (customer) ON accounts TO web",
        "REVOKE SELECT (customer) ON accounts FROM web",
        "the roles web may use only some tables or columns",
    ),
    (
        "GRANT ALL ON ALL TABLES IN SCHEMA public TO web; REVOKE DELETE ON accounts FROM web",
        "REVOKE ALL ON ALL TABLES IN SCHEMA public FROM web",
        "the roles web may use only some tables or columns",
    ),
];

/// Definitions that use times, and mean the same in every time zone.
const ZONE_INDEPENDENT: &str = "
    CREATE TABLE payments (at timestamptz DEFAULT now() CHECK (at > '2020-01-01 00:00+08'), day date, local timestamp);
    CREATE TABLE 流水 (at timestamptz); CREATE TABLE 客户 (id serial, born date);
    CREATE INDEX ON payments (((at AT TIME ZONE 'Asia/Shanghai')::date));
    CREATE VIEW latest AS SELECT max(at), (max(at) AT TIME ZONE 'UTC')::date AS day, date_trunc('day', max(local)) FROM payments;
    CREATE VIEW labels AS SELECT concat(id, born), born::text FROM 客户;
    CREATE FUNCTION oldest() RETURNS date LANGUAGE sql AS 'SELECT min(born)::date FROM public.客户'";

/// Objects whose result depends on the time zone. They build on [`ZONE_INDEPENDENT`].
const ZONE_DEPENDENT: [&str; 20] = [
    "TABLE t (at timestamp DEFAULT now())",
    "TABLE t (at timestamptz DEFAULT current_date)",
    "TABLE t (at timestamptz DEFAULT make_timestamptz(2026, 1, 1, 0, 0, 0))",
    "TABLE t (day date DEFAULT timestamptz '2026-01-01 20:00+00')",
    "TABLE t (at timestamptz, day date, CHECK (at >= day))",
    "DOMAIN opening AS timestamptz CHECK (extract(hour FROM VALUE) >= 9)",
    "VIEW v AS SELECT current_date",
    "VIEW v AS SELECT at::date FROM payments",
    "VIEW v AS SELECT at::text FROM payments",
    "VIEW v AS SELECT to_jsonb(payments) FROM payments",
    "MATERIALIZED VIEW v AS SELECT date_trunc('day', at) FROM payments",
    "TABLE t (at timestamptz); CREATE POLICY p ON t USING (to_char(at, 'D') <> '1')",
    "TABLE t (at timestamptz); CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW WHEN (OLD.at::date < NEW.at::date)
        EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    "TABLE t (at timestamptz, day date); CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.day := NEW.at; RETURN NEW; END';
        CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()",
    "FUNCTION f() RETURNS date LANGUAGE sql AS 'SELECT now()::date'",
    "FUNCTION f(at timestamptz) RETURNS date RETURN at::date",
    "FUNCTION f(at timestamptz) RETURNS date LANGUAGE plpgsql AS 'BEGIN RETURN at; END'",
    "FUNCTION f(seconds bigint) RETURNS date LANGUAGE sql AS 'SELECT to_timestamp(seconds)::date'",
    "FUNCTION f() RETURNS date LANGUAGE sql AS 'SELECT max(at)::date FROM public.PAYMENTS'",
    "FUNCTION f() RETURNS date LANGUAGE sql AS 'SELECT max(at)::date FROM public.流水'",
];

/// The condition that a session sees `count` rows in each relation of [`ACCOUNTS`].
fn sees(count: u32) -> String {
    let counts = ["accounts", "cards", "all_accounts"]
        .map(|name| format!("(SELECT count(*) FROM {name}) = {count}"));
    counts.join(" AND ")
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn dump_keeps_row_security() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;
    let (node, _lease) = Box::pin(primary_with_roles(dir.path())).await;
    let replica = &node.replica;
    let app = node.connect().await.unwrap();
    let source = server.connect("postgres", "copy").await.unwrap();
    let file = server.dir.join("dump.sql");
    let dump = || fs::write(&file, server.output("pg_dump", "--create copy")).unwrap();

    let reporter = "CREATE ROLE reporter; GRANT SELECT ON accounts, cards TO reporter";
    run(&source, &[ACCOUNTS, reporter]).await;
    dump();
    let notes = load(replica, &file, "plain", false).await.unwrap().concat();
    assert!(notes.contains("public.accounts, public.cards"), "{notes}");
    assert_holds(&app, &sees(1)).await;

    for (change, reversal, refusal) in AMBIGUITIES {
        run(&source, &[change]).await;
        dump();
        run(&source, &[reversal]).await;
        assert_fails(load(replica, &file, "refused", true).await, refusal);
        assert_holds(&app, &sees(1)).await;
    }

    let as_owner = LoadOptions {
        replace: true,
        as_owner: true,
        ..LoadOptions::default()
    };
    Box::pin(Dump::new(replica).load(&file, "owner", &as_owner))
        .await
        .unwrap();
    assert_holds(&app, &sees(2)).await;

    // An export comes back as it was.
    Box::pin(Dump::new(replica).export(&file)).await.unwrap();
    load(replica, &file, "export", true).await.unwrap();
    assert_holds(&node.connect().await.unwrap(), &sees(2)).await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn dump_keeps_its_settings_and_never_guesses_a_time_zone() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;
    let (node, _lease) = Box::pin(primary_with_roles(dir.path())).await;
    let replica = &node.replica;
    let source = server.connect("postgres", "copy").await.unwrap();
    let file = server.dir.join("dump.sql");
    let dump = || fs::write(&file, server.output("pg_dump", "--create copy")).unwrap();

    run(&source, &[ZONE_INDEPENDENT]).await;
    dump();
    load(replica, &file, "independent", false).await.unwrap();

    for object in ZONE_DEPENDENT {
        let create = format!(
            "DROP SCHEMA IF EXISTS sales CASCADE; CREATE SCHEMA sales; SET search_path = sales, public; CREATE {object}"
        );
        run(&source, &[&create]).await;
        dump();
        let result = load(replica, &file, "refused", true).await;
        assert!(result.is_err(), "{object}");
        assert_fails(result, "states no time zone");
    }

    let app = node.connect().await.unwrap();
    assert_holds(&app, "to_regnamespace('sales') IS NULL").await;
    run(&app, &["ALTER ROLE CURRENT_USER SET timezone = 'UTC'"]).await;
    load(replica, &file, "chosen", true).await.unwrap();
    assert!(app.batch_execute("SELECT").await.is_err());

    let settings = "ALTER DATABASE copy SET timezone = 'Asia/Shanghai'; ALTER DATABASE copy SET lock_timeout = '77s';
        ALTER ROLE keeper IN DATABASE copy SET search_path = sales, \"A, b\"; GRANT CONNECT ON DATABASE copy TO PUBLIC;
        CREATE MATERIALIZED VIEW sales.days AS SELECT timestamptz '2026-01-01 20:00+00'::date AS day";
    let is_kept =
        "current_setting('TimeZone') = 'Asia/Shanghai' AND current_setting('lock_timeout') = '77s'
        AND current_setting('search_path') = 'sales, \"A, b\"' AND day = '2026-01-02' FROM days";
    run(&source, &[settings]).await;
    dump();
    load(replica, &file, "created", true).await.unwrap();
    let app = node.connect().await.unwrap();
    assert_holds(&app, is_kept).await;

    let warnings = Box::pin(Dump::new(replica).export(&file)).await.unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
    run(&app, &["ALTER ROLE CURRENT_USER RESET ALL"]).await;
    load(replica, &file, "export", true).await.unwrap();
    assert_holds(&node.connect().await.unwrap(), is_kept).await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn imports_need_the_locale_of_their_source() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;
    let (plain, _lease) = Box::pin(primary_with_roles(dir.path())).await;
    let mut settings = settings(dir.path(), "b");
    settings.options.locale = Some("zh-CN".to_owned());
    let chinese = Node::with(settings).await;
    chinese.replica.init().await.unwrap();
    let _lease = Box::pin(promote(&chinese, 1, &set(0, &[]), TTL_LONG_MS)).await;
    chinese.replica.open_admission().await.unwrap();

    let admin = server.connect("postgres", "postgres").await.unwrap();
    let file = server.dir.join("dump.sql");
    let import = import_from(server.address, None, &plain.replica);
    let in_chinese = "`database: { locale: zh-CN, ctype: C.UTF-8 }`";
    for (options, remedy) in [
        ("LOCALE 'C'", "`database: { ctype: C }`"),
        ("LOCALE_PROVIDER icu ICU_LOCALE 'zh-CN'", in_chinese),
    ] {
        let create = format!("CREATE DATABASE shop TEMPLATE template0 {options}");
        run(&admin, &["DROP DATABASE shop WITH (FORCE)", &create]).await;
        let source = server.connect("postgres", "shop").await.unwrap();
        let names =
            "CREATE TABLE names (name text PRIMARY KEY); INSERT INTO names VALUES ('张'), ('李')";
        run(&source, &[names]).await;

        server.output("pg_dump", "--format=custom --file=archive shop");
        server.output("pg_restore", "--create --file=dump.sql archive");
        assert_fails(load(&plain.replica, &file, "refused", true).await, remedy);
        let check = Import::check(&plain.replica, &import.source, true, false);
        assert_fails(Box::pin(check).await, remedy);
    }

    let warnings = load(&chinese.replica, &file, "same", false).await.unwrap();
    assert!(!warnings.concat().contains("ICU"), "{warnings:?}");
    assert_holds(
        &chinese.connect().await.unwrap(),
        "min(name) = '李' FROM names",
    )
    .await;

    Box::pin(Dump::new(&chinese.replica).export(&file))
        .await
        .unwrap();
    assert_fails(
        load(&plain.replica, &file, "refused", true).await,
        in_chinese,
    );
    load(&chinese.replica, &file, "export", true).await.unwrap();
    assert_holds(
        &plain.connect().await.unwrap(),
        "to_regclass('names') IS NULL",
    )
    .await;

    load_in_any_locale(&plain.replica, &file).await;
    let app = plain.connect().await.unwrap();
    assert_holds(&app, "min(name) = '张' FROM names").await;
}

async fn load_in_any_locale(replica: &Replica, file: &Path) {
    let options = LoadOptions {
        replace: true,
        accept_locale: true,
        ..LoadOptions::default()
    };
    let load = Dump::new(replica).load(file, "accepted", &options);
    Box::pin(load).await.unwrap();
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn dump_without_a_locale_loads_only_without_text_or_on_request() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;
    let (node, _lease) = Box::pin(primary_with_roles(dir.path())).await;
    let replica = &node.replica;
    let app = node.connect().await.unwrap();
    let source = server.connect("postgres", "copy").await.unwrap();
    let file = server.dir.join("dump.sql");
    let dump = |args: &str| fs::write(&file, server.output("pg_dump", args)).unwrap();

    let readings = "CREATE EXTENSION citext; CREATE DOMAIN level AS numeric;
        CREATE TABLE readings (id serial PRIMARY KEY, gauge uuid, day date, levels level[], raw bytea);
        INSERT INTO readings DEFAULT VALUES";
    run(&source, &[readings]).await;
    dump("copy");
    load(replica, &file, "numbers", false).await.unwrap();

    for object in [
        "TABLE t (name varchar(9))",
        "TABLE t (names text[])",
        "TABLE t (name public.citext)",
        "TABLE t (document jsonb)",
        "TABLE t (name text) PARTITION BY LIST (name)",
        "TYPE person AS (name text)",
        "VIEW v AS SELECT upper('é')",
        "FUNCTION f() RETURNS boolean RETURN 'a' < 'B'",
    ] {
        let create = format!(
            "DROP SCHEMA IF EXISTS sales CASCADE; CREATE SCHEMA sales; SET search_path = sales; CREATE {object}"
        );
        run(&source, &[&create]).await;
        for args in ["copy", "--inserts copy"] {
            dump(args);
            let result = load(replica, &file, "refused", true).await;
            assert!(result.is_err(), "{object}");
            assert_fails(result, "states no locale");
        }
    }
    let is_unchanged = "count(*) = 1 AND to_regnamespace('sales') IS NULL FROM readings";
    assert_holds(&app, is_unchanged).await;

    load_in_any_locale(replica, &file).await;
    assert_holds(&app, "to_regnamespace('sales') IS NOT NULL").await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn online_import_keeps_row_security() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;
    let (node, _lease) = Box::pin(primary_with_roles(dir.path())).await;
    let replica = &node.replica;
    let import = import_from(server.address, None, replica);
    let source = server.connect("postgres", "shop").await.unwrap();
    let check = |as_owner| Box::pin(Import::check(replica, &import.source, false, as_owner));

    run(&source, &[ACCOUNTS]).await;
    for (change, reversal, refusal) in AMBIGUITIES {
        run(&source, &[change]).await;
        assert_fails(check(false).await, refusal);
        check(true).await.unwrap();
        run(&source, &[reversal]).await;
    }
    let notes = check(false).await.unwrap().concat();
    assert!(notes.contains("public.accounts, public.cards"), "{notes}");

    run(&node.connect_as("dujiang").await.unwrap(), &[CLOSE_FENCE]).await;
    let steps = Import::new(replica, &import);
    Box::pin(steps.copy(false)).await.unwrap();
    Box::pin(steps.compare()).await.unwrap();
    Box::pin(steps.prepare_cutover()).await.unwrap();
    for _ in 0..2 {
        Box::pin(steps.take_over(false)).await.unwrap();
    }
    assert_holds(&node.connect().await.unwrap(), &sees(1)).await;

    // The way back still has every row, and leaves the source as it was.
    Box::pin(steps.check_rollback()).await.unwrap();
    Box::pin(steps.hand_back()).await.unwrap();
    let source = server.connect("postgres", "shop").await.unwrap();
    assert_holds(&source, &sees(2)).await;
    let is_unforced = "NOT relforcerowsecurity FROM pg_class WHERE relname = 'accounts'";
    assert_holds(&source, is_unforced).await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn export_and_replacement_keep_only_what_is_the_applications() {
    let dir = temp_dir();
    let (node, _lease) = Box::pin(primary_with_roles(dir.path())).await;
    let replica = &node.replica;
    let app = node.connect().await.unwrap();
    // The directory of an export must belong to PostgreSQL's user.
    let server = PlainServer::start(dir.path()).await;
    let file = server.dir.join("dump.sql");
    // The test's template has no outbox.
    run(&app, &[dujiang_outbox::SCHEMA]).await;
    let has_outbox = async || {
        Box::pin(Dump::new(replica).export(&file)).await.unwrap();
        fs::read_to_string(&file).unwrap().contains("SCHEMA outbox")
    };

    for (change, reversal) in [
        ("CREATE VIEW late AS TABLE outbox.pending", "DROP VIEW late"),
        ("CREATE TABLE outbox.own ()", "DROP TABLE outbox.own"),
        (
            "CREATE TABLE sent (id uuid REFERENCES outbox.messages)",
            "DROP TABLE sent",
        ),
    ] {
        run(&app, &[change]).await;
        assert!(has_outbox().await, "{change}");
        run(&app, &[reversal]).await;
    }
    assert!(!has_outbox().await);

    run(&app, &["CREATE EXTENSION hstore; CREATE EXTENSION citext"]).await;
    let options = LoadOptions {
        replace: true,
        as_owner: false,
        accept_locale: false,
        declared: DatabaseOptions {
            extensions: ["citext".to_owned()].into(),
            ..DatabaseOptions::default()
        },
    };
    Box::pin(Dump::new(replica).load(&file, "export", &options))
        .await
        .unwrap();
    let app = node.connect().await.unwrap();
    let types = "to_regtype('citext') IS NOT NULL AND to_regtype('hstore') IS NULL";
    assert_holds(&app, types).await;

    // The load has created the outbox again, with its limit.
    let send = |bytes: u32| {
        format!(
            "INSERT INTO outbox.messages (destination, path, headers) VALUES ('shop', '/', jsonb_build_object('a', repeat('a', {bytes})))"
        )
    };
    assert_eq!(sqlstate(&app, &send(16_000)).await, Ok(()));
    let refusal = sqlstate(&app, &send(17_000)).await;
    assert_eq!(refusal, Err(SqlState::PROGRAM_LIMIT_EXCEEDED));
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn imports_convert_encodings_and_create_allowed_extensions() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;
    let (node, _lease) = Box::pin(primary_with_extension(dir.path(), "a")).await;
    let replica = &node.replica;
    let admin = node.connect_as("dujiang").await.unwrap();

    // In GBK, the second byte of 淺 is a backslash.
    let source = server.connect("postgres", "copy").await.unwrap();
    run(&source, &[BRANCHES, "CREATE TABLE 客户 (姓名 text)"]).await;
    for (encoding, name) in [("GBK", "淺n"), ("EUC_CN", "张三"), ("GB18030", "𠮷")] {
        run(
            &source,
            &[&format!(
                "TRUNCATE 客户; INSERT INTO 客户 VALUES ('{name}')"
            )],
        )
        .await;
        server.output(
            "pg_dump",
            &format!("--create -E {encoding} -f dump.sql copy"),
        );

        let file = server.dir.join("dump.sql");
        assert_eq!(
            dujiang_postgres::dump::check(&file).await.unwrap(),
            ["cube", "earthdistance"]
        );
        load(replica, &file, encoding, true).await.unwrap();
        let loaded = format!("姓名 = '{name}' AND id = 1 FROM public.客户, public.leases");
        assert_holds(&admin, &loaded).await;
    }

    let import = import_from(server.address, None, replica);
    let source = server.connect("postgres", "shop").await.unwrap();
    run(&source, &[BRANCHES]).await;
    assert_fails(
        Box::pin(Import::check(replica, &import.source, true, false)).await,
        "public.leases is unlogged",
    );
    run(&source, &["TRUNCATE leases"]).await;
    for (change, undo, expected) in [
        (
            "CREATE OR REPLACE FUNCTION ll_to_earth(float8, float8) RETURNS earth IMMUTABLE LANGUAGE sql AS 'SELECT cube(earth())::earth'",
            "ALTER FUNCTION ll_to_earth SET search_path = public",
            "ll_to_earth depends on the search path",
        ),
        (
            "CREATE EXTENSION bloom",
            "DROP EXTENSION bloom",
            "bloom is not allowed in this zone",
        ),
        (
            "ALTER EXTENSION cube ADD TABLE branches",
            "ALTER EXTENSION cube DROP TABLE branches",
            "public.branches belongs to an extension",
        ),
        // Planning any query on this table would run the owner's function as the superuser, and fail.
        (
            "CREATE TABLE datums AS SELECT 1 AS id; ALTER EXTENSION cube ADD TABLE datums;
             CREATE FUNCTION trap() RETURNS int IMMUTABLE RETURN 1; CREATE INDEX ON datums ((id + trap()));
             CREATE OR REPLACE FUNCTION trap() RETURNS int IMMUTABLE RETURN 1 / 0",
            "DROP FUNCTION trap CASCADE; ALTER EXTENSION cube DROP TABLE datums; DROP TABLE datums",
            "public.datums belongs to an extension",
        ),
    ] {
        run(&source, &[change]).await;
        assert_fails(
            Box::pin(Import::check(replica, &import.source, true, false)).await,
            expected,
        );
        run(&source, &[undo]).await;
    }

    run(&admin, &[CLOSE_FENCE]).await;
    let steps = Import::new(replica, &import);
    Box::pin(steps.copy(true)).await.unwrap();
    Box::pin(steps.compare()).await.unwrap();
    assert_holds(
        &admin,
        "id = -1 AND NOT EXISTS (TABLE public.leases) FROM public.branches",
    )
    .await;
}
