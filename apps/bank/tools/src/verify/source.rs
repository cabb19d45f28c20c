//! Connects to each unit's primary and waits until no messages are in flight.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_hooks::environment::{Environment, ReplicaEndpoint};
use dujiang_pki::Identity;
use dujiang_pki::postgres::Tls;
use dujiang_types::{DcId, Failure, SlotRange, UnitId};
use futures_util::future::{join_all, try_join_all};
use tokio::time::Instant;
use tokio_postgres::types::{FromSqlOwned, ToSql};
use tokio_postgres::{Client, Config};

use super::report::{Rule, Violations};
use crate::counterparty;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// While the checker waits for the units to settle, it prints a progress message once in this many polls.
const POLLS_PER_MESSAGE: u32 = 10;

/// Tells the checker where to read one unit's ledger: the unit, its slots and the connection settings of its replicas.
#[derive(Debug, Clone)]
pub struct UnitSource {
    /// The unit whose database is read.
    pub unit: UnitId,
    /// The slots that the unit owns.
    pub slots: Vec<SlotRange>,
    /// The connection settings of the unit's replicas.
    pub servers: Vec<Server>,
}

/// Connection settings of one replica.
#[derive(Debug, Clone)]
pub struct Server {
    /// The data center of the replica.
    pub dc: DcId,
    /// The replica's address and database name, and the role and password with which the checker logs in.
    pub config: Config,
    /// PEM file with the client certificate and key.
    pub identity: PathBuf,
}

impl UnitSource {
    /// Returns the database connection settings of every unit in `environment`. No connection is opened.
    pub fn all(environment: &Environment) -> Vec<Self> {
        let units = environment.units.iter();
        units
            .map(|(name, unit)| Self {
                unit: name.clone(),
                slots: unit.slots.clone(),
                servers: unit.replicas.iter().map(Server::new).collect(),
            })
            .collect()
    }
}

impl Server {
    fn new((dc, replica): (&DcId, &ReplicaEndpoint)) -> Self {
        let mut config = Config::new();
        config
            .host(&replica.host)
            .port(replica.port)
            .dbname(&replica.database)
            .user(&replica.user);
        config
            .password(&replica.password.0)
            .application_name("dujiang-verify")
            .connect_timeout(CONNECT_TIMEOUT);

        Self {
            dc: dc.clone(),
            config,
            identity: replica.certificate.clone(),
        }
    }

    /// Opens a PostgreSQL connection to this replica over mutual TLS, whether the replica is the primary or a standby.
    pub async fn connect(&self) -> Result<Client, Box<dyn Error + Send + Sync>> {
        let identity = Identity::from_file(&self.identity)?;
        let tls = Tls::new(&identity, identity.name().dc().unwrap_or(&self.dc))?;
        let (client, connection) = dujiang_pki::postgres::connect(&self.config, &tls).await?;
        // The client's next query reports any connection error.
        tokio::spawn(connection);
        Ok(client)
    }
}

/// The bank's tables that the checker reads. If any of these tables exists, the unit counts as initialized and must
/// have all of them.
const TABLES: [&str; 7] = [
    "customers",
    "accounts",
    "postings",
    "entries",
    "holds",
    "recalls",
    "outbox.history",
];

/// Counts undelivered messages, and payments to which the simulated counterparty will still respond.
const PENDING: &str = "
    SELECT (SELECT count(*) FROM outbox.pending)
        + (SELECT count(*) FROM payments_out WHERE next_attempt IS NOT NULL AND bank = $1
            AND (creditor_account LIKE 'back-%' OR creditor_account NOT LIKE '%9'))";

/// The maximum number of attempts to take the units' snapshots at a moment when no message is in flight. After that,
/// the checker uses the last snapshots.
const SNAPSHOT_ATTEMPTS: u32 = 25;

/// A connection to a unit's primary.
pub(crate) struct Primary {
    pub(crate) unit: UnitId,
    pub(crate) slots: Vec<SlotRange>,
    pub(crate) dc: DcId,
    pub(crate) epoch: u64,
    pub(crate) client: Client,
    pub(super) server: Server,
}

impl Primary {
    pub(crate) fn failed(&self, subject: &str, error: &tokio_postgres::Error) -> Failure {
        Failure::because(format!("cannot read {subject} of {}", self.unit), error)
    }

    /// Runs a query that must return exactly one row, and returns its first column. `subject` names the data in the
    /// error message.
    pub(crate) async fn value<T: FromSqlOwned>(
        &self,
        subject: &str,
        query: &str,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<T, Failure> {
        self.client
            .query_one(query, params)
            .await
            .and_then(|row| row.try_get(0))
            .map_err(|error| self.failed(subject, &error))
    }

    /// Starts a read-only, repeatable-read transaction and fixes its snapshot, so that all later queries on this
    /// connection see the ledger as of now.
    pub(crate) async fn begin_snapshot(&self) -> Result<(), Failure> {
        // The snapshot is taken by the first query, not by BEGIN. The transaction then stays idle while the other units
        // are read, which can outlast the server's limit for idle transactions.
        self.client
            .batch_execute(
                "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
                 SET LOCAL idle_in_transaction_session_timeout = '1h';
                 SELECT count(*) FROM pg_class",
            )
            .await
            .map_err(|error| self.failed("a snapshot", &error))
    }

    /// True if the bank has created its tables in this unit. The bank creates them when the unit is first used.
    pub(crate) async fn is_initialized(&self) -> Result<bool, Failure> {
        let query = "SELECT EXISTS (SELECT FROM unnest($1::text[]) AS name WHERE to_regclass(name) IS NOT NULL)";
        self.value("the list of tables", query, &[&TABLES.as_slice()])
            .await
    }

    async fn pending(&self) -> Result<i64, Failure> {
        if !self.is_initialized().await? {
            return Ok(0);
        }
        self.value("pending messages", PENDING, &[&counterparty::CODE])
            .await
    }

    /// The number of messages in the unit's outbox, delivered or not.
    async fn sent(&self) -> Result<i64, Failure> {
        if !self.is_initialized().await? {
            return Ok(0);
        }
        let query = "SELECT count(*) FROM outbox.history";
        self.value("sent messages", query, &[]).await
    }

    async fn end_snapshot(&self) -> Result<(), Failure> {
        let ended = self.client.batch_execute("ROLLBACK").await;
        ended.map_err(|error| self.failed("a snapshot", &error))
    }
}

/// Begins a snapshot on each connection, at a moment when no message is in flight.
///
/// Units share no snapshot. If a customer pays from one unit to another while the snapshots are taken, they can show
/// the credit without the debit. So a second set of connections watches the outboxes, and the snapshots are taken again
/// if a message was pending or was sent meanwhile. A bank that is never quiet is checked with the last snapshots.
pub(super) async fn begin_quiet_snapshots(
    sources: &[UnitSource],
    connections: &[Primary],
) -> Result<(), Failure> {
    let (observers, _) = primaries(sources).await?;
    let sent = || try_join_all(observers.iter().map(Primary::sent));

    for _ in 1..SNAPSHOT_ATTEMPTS {
        let sent_before = sent().await?;
        let pending = try_join_all(observers.iter().map(Primary::pending)).await?;
        begin_snapshots(connections).await?;
        if pending.iter().all(|count| *count == 0) && sent().await? == sent_before {
            return Ok(());
        }

        try_join_all(connections.iter().map(Primary::end_snapshot)).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    begin_snapshots(connections).await
}

/// Takes the snapshots concurrently, so that a message is unlikely to be both sent and applied between two of them.
pub(super) async fn begin_snapshots(connections: &[Primary]) -> Result<(), Failure> {
    try_join_all(connections.iter().map(Primary::begin_snapshot))
        .await
        .map(drop)
}

/// Waits until no message is in flight, and returns connections to all primaries. Stops waiting when the number of
/// messages has not fallen for `timeout`. A second writable replica of a unit is recorded as a violation.
/// The flag is false if messages were still in flight.
pub(super) async fn settled_primaries(
    sources: &[UnitSource],
    timeout: Duration,
    violations: &mut Violations,
    progress: &mut impl FnMut(&str),
) -> Result<(Vec<Primary>, bool), Failure> {
    let mut deadline = Instant::now() + timeout;
    let mut smallest_backlog = i64::MAX;
    for poll in 0_u32.. {
        let last = Instant::now() >= deadline;
        // Reconnect each time, because a failover may be in progress.
        let waiting = match primaries(sources).await {
            Ok((connections, stale)) => {
                let mut pending = 0;
                for primary in &connections {
                    pending += primary.pending().await?;
                }

                if pending == 0 || last {
                    for (unit, dc) in stale {
                        let subject = format!("the replica in {dc} is a second primary");
                        violations.add(Rule::SplitBrain, Some(&unit), subject);
                    }
                    return Ok((connections, pending == 0));
                }

                if pending < smallest_backlog {
                    deadline = Instant::now() + timeout;
                    smallest_backlog = pending;
                }

                format!("{pending} cross-unit messages and interbank responses")
            }
            Err(error) if last => return Err(error),
            Err(error) => error.to_string(),
        };

        if poll % POLLS_PER_MESSAGE == 0 {
            progress(&format!("waiting for {waiting}"));
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }

    unreachable!("the loop ends at its deadline")
}

pub(crate) type StalePrimaries = Vec<(UnitId, DcId)>;

pub(crate) async fn primaries(
    sources: &[UnitSource],
) -> Result<(Vec<Primary>, StalePrimaries), Failure> {
    // All replicas are tried at once, so that the replicas of a silent region cost one timeout together.
    let attempts = sources
        .iter()
        .map(|source| join_all(source.servers.iter().map(connect)));
    let answers = join_all(attempts).await;

    let mut connections = Vec::with_capacity(sources.len());
    let mut stale = Vec::new();
    for (source, answers) in sources.iter().zip(answers) {
        let mut best: Option<Primary> = None;
        let mut reasons = Vec::new();
        for (server, answer) in source.servers.iter().zip(answers) {
            match answer {
                Ok(Some((client, epoch))) => {
                    let unit = source.unit.clone();
                    let slots = source.slots.clone();
                    let dc = server.dc.clone();
                    let this = Primary {
                        unit,
                        slots,
                        dc,
                        epoch,
                        client,
                        server: server.clone(),
                    };

                    let (newest, other) = match best.take() {
                        Some(best) if best.epoch > this.epoch => (best, Some(this)),
                        best => (this, best),
                    };
                    stale.extend(other.map(|other| (other.unit, other.dc)));
                    best = Some(newest);
                }
                Ok(None) => reasons.push(format!("{} is a standby", server.dc)),
                Err(error) => reasons.push(format!("{}: {error}", server.dc)),
            }
        }

        let missing = || {
            Failure::failed(format!(
                "{} has no primary: {}",
                source.unit,
                reasons.join(", ")
            ))
        };
        connections.push(best.ok_or_else(missing)?);
    }

    Ok((connections, stale))
}

/// Connects to a replica. Returns the connection and the epoch in the database's fence, or `None` if the replica is a
/// standby.
async fn connect(server: &Server) -> Result<Option<(Client, u64)>, Box<dyn Error + Send + Sync>> {
    let client = server.connect().await?;
    let standby: bool = client
        .query_one("SELECT pg_is_in_recovery()", &[])
        .await?
        .try_get(0)?;
    if standby {
        return Ok(None);
    }

    let epoch: i64 = client
        .query_one("SELECT epoch FROM dujiang.fence", &[])
        .await?
        .try_get(0)?;
    Ok(Some((client, u64::try_from(epoch).unwrap_or_default())))
}
