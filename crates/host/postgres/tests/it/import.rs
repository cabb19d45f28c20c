//! Imports from, and exports to, a server that knows nothing of the platform. Its own `pg_dump` and psql are the oracles.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use dujiang_api::application::workload::Connector;
use dujiang_api::postgres::options::DatabaseOptions;
use dujiang_api::unit::import::{
    DatabaseImport, DatabaseImportSource, DatabaseImportStage, ExternalDatabase,
    ExternalDatabaseTls,
};
use dujiang_database::replication::ReplicationState;
use dujiang_postgres::dump::{Dump, LoadOptions};
use dujiang_postgres::{
    DivergenceMonitor, Import, Installation, LogicalReplication, PostgresError, Replica,
};
use dujiang_service::ports::free_address;
use dujiang_types::Epoch;
use nix::sys::signal::Signal;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};

use crate::drift::{run, sqlstate, wait_until};
use crate::fixtures::{Renewal, TTL_LONG_MS, node_with, promote, send};
use crate::logical::assert_holds;
use crate::support::{Node, set, settings, temp_dir, wait_for};

/// The password on the test's source server, with the characters that a password file must escape.
const PASSWORD: &str = "a:b\\c d";
pub(crate) const CLOSE_FENCE: &str =
    "DELETE FROM dujiang.slots; INSERT INTO dujiang.slots VALUES (true, 1, '{}', '{}')";
/// A plain dump states no time zone, and the view `daily_writes` depends on the zone.
const CHOOSE_ZONE: &str = "ALTER ROLE CURRENT_USER SET timezone = 'UTC'";
const SLOT_EXISTS: &str =
    "EXISTS (SELECT FROM pg_replication_slots WHERE confirmed_flush_lsn IS NOT NULL)";
const IS_RELEASED: &str =
    "NOT EXISTS (TABLE pg_replication_slots) AND NOT EXISTS (TABLE pg_publication)
    AND NOT EXISTS (TABLE pg_event_trigger) AND to_regnamespace('dujiang') IS NULL";

/// SQL that creates roles and privileges for the import tests. `clerk` may use what `PUBLIC` may, except the two
/// private routines.
const PUBLIC_PRIVILEGES: &str = "
    CREATE ROLE clerk; CREATE ROLE teller;
    CREATE TABLE journal (id serial PRIMARY KEY, amt int);
    CREATE FUNCTION post(a int) RETURNS int SECURITY DEFINER LANGUAGE sql
        AS 'INSERT INTO public.journal (amt) VALUES (a) RETURNING id';
    CREATE FUNCTION erase() RETURNS void SECURITY DEFINER LANGUAGE sql AS 'DELETE FROM public.journal';
    CREATE PROCEDURE correct(a int) SECURITY DEFINER LANGUAGE sql AS 'UPDATE public.journal SET amt = a';
    REVOKE ALL ON ROUTINE erase, correct FROM PUBLIC; GRANT EXECUTE ON PROCEDURE correct TO teller;
    CREATE TABLE notes (id serial PRIMARY KEY); GRANT INSERT ON notes TO PUBLIC; GRANT USAGE ON notes_id_seq TO PUBLIC;
    CREATE TABLE drafts (id int PRIMARY KEY); ALTER TABLE drafts OWNER TO teller; GRANT UPDATE (id) ON drafts TO clerk;
    GRANT CREATE ON SCHEMA public TO teller";

/// A server whose database `shop` has every kind of object.
pub(crate) struct PlainServer {
    installation: Installation,
    pub(crate) dir: PathBuf,
    pub(crate) address: SocketAddr,
    process: Option<Child>,
}

impl PlainServer {
    pub(crate) async fn start(parent: &Path) -> Self {
        let mut server = Self {
            installation: Installation::find().unwrap(),
            dir: parent.join("plain"),
            address: free_address(),
            process: None,
        };
        let password = server.dir.join("password");
        server.installation.create_dir(&server.dir).unwrap();
        fs::write(&password, PASSWORD).unwrap();
        server.installation.chown(&password).unwrap();
        server.output(
            "initdb",
            "--no-sync -U postgres -A scram-sha-256 --pwfile=password -E UTF8 --locale=C.UTF-8 data",
        );

        server.output(
            "/usr/bin/openssl",
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout data/server.key -out data/server.crt \
             -subj /CN=plain -addext subjectAltName=DNS:plain.example -addext basicConstraints=CA:FALSE",
        );

        let options = format!(
            "-D data -F --ssl=on -h {} --unix-socket-directories= --wal-level=logical --max-prepared-transactions=2 --shared-buffers=16MB --log-min-messages=panic",
            server.address.ip()
        );
        server.process = Some(server.command("postgres", &options).spawn().unwrap());
        wait_for("the plain server", || {
            server
                .command("pg_isready", "-q")
                .status()
                .unwrap()
                .success()
        })
        .await;

        let owner = format!("CREATE ROLE keeper LOGIN PASSWORD '{PASSWORD}'");
        let admin = server.connect("postgres", "postgres").await.unwrap();
        run(
            &admin,
            &[
                &owner,
                "CREATE DATABASE shop OWNER keeper",
                "CREATE DATABASE copy OWNER keeper",
            ],
        )
        .await;
        let keeper = server.connect("keeper", "shop").await.unwrap();
        run(
            &keeper,
            &[
                include_str!("every_object.sql"),
                "SELECT public.record_write(1)",
            ],
        )
        .await;

        server
    }

    fn command(&self, program: &str, args: &str) -> Command {
        let mut command = Command::new(self.installation.path(program));
        command
            .args(args.split(' '))
            .current_dir(&self.dir)
            .env("PGHOST", self.address.ip().to_string())
            .env("PGPORT", self.address.port().to_string())
            .env("PGUSER", "postgres")
            .env("PGPASSWORD", PASSWORD);
        if let Some(user) = self.installation.user() {
            command.uid(user.uid).gid(user.gid);
        }
        command
    }

    fn tls(&self, hostname: &str) -> ExternalDatabaseTls {
        ExternalDatabaseTls {
            hostname: hostname.to_owned(),
            ca_certificate: fs::read_to_string(self.dir.join("data/server.crt")).unwrap(),
        }
    }

    pub(crate) fn output(&self, program: &str, args: &str) -> String {
        let output = self.command(program, args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub(crate) async fn connect(
        &self,
        user: &str,
        database: &str,
    ) -> Result<Client, tokio_postgres::Error> {
        let mut config = Config::new();
        config
            .hostaddr(self.address.ip())
            .port(self.address.port())
            .user(user)
            .password(PASSWORD)
            .dbname(database);
        let (client, connection) = config.connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

impl Drop for PlainServer {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            send(process.id().cast_signed(), Signal::SIGQUIT);
            let _ = process.wait();
        }
    }
}

async fn node_with_sidecars(dir: &Path) -> Node {
    let mut settings = settings(dir, "a");
    settings.connector = Connector::Sidecar;
    Box::pin(node_with(settings)).await
}

pub(crate) fn import_from(
    address: SocketAddr,
    tls: Option<ExternalDatabaseTls>,
    replica: &Replica,
) -> DatabaseImport {
    let database = ExternalDatabase {
        address,
        name: "shop".to_owned(),
        user: "postgres".to_owned(),
        tls,
    };
    let settings = replica.settings();
    let key = settings.keyring().import_keys(&settings.unit).active();
    let encrypted_password = key.encrypt(&database.password_context(), PASSWORD).unwrap();

    DatabaseImport {
        id: "dujiang_test".to_owned(),
        source: DatabaseImportSource {
            database,
            encrypted_password,
        },
        epoch: Epoch(1),
        stage: DatabaseImportStage::Copying,
    }
}

#[track_caller]
pub(crate) fn assert_fails<T: std::fmt::Debug>(result: Result<T, PostgresError>, expected: &str) {
    let error = result.unwrap_err().chain();
    assert!(error.contains(expected), "{error}");
}

pub(crate) async fn load(
    replica: &Replica,
    file: &Path,
    token: &str,
    replace: bool,
) -> Result<Vec<String>, PostgresError> {
    let options = LoadOptions {
        replace,
        ..LoadOptions::default()
    };
    Box::pin(Dump::new(replica).load(file, token, &options)).await
}

async fn assert_writes(client: &Client, count: u32) {
    assert_holds(client, &format!("count(*) = {count} FROM public.writes")).await;
    assert_holds(client, "NOT EXISTS (SELECT FROM public.violations())").await;
}

/// Runs an import's copy while the source keeps inserting into a table without a key. A commit that is in both the
/// snapshot and the slot would show there as a surplus row.
async fn copy_during_writes(replica: &Replica, import: &DatabaseImport, source: &Client) {
    run(source, &["CREATE TABLE ticks (at timestamptz)"]).await;
    let write = async {
        while source
            .batch_execute("INSERT INTO ticks SELECT now() FROM pg_sleep(0.005)")
            .await
            .is_ok()
        {}
    };

    tokio::select! {
        copied = Box::pin(Import::new(replica, import).copy(false)) => drop(copied.unwrap()),
        () = write => panic!("the source has rejected a write"),
    }
}

#[tokio::test]
async fn online_import_and_its_rollback_keep_every_write() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;
    let node = node_with_sidecars(dir.path()).await;
    let _lease = Box::pin(promote(&node, 1, &set(0, &[]), TTL_LONG_MS)).await;
    let replica = &node.replica;
    replica.open_admission().await.unwrap();
    let admin = node.connect_as("dujiang").await.unwrap();
    let mut import = import_from(server.address, Some(server.tls("plain.example")), replica);

    let unreachable = import_from(free_address(), None, replica).source;
    assert_fails(
        Box::pin(Import::check(replica, &unreachable, false, false)).await,
        "cannot connect to the source",
    );
    let source = server.connect("postgres", "shop").await.unwrap();
    run(&source, &["CREATE EXTENSION dblink"]).await;
    assert_fails(
        Box::pin(Import::check(replica, &import.source, false, false)).await,
        "extension dblink is not available",
    );
    run(&source, &["DROP EXTENSION dblink"]).await;
    Box::pin(Import::check(replica, &import.source, false, false))
        .await
        .unwrap();
    assert_holds(&source, IS_RELEASED).await;

    // An import that ends during the initial copy has a slot, but no subscription.
    run(&admin, &[CLOSE_FENCE]).await;
    tokio::select! {
        copied = Box::pin(Import::new(replica, &import).copy(false)) => drop(copied.unwrap()),
        () = wait_until(&source, SLOT_EXISTS) => {}
    }
    let stage = Box::pin(Import::new(replica, &import).recover())
        .await
        .unwrap();
    assert_eq!(stage, DatabaseImportStage::Abandoned);
    Box::pin(Import::new(replica, &import).release_source())
        .await
        .unwrap();
    assert_holds(&source, IS_RELEASED).await;

    let keeper = server.connect("keeper", "shop").await.unwrap();
    Box::pin(copy_during_writes(replica, &import, &keeper)).await;
    let steps = Import::new(replica, &import);
    Box::pin(steps.compare()).await.unwrap();
    Box::pin(steps.prepare_cutover()).await.unwrap();
    run(&keeper, &["SELECT record_write(2)"]).await;
    Box::pin(steps.take_over(false)).await.unwrap();
    import.stage = Box::pin(steps.recover()).await.unwrap();
    assert_eq!(import.stage, DatabaseImportStage::Switched);

    assert!(keeper.batch_execute("SELECT").await.is_err());
    assert!(server.connect("keeper", "shop").await.is_err());
    let source = server.connect("postgres", "shop").await.unwrap();
    assert_eq!(
        sqlstate(&source, "SELECT record_write(9)").await,
        Err(SqlState::READ_ONLY_SQL_TRANSACTION)
    );

    let app = node.connect().await.unwrap();
    assert_holds(
        &app,
        "current_setting('TimeZone') = 'Asia/Shanghai' AND NOT EXISTS (TABLE outbox.messages)",
    )
    .await;
    run(&app, &["SELECT record_write(3)"]).await;
    assert_writes(&app, 3).await;

    // The copy of the slot stands for an agent that is killed before it has advanced the slot.
    run(
        &admin,
        &["SELECT pg_copy_logical_replication_slot('_transfer', 'before')"],
    )
    .await;
    let reverse = Box::pin(Import::new(replica, &import).reverse_replication())
        .await
        .unwrap();
    Box::pin(reverse.replay()).await.unwrap();
    let drop_slot = "SELECT pg_drop_replication_slot('_transfer')";
    run(
        &admin,
        &[
            drop_slot,
            "SELECT pg_copy_logical_replication_slot('before', '_transfer')",
        ],
    )
    .await;
    Box::pin(reverse.replay()).await.unwrap();
    assert_holds(&source, "count(*) = 3 FROM writes").await;
    assert_holds(
        &source,
        "ARRAY(SELECT violations()) = '{identity,countdown}'",
    )
    .await;

    // A failover loses the slot.
    run(&admin, &[drop_slot]).await;
    run(&app, &["SELECT record_write(4)"]).await;
    Box::pin(Import::new(replica, &import).hand_back())
        .await
        .unwrap();
    import.stage = DatabaseImportStage::RolledBack;
    Box::pin(Import::new(replica, &import).release_source())
        .await
        .unwrap();

    let keeper = server.connect("keeper", "shop").await.unwrap();
    run(&keeper, &["SELECT record_write(5)"]).await;
    assert_writes(&keeper, 5).await;
    assert_holds(&keeper, IS_RELEASED).await;
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn diverged_import_is_reported_and_discarding_it_restores_the_unit() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;
    let node = node_with_sidecars(dir.path()).await;
    let _lease = Box::pin(promote(&node, 1, &set(0, &[]), TTL_LONG_MS)).await;
    let replica = &node.replica;
    replica.open_admission().await.unwrap();
    let admin = node.connect_as("dujiang").await.unwrap();

    let impostor = import_from(server.address, Some(server.tls("other.example")), replica);
    assert_fails(
        Box::pin(Import::check(replica, &impostor.source, true, false)).await,
        "certificate",
    );

    let earlier = "CREATE TABLE earlier AS SELECT 7 AS id; ALTER ROLE CURRENT_USER SET timezone = 'Asia/Tokyo'";
    run(&node.connect().await.unwrap(), &[earlier]).await;
    let import = import_from(server.address, None, replica);
    Box::pin(Import::check(replica, &import.source, true, false))
        .await
        .unwrap();
    run(&admin, &[CLOSE_FENCE]).await;
    Box::pin(Import::new(replica, &import).copy(true))
        .await
        .unwrap();
    LogicalReplication::new(replica).publish().await.unwrap();
    Box::pin(Import::new(replica, &import).prepare_cutover())
        .await
        .unwrap();

    let keeper = server.connect("keeper", "shop").await.unwrap();
    run(&keeper, &["SELECT lo_create(7)"]).await;
    let status = Box::pin(Import::new(replica, &import).status(&mut DivergenceMonitor::default()))
        .await
        .unwrap();
    assert_eq!(status.state, ReplicationState::Diverged);
    assert_fails(
        Box::pin(Import::new(replica, &import).prepare_cutover()).await,
        "large objects",
    );
    run(&keeper, &["SELECT lo_unlink(7)"]).await;

    for _ in 0..2 {
        Box::pin(Import::new(replica, &import).take_over(false))
            .await
            .unwrap();
    }

    let source = server.connect("postgres", "shop").await.unwrap();
    run(
        &source,
        &["SET default_transaction_read_only = off; SET session_replication_role = replica"],
    )
    .await;
    for write in ["DELETE FROM works", "TRUNCATE closed_alarms"] {
        assert_eq!(
            sqlstate(&source, write).await,
            Err(SqlState::READ_ONLY_SQL_TRANSACTION)
        );
    }

    let unpublished = "ALTER PUBLICATION _transfer DROP TABLE public.remarks; INSERT INTO public.remarks VALUES (9);
        ALTER PUBLICATION _transfer ADD TABLE public.remarks";
    run(&admin, &["SET synchronous_commit = local", unpublished]).await;
    for (change, expected) in [
        ("DELETE FROM public.remarks", "row is missing"),
        ("DROP TABLE public.open_alarms", "dropped"),
        (
            "SELECT lo_create(7); ALTER LARGE OBJECT 7 OWNER TO app",
            "large objects",
        ),
        ("TRUNCATE public.closed_alarms", "truncated"),
    ] {
        run(&admin, &[change]).await;
        let reverse = Box::pin(Import::new(replica, &import).reverse_replication())
            .await
            .unwrap();
        assert_fails(Box::pin(reverse.replay()).await, expected);
    }

    let forced = "ALTER TABLE works DISABLE TRIGGER dujiang_seal; INSERT INTO works VALUES (9);
        ALTER TABLE works ENABLE ALWAYS TRIGGER dujiang_seal";
    run(&source, &[forced]).await;
    assert_fails(
        Box::pin(Import::new(replica, &import).check_rollback()).await,
        "commits of its own",
    );

    Box::pin(Import::new(replica, &import).discard())
        .await
        .unwrap();
    assert_holds(
        &node.connect().await.unwrap(),
        "id = 7 AND to_regclass('works') IS NULL AND current_setting('TimeZone') = 'Asia/Tokyo' FROM earlier",
    ).await;
}

#[tokio::test]
async fn dump_loads_whole_or_not_at_all_and_returns_to_a_plain_server() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;
    let node = node_with_sidecars(dir.path()).await;
    let _lease = Box::pin(promote(&node, 1, &set(0, &[]), TTL_LONG_MS)).await;
    let replica = &node.replica;
    replica.open_admission().await.unwrap();

    let source = server.connect("keeper", "shop").await.unwrap();
    run(&source, &["SELECT lo_from_bytea(7, 'weir')"]).await;
    let dump = server.output("pg_dump", "--create shop");
    let file = server.dir.join("dump.sql");
    fs::write(&file, &dump).unwrap();
    run(&node.connect().await.unwrap(), &[CHOOSE_ZONE]).await;
    load(replica, &file, "first", false).await.unwrap();
    assert_fails(load(replica, &file, "second", false).await, "is not empty");

    // The first is cut after the COMMIT that follows the large objects.
    for (text, expected) in [
        (dump.split_once("\nCREATE TRIGGER").unwrap().0, "truncated"),
        ("\\! id\n", "psql command"),
        ("commit and chain;\n", "transaction commands"),
        ("ROLLBACK;\n", "transaction commands"),
        ("CREATE SCHEMA public; SELECT 1;\n", "several statements"),
        ("CREATE EXTENSION absent;\n", "trusted extensions"),
        (
            "RESET ROLE;\nSELECT pg_read_file('PG_VERSION');\n",
            "permission denied",
        ),
        (
            "RESET ROLE;\nCOPY (SELECT) TO PROGRAM 'id';\n",
            "external program",
        ),
    ] {
        fs::write(&file, text).unwrap();
        assert_fails(load(replica, &file, "second", true).await, expected);
    }
    assert!(Dump::new(replica).has_loaded("first").await.unwrap());
    assert!(!Dump::new(replica).has_loaded("second").await.unwrap());

    run(&node.connect().await.unwrap(), &["SELECT record_write(2)"]).await;
    Box::pin(Dump::new(replica).export(&file)).await.unwrap();
    server.installation.chown(&file).unwrap();
    server.output("psql", "-X -v ON_ERROR_STOP=1 -U keeper -f dump.sql copy");

    let copy = server.connect("keeper", "copy").await.unwrap();
    assert_writes(&copy, 2).await;
    assert_holds(&copy, "NOT has_table_privilege('history', 'UPDATE')").await;
    assert_holds(
        &copy,
        "lo_get(7) = 'weir' AND to_regnamespace('outbox') IS NULL",
    )
    .await;
    load(replica, &file, "third", true).await.unwrap();
}

/// A primary whose application declares the roles of [`PUBLIC_PRIVILEGES`].
pub(crate) async fn primary_with_roles(dir: &Path) -> (Node, Renewal) {
    let node = node_with_sidecars(dir).await;
    let lease = Box::pin(promote(&node, 1, &set(0, &[]), TTL_LONG_MS)).await;
    node.replica.open_admission().await.unwrap();

    let options = DatabaseOptions {
        roles: ["clerk", "teller"].map(str::to_owned).into(),
        ..DatabaseOptions::default()
    };
    node.replica.apply_options(&options).await.unwrap();
    (node, lease)
}

/// Checks the privileges of [`PUBLIC_PRIVILEGES`] by using them.
async fn assert_declared_privileges(client: &Client) {
    let denied = Err(SqlState::INSUFFICIENT_PRIVILEGE);
    for (role, statement, expected) in [
        ("clerk", "SELECT post(5)", &Ok(())),
        ("clerk", "INSERT INTO notes DEFAULT VALUES", &Ok(())),
        ("clerk", "DELETE FROM notes", &denied),
        ("clerk", "SELECT erase()", &denied),
        ("clerk", "CALL correct(1)", &denied),
        ("teller", "CALL correct(1)", &Ok(())),
    ] {
        let outcome = sqlstate(client, &format!("SET LOCAL ROLE {role}; {statement}")).await;
        assert_eq!(&outcome, expected, "{role}: {statement}");
    }
}

#[tokio::test]
async fn declared_roles_keep_exactly_their_privileges() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;
    let source = server.connect("postgres", "shop").await.unwrap();
    run(&source, &[PUBLIC_PRIVILEGES]).await;
    assert_declared_privileges(&source).await;

    let (node, _lease) = Box::pin(primary_with_roles(dir.path())).await;
    let replica = &node.replica;
    let file = server.dir.join("dump.sql");
    fs::write(&file, server.output("pg_dump", "--create shop")).unwrap();
    run(&node.connect().await.unwrap(), &[CHOOSE_ZONE]).await;
    load(replica, &file, "dump", false).await.unwrap();
    assert_declared_privileges(&node.connect().await.unwrap()).await;
    let reader = node.connect_as("dujiang_readonly").await.unwrap();
    assert_holds(
        &reader,
        "NOT has_function_privilege('post(int)', 'EXECUTE')",
    )
    .await;

    Box::pin(Dump::new(replica).export(&file)).await.unwrap();
    load(replica, &file, "export", true).await.unwrap();
    assert_declared_privileges(&node.connect().await.unwrap()).await;

    let import = import_from(server.address, None, replica);
    let indirect = "CREATE ROLE staff ROLE clerk; GRANT SELECT ON journal TO staff";
    run(&source, &[indirect]).await;
    assert_fails(
        Box::pin(Import::check(replica, &import.source, true, false)).await,
        "the role clerk has SELECT ON table public.journal only through another role",
    );
    let direct = "GRANT SELECT ON journal TO clerk; CREATE EXTENSION hstore VERSION '1.4'";
    run(&source, &[direct]).await;
    assert_fails(
        Box::pin(Import::check(replica, &import.source, true, false)).await,
        "the roles staff may use only some tables",
    );
    run(&source, &["REVOKE SELECT ON journal FROM staff"]).await;
    let settings =
        "ALTER DATABASE shop SET shop.branch = 7; ALTER DATABASE shop SET lock_timeout = '77s'";
    run(&source, &[settings]).await;
    assert_fails(
        Box::pin(Import::check(replica, &import.source, true, false)).await,
        "these settings cannot be copied: shop.branch;",
    );
    run(&source, &["ALTER DATABASE shop RESET shop.branch"]).await;
    Box::pin(Import::check(replica, &import.source, true, false))
        .await
        .unwrap();

    let admin = node.connect_as("dujiang").await.unwrap();
    run(&admin, &[CLOSE_FENCE]).await;
    Box::pin(Import::new(replica, &import).copy(true))
        .await
        .unwrap();
    assert_holds(
        &admin,
        "extversion = '1.4' AND EXISTS (SELECT FROM pg_db_role_setting WHERE 'lock_timeout=77s' = ANY (setconfig))
         FROM pg_extension WHERE extname = 'hstore'",
    )
    .await;
    for (change, reversal, expected) in [
        (
            "REVOKE EXECUTE ON FUNCTION public.post FROM clerk",
            "GRANT EXECUTE ON FUNCTION public.post TO clerk",
            "the role clerk has lost EXECUTE ON function public.post(integer)",
        ),
        (
            "GRANT UPDATE (amt) ON public.journal TO teller",
            "REVOKE UPDATE (amt) ON public.journal FROM teller",
            "the role teller has gained UPDATE ON table column public.journal.amt",
        ),
        (
            "DROP EXTENSION hstore",
            "CREATE EXTENSION hstore SCHEMA public",
            "extension hstore is missing",
        ),
    ] {
        run(&admin, &[change]).await;
        assert_fails(
            Box::pin(Import::new(replica, &import).compare()).await,
            expected,
        );
        run(&admin, &[reversal]).await;
    }
    Box::pin(Import::new(replica, &import).compare())
        .await
        .unwrap();
}

#[tokio::test]
#[ignore = "extended: waits until a transaction is old"]
async fn transactions_that_block_an_import_are_named() {
    let dir = temp_dir();
    let server = PlainServer::start(dir.path()).await;

    // A slot also waits for the transactions of other databases.
    let writer = server.connect("keeper", "copy").await.unwrap();
    run(&writer, &["BEGIN; CREATE TABLE uncommitted ()"]).await;
    let reader = server.connect("keeper", "shop").await.unwrap();
    run(&reader, &["BEGIN; TABLE writes"]).await;
    let pid = writer.query_one("SELECT pg_backend_pid()", &[]).await;
    let writing = format!(
        "the transaction of process {} ",
        pid.unwrap().get::<_, i32>(0)
    );

    let (node, _lease) = Box::pin(primary_with_roles(dir.path())).await;
    let replica = &node.replica;
    let import = import_from(server.address, None, replica);
    let source = server.connect("postgres", "shop").await.unwrap();
    let prepare = "BEGIN; INSERT INTO works VALUES (9); PREPARE TRANSACTION 'xa1'";
    run(&source, &[prepare]).await;
    assert_fails(
        Box::pin(Import::check(replica, &import.source, false, false)).await,
        "would wait for the prepared transaction 'xa1'",
    );
    run(&source, &["ROLLBACK PREPARED 'xa1'"]).await;

    let are_old =
        "max(xact_start) < now() - interval '15 s' FROM pg_stat_activity WHERE usename = 'keeper'";
    wait_until(&source, are_old).await;
    assert_fails(
        Box::pin(Import::check(replica, &import.source, false, false)).await,
        &format!("would wait for {writing}"),
    );
    run(&writer, &["ROLLBACK"]).await;
    let warnings = Box::pin(Import::check(replica, &import.source, false, false)).await;
    let warnings = warnings.unwrap().join("; ");
    assert!(warnings.contains("may have to wait for"), "{warnings}");
    run(&reader, &["COMMIT"]).await;

    // These two transactions begin after the preflight.
    let prepare = "BEGIN; CREATE TABLE prepared (); PREPARE TRANSACTION 'xa2'";
    run(&writer, &[prepare, "BEGIN; CREATE TABLE uncommitted ()"]).await;
    run(&node.connect_as("dujiang").await.unwrap(), &[CLOSE_FENCE]).await;
    let unblock = async {
        let is_waiting =
            "EXISTS (SELECT FROM pg_locks WHERE locktype = 'transactionid' AND NOT granted)";
        let mut named = Vec::new();
        for _ in 0..2 {
            wait_until(&source, is_waiting).await;
            let blockers = Box::pin(Import::new(replica, &import).blockers()).await;
            let blockers = blockers.unwrap().unwrap();
            if blockers.contains(&writing) {
                run(&writer, &["ROLLBACK"]).await;
            } else {
                let owner = server.connect("keeper", "copy").await.unwrap();
                run(&owner, &["ROLLBACK PREPARED 'xa2'"]).await;
            }
            named.push(blockers);
        }
        named.join("; ")
    };
    let (copied, named) =
        tokio::join!(Box::pin(Import::new(replica, &import).copy(false)), unblock);
    copied.unwrap();
    for blocker in [writing.as_str(), "the prepared transaction 'xa2'"] {
        assert_eq!(named.matches(blocker).count(), 1, "{named}");
    }
    assert_eq!(
        Box::pin(Import::new(replica, &import).blockers())
            .await
            .unwrap(),
        None
    );
}
