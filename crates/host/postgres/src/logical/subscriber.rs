//! The subscribing end: copies the schema and the data, and takes over from the publisher.
//!
//! The subscription belongs to the maintenance role, so the application's triggers and expressions never run as a superuser.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_database::command::{CopyProgress, Publisher};
use dujiang_service::files;
use dujiang_service::process::Priority;
use dujiang_service::retry::Retry;
use dujiang_types::hooks::SplitHooks;
use dujiang_types::{SlotRange, tolerant};
use serde::Deserialize;

use super::LogicalReplication;
use super::comparison::refresh_and_compare;
use super::dump::{DUMP_ARGS, executable_sql};
use super::inventory::Privileges;
use super::postponed::{create_postponed, has_postponed, postpone};
use super::privileges::copy_privileges;
use super::publisher::{drop_slots, unpublish};
use super::stream::{NAME, SETUP_TIMEOUT, marker_sql, relations_sql, write_marker};
use crate::configuration::config::conninfo;
use crate::configuration::settings::{ROLE_AGENT, ROLE_MAINTENANCE, ROLE_REPLICATION};
use crate::configuration::state::Upstream;
use crate::database::options::compare_locales;
use crate::error::{PostgresError, file_error};
use crate::feed::lineage as feeds;
use crate::programs::installation::Invocation;
use crate::sql::{Session, WRITE_PROBE, identifier, literal};

/// The `application_name` of a subscriber's connection. The name is not a valid host name, so the subscriber never
/// counts for the publisher's sync set.
const APPLICATION_NAME: &str = "-transfer-";
pub(crate) const PASSWORD_FILE: &str = "publisher.pgpass";
/// The file that stores the publisher's address and passwords, so that the agent can reach the publisher between the
/// steps of an operation.
const PUBLISHER_FILE: &str = "publisher.json";
/// How long `copy_progress` waits for the initial copy to finish before it answers. Without the wait, the control
/// plane, which repeats the task at growing intervals, would notice the end late.
const PROGRESS_WAIT: Duration = Duration::from_secs(15);
const PROGRESS_POLL: Duration = Duration::from_millis(100);
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(1800);

/// Where a new logical replication subscription starts: with a copy of the existing rows, or with later changes only.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Start {
    /// The subscription creates a new replication slot, copies all existing rows, and then receives later changes.
    Copy,
    /// The subscription creates a new replication slot, and receives only the changes from then on. No existing rows
    /// are copied.
    NewSlot,
    /// The subscription uses a replication slot that already exists, and receives the changes that this slot has
    /// retained. No existing rows are copied.
    ExistingSlot,
}

/// Creates a logical replication subscription to the publisher at `connection`, which uses the replication slot `slot`
/// there. The subscription is owned by the maintenance role, and stays disabled until the caller enables it. `session`
/// must be a superuser's.
pub(crate) async fn subscribe(
    session: &Session,
    connection: &str,
    slot: &str,
    start: Start,
) -> Result<(), PostgresError> {
    let start = match start {
        Start::Copy => "copy_data = true",
        Start::NewSlot => "copy_data = false",
        Start::ExistingSlot => "copy_data = false, create_slot = false",
    };

    // The password is in a file, and the owner has the tables' privileges without being their owner.
    let options = if session.major_version().await? >= 16 {
        ", password_required = false, run_as_owner = true"
    } else {
        ""
    };
    let create = format!(
        "CREATE SUBSCRIPTION {NAME} CONNECTION {} PUBLICATION {NAME} WITH (enabled = false, slot_name = {}, {start}{options})",
        literal(connection),
        literal(slot)
    );
    session
        .rows_within(SETUP_TIMEOUT, "subscribe to the other database", &create)
        .await?;

    // PostgreSQL 15 assigns a subscription only to a superuser. No other session sees the attribute.
    let assign = format!(
            "ALTER ROLE {ROLE_MAINTENANCE} SUPERUSER; ALTER SUBSCRIPTION {NAME} OWNER TO {ROLE_MAINTENANCE};
             ALTER ROLE {ROLE_MAINTENANCE} NOSUPERUSER;\n{}", include_str!("subscription_lock.sql")
        );
    session
        .rows("assign the subscription", &assign)
        .await
        .map(drop)
}

impl LogicalReplication<'_> {
    /// Replaces the application's objects by those of the publisher, and starts to copy their rows.
    ///
    /// # Errors
    /// Before any change, if the fence is open or this server lacks one of the publisher's extensions.
    pub async fn copy_from(self, publisher: &Publisher) -> Result<(), PostgresError> {
        let local = self.replica.new_session().await?;
        let remote = self.connect_publisher(publisher).await?;
        if !local
            .exists(
                "read the fence's slots",
                "SELECT FROM dujiang.slots WHERE isempty(admitted)",
            )
            .await?
        {
            return Err(PostgresError::State(
                "the unit has slots, so its data must not be replaced".to_owned(),
            ));
        }

        compare_locales(&remote, &local).await?;
        let roles = self.replica.copy_roles_sql(&remote).await?;
        let schema = self.dump_schema(publisher, &local, &remote).await?;
        self.end().await?;

        let app = identifier(self.replica.settings.application.as_str());
        let clear = roles + &self.replica.drop_objects_sql();
        local
            .rows_within(SCHEMA_TIMEOUT, "drop the old schema", &clear)
            .await?;

        Box::pin(feeds::prepare_subscriber(&remote, &local)).await?;

        // A dump assumes that this schema exists.
        let has_public = "SELECT FROM pg_namespace WHERE nspname = 'public'";
        let public = if remote.exists("find schema public", has_public).await? {
            "CREATE SCHEMA IF NOT EXISTS public;"
        } else {
            ""
        };
        let create = format!("SET ROLE {app}; {public} {schema}");
        self.replica
            .maintenance_session()
            .await?
            .rows_within(SCHEMA_TIMEOUT, "create the schema", &create)
            .await?;
        copy_privileges(&remote, &local).await?;
        Box::pin(postpone(&self.replica.maintenance_session().await?)).await?;

        let connection = self.publisher_conninfo(publisher)?;
        subscribe(&local, &connection, NAME, Start::Copy).await?;
        local
            .rows(
                "start the subscription",
                &format!("ALTER SUBSCRIPTION {NAME} ENABLE"),
            )
            .await
            .map(drop)
    }

    /// Dumps the publisher's schema as SQL that this server can run. Uses the `pg_dump` of the later of both major
    /// versions, because `pg_dump` cannot read a newer server.
    async fn dump_schema(
        self,
        publisher: &Publisher,
        local: &Session,
        remote: &Session,
    ) -> Result<String, PostgresError> {
        let obstacles = self.replica.extension_obstacles(remote, local).await?;
        if !obstacles.is_empty() {
            return Err(PostgresError::Missing(obstacles.join("; ")));
        }

        let major = remote.major_version().await?;
        let mut installation = self.replica.settings.installation.clone();
        let local_major = local.major_version().await?;
        if major > local_major {
            let version = major.to_string();
            let alternatives = installation.alternatives().await;
            installation =
                installation.select(&alternatives, Some(&version), self.replica.files.dir())?;
        }

        let mut args = DUMP_ARGS.map(str::to_owned).to_vec();
        args.push(format!("--dbname={}", self.publisher_conninfo(publisher)?));

        let env = BTreeMap::new();
        let input = String::new();
        let marker = &self.replica.tool_marker();
        let dump = Invocation {
            program: "pg_dump",
            args,
            env,
            input,
            timeout: SCHEMA_TIMEOUT,
            marker,
            priority: Priority::Bulk,
        };

        Ok(executable_sql(&installation.run(dump).await?, local_major))
    }

    /// The address and passwords of the publisher to which this database has subscribed, from `publisher.json`.
    pub(super) fn publisher(self) -> Result<Publisher, PostgresError> {
        let file = self.replica.files.dir().join(PUBLISHER_FILE);
        let json = std::fs::read(&file).map_err(file_error("read", &file))?;
        tolerant::from_slice(&json)
            .map_err(|_| PostgresError::State(format!("{} is damaged", file.display())))
    }

    /// Saves `publisher` and its password file, and returns a connection string that refers to that password file.
    fn publisher_conninfo(self, publisher: &Publisher) -> Result<String, PostgresError> {
        self.replica.settings.installation.write_private(
            &self.replica.files.dir().join(PUBLISHER_FILE),
            &serde_json::json!(publisher).to_string(),
        )?;

        let file = self.replica.files.dir().join(PASSWORD_FILE);
        let password = &publisher.replication_password.0;
        self.replica
            .settings
            .installation
            .write_private(&file, &format!("*:*:*:{ROLE_REPLICATION}:{password}\n"))?;

        let upstream = Upstream {
            dc: publisher.dc.clone(),
            address: publisher.address,
        };
        let common = conninfo(
            &self.replica.files,
            &upstream,
            &file,
            APPLICATION_NAME,
            Some(self.replica.settings.application.as_str()),
        );

        // An apply worker responds to nothing while it waits for a lock or applies a large transaction. With the
        // publisher's own timeouts, a stall of five seconds would also restart the copy of a table from its first row.
        Ok(format!(
            "{common} tcp_user_timeout=0 options='-c wal_sender_timeout=30s -c tcp_user_timeout=30s \
             -c idle_in_transaction_session_timeout=10min -c statement_timeout=0'"
        ))
    }

    /// Drops the database's subscription, if it has one, without contacting the publisher. Also gives the partitions
    /// that the subscription created to the application, and deletes the files with the publisher's address and
    /// passwords.
    pub(crate) async fn unsubscribe(self, session: &Session) -> Result<(), PostgresError> {
        if !session
            .exists(
                "find the subscription",
                &format!("SELECT FROM pg_subscription WHERE subname = '{NAME}'"),
            )
            .await?
        {
            return Ok(());
        }

        // Without the table states, PostgreSQL does not try to drop the slots of an unfinished copy on the publisher.
        let drop = format!(
            "ALTER SUBSCRIPTION {NAME} DISABLE; ALTER SUBSCRIPTION {NAME} SET (slot_name = NONE);
             DELETE FROM pg_subscription_rel WHERE srsubstate <> 'r'; ALTER SUBSCRIPTION {NAME} OWNER TO {ROLE_AGENT};
             DROP SUBSCRIPTION {NAME}; REASSIGN OWNED BY {ROLE_MAINTENANCE} TO {};
             DROP EVENT TRIGGER IF EXISTS dujiang_protect_subscription;
             SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname ~ '^pg_'",
            identifier(self.replica.settings.application.as_str())
        );
        session
            .rows_within(SETUP_TIMEOUT, "drop the subscription", &drop)
            .await?;

        for name in [PASSWORD_FILE, PUBLISHER_FILE] {
            let file = self.replica.files.dir().join(name);
            files::remove_file(&file).map_err(file_error("remove", &file))?;
        }
        Ok(())
    }

    /// Ends any logical replication in which this database takes part: drops its subscription, its publication and its
    /// logical replication slots, as far as they exist. Schema changes are then allowed again.
    pub async fn end(self) -> Result<(), PostgresError> {
        let session = self.replica.new_session().await?;
        self.unsubscribe(&session).await?;
        unpublish(&session).await?;
        drop_slots(&session).await
    }

    /// The state of the initial copy, as soon as it is complete or after 15 seconds. The call that finds all rows
    /// copied also builds the postponed indexes. Fails if replication has stopped.
    pub async fn copy_progress(self) -> Result<CopyProgress, PostgresError> {
        let session = self.replica.new_session().await?;
        let mut poll = Retry::every(PROGRESS_POLL).within(PROGRESS_WAIT);
        let sql = "SELECT count(*) FILTER (WHERE srsubstate = 'r') AS ready, count(*) AS tables FROM pg_subscription_rel";

        loop {
            self.check_subscription(&session).await?;

            let CopyProgress { ready, tables } =
                session.row("read the copy's progress", sql).await?;
            if ready == tables && has_postponed(&session).await? {
                let remote = self.connect_publisher(&self.publisher()?).await?;
                let local = self.replica.maintenance_session().await?;
                Box::pin(create_postponed(&remote, &local)).await?;
            }
            if ready == tables || !poll.pause().await {
                return Ok(CopyProgress { ready, tables });
            }
        }
    }

    /// Creates a disabled subscription to the database that is about to take over. This proves before the cutover that
    /// the replication for a rollback can be set up.
    pub async fn prepare_reverse(self, publisher: &Publisher) -> Result<(), PostgresError> {
        let session = self.replica.new_session().await?;
        self.unsubscribe(&session).await?;
        subscribe(
            &session,
            &self.publisher_conninfo(publisher)?,
            NAME,
            Start::NewSlot,
        )
        .await
    }

    /// Starts the reverse replication that [`Self::prepare_reverse`] has prepared, and drops the slots of the forward
    /// replication, which releases their WAL.
    pub async fn follow(self, publisher: &Publisher) -> Result<(), PostgresError> {
        let session = self.replica.new_session().await?;

        // The exchange has changed the publisher's port, and the paths of this replica's credentials.
        let redirect = format!(
            "ALTER SUBSCRIPTION {NAME} CONNECTION {}",
            literal(&self.publisher_conninfo(publisher)?)
        );
        session.rows("redirect the subscription", &redirect).await?;
        session
            .rows(
                "start the subscription",
                &format!("ALTER SUBSCRIPTION {NAME} ENABLE"),
            )
            .await?;

        drop_slots(&session).await
    }

    /// The cutover on the subscriber: applies the last commits of a sealed publisher, copies the publisher's sequence
    /// values and unsubscribes. With `split`, also calls the application's split hook.
    ///
    /// On success, the sync set has all of these changes. A repeated call with the same `token` changes nothing.
    pub async fn take_over(
        self,
        publisher: &Publisher,
        token: &str,
        split: Option<(&[Vec<SlotRange>; 2], Option<&SplitHooks>)>,
    ) -> Result<(), PostgresError> {
        let remote = self.connect_publisher(publisher).await?;
        Box::pin(self.take_over_from(&remote, Privileges::Compared, token, split)).await?;
        Box::pin(feeds::take_over(&remote, self.replica)).await
    }

    /// Runs the subscriber's cutover like [`Self::take_over`], but through the open session `remote`, so that the
    /// publisher can also be the external source of an import. `privileges` selects which privileges the final schema
    /// comparison covers.
    pub(crate) async fn take_over_from(
        self,
        remote: &Session,
        privileges: Privileges,
        token: &str,
        split: Option<(&[Vec<SlotRange>; 2], Option<&SplitHooks>)>,
    ) -> Result<(), PostgresError> {
        let (admin, local) = tokio::try_join!(
            self.replica.new_session(),
            self.replica.maintenance_session()
        )?;
        if !admin
            .exists("find the cutover's marker", &marker_sql(token))
            .await?
        {
            self.wait_for_apply(&admin, &marker_sql(&write_marker(remote).await?))
                .await?;
            refresh_and_compare(remote, &local, privileges).await?;
            self.unsubscribe(&admin).await?;

            local.rows("begin the cutover", "BEGIN").await?;
            copy_sequences(remote, &local).await?;
            if let Some((slots, hooks)) = split {
                self.replica.prepare_new_unit(&local, hooks, slots).await?;
            }

            let finish = format!(
                "INSERT INTO dujiang.markers VALUES ({}); COMMIT",
                literal(token)
            );
            local.rows("record the cutover", &finish).await?;
        }

        admin
            .commit_replicated("replicate the cutover", WRITE_PROBE)
            .await?;

        // The reverse replication must skip what this database has received.
        let skip = format!(
            "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_flush_lsn()) FROM pg_replication_slots WHERE slot_name = '{NAME}'"
        );
        admin
            .rows("advance the reverse replication's slot", &skip)
            .await
            .map(drop)
    }
}

/// Gives the sequences of one database the state that they have in another. Neither server runs SQL that the other has written.
pub(crate) async fn copy_sequences(from: &Session, to: &Session) -> Result<(), PostgresError> {
    #[derive(Deserialize)]
    struct Sequence {
        name: String,
        last_value: i64,
        is_called: bool,
    }

    let list = format!(
        "SELECT format('SELECT %L AS name, last_value, is_called FROM %1$s;', c.oid::regclass) FROM {} WHERE relkind = 'S'",
        relations_sql()
    );
    let queries: Vec<String> = from.column("list the sequences", &list).await?;
    let sequences: Vec<Sequence> = from
        .rows("read the sequences", &queries.concat())
        .await?
        .all()?;

    let mut statements = Vec::new();
    for Sequence {
        name,
        last_value,
        is_called,
    } in sequences
    {
        // The source of an import may have no outbox. `setval` ignores a null.
        let lookup = if dujiang_outbox::OBJECTS.contains(&name.as_str()) {
            "to_regclass"
        } else {
            "regclass"
        };
        statements.push(format!(
            "SELECT setval({lookup}({}), {last_value}, {is_called});",
            literal(&name)
        ));
    }

    to.rows("set the sequences", &statements.concat())
        .await
        .map(drop)
}
