//! Waits until the replicas of the sync set have everything that the primary has executed.
//!
//! The barrier has a connection of its own. It therefore covers pipelines, transactions, scripts and blocking commands
//! alike, whatever state a client's connection is in. One *round* serves all clients of a relay that are waiting when
//! the round begins:
//!
//! 1. Write the data's position, and read the primary's offset. Every earlier write lies before that offset.
//! 2. `WAIT`, which makes the replicas acknowledge at once. A replica acknowledges only what is on its disk.
//! 3. Read the sync set and each replica's offset. `WAIT` alone would also count a replica outside the set.
//! 4. Repeat from step 2 until every replica of the set has reached the offset, or has left the set.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dujiang_api::storage::cache::CacheRoute;
use dujiang_types::Epoch;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::command::Command;
use crate::connection::Connection;
use crate::error::Error;
use crate::marker::{READ_SYNC_STATE, SyncState, WRITE_POSITION, if_defined};
use crate::observation::Info;

const READ_OFFSETS: &str = "INFO replication";
/// The timeout of one `WAIT`, after which the sync set is read again.
const WAIT_MS: u64 = 100;
/// The pause before a repeated `WAIT`, which returns at once if replicas outside the sync set have acknowledged.
const POLL_DELAY: Duration = Duration::from_millis(1);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Confirms the writes of all client connections of one relay. Clones share the rounds.
#[derive(Debug, Clone, Default)]
pub struct Barrier {
    /// The number of the last round that has begun.
    round: Arc<AtomicU64>,
    /// The last round that has passed; `None` after a failure. The lock admits one round at a time.
    passed: Arc<Mutex<Option<Round>>>,
}

#[derive(Debug)]
struct Round {
    number: u64,
    route: CacheRoute,
    connection: Connection,
    /// The size of the sync set when the set was last read.
    replicas: usize,
}

impl Barrier {
    /// Returns once the writes that the primary of `epoch` has executed before this call are replicated. Fails if the
    /// cache continues on a primary that may lack one of those writes. Has no timeout, and is cancel-safe.
    pub(crate) async fn pass<F: Future<Output = Result<Connection, Error>>>(
        &self,
        epoch: Epoch,
        mut routes: watch::Receiver<Option<CacheRoute>>,
        connect: impl Fn(CacheRoute) -> F,
    ) -> Result<(), Error> {
        let earlier = self.round.load(Ordering::SeqCst);
        let mut passed = self.passed.lock().await;
        if passed
            .as_ref()
            .is_some_and(|round| round.number > earlier && round.route.has_writes_of(epoch))
        {
            return Ok(());
        }

        loop {
            let route = (*routes.borrow_and_update()).ok_or(Error::NoPrimary)?;
            if !route.has_writes_of(epoch) {
                return Err(Error::OutcomeUnknown);
            }

            let previous = passed.take().filter(|round| round.route == route);
            let attempt = Box::pin(async {
                let (connection, replicas) = match previous {
                    Some(round) => (round.connection, round.replicas),
                    None => (connect(route).await?, 0),
                };
                let round = Round {
                    number: self.round.fetch_add(1, Ordering::SeqCst) + 1,
                    route,
                    connection,
                    replicas,
                };
                round.run().await
            });
            let rerouted = async {
                let changed = routes.wait_for(|current| *current != Some(route)).await;
                changed.map(drop).map_err(|_| Error::NoPrimary)
            };

            tokio::select! {
                result = attempt => match result {
                    Ok(round) => {
                        *passed = Some(round);
                        return Ok(());
                    }
                    Err(error) => {
                        tracing::debug!(%error, "the primary of the cache cannot confirm a write");
                        sleep(RETRY_DELAY).await;
                    }
                },
                result = rerouted => result?,
            }
        }
    }
}

/// Runs one round on a connection to the primary in `route`, and returns the connection.
pub(crate) async fn replicate(
    route: CacheRoute,
    connection: Connection,
) -> Result<Connection, Error> {
    let round = Round {
        number: 0,
        route,
        connection,
        replicas: 0,
    };
    Ok(round.run().await?.connection)
}

impl Round {
    fn poll_commands(&self) -> [Command; 3] {
        let wait = format!("WAIT {} {WAIT_MS}", self.replicas);
        [wait.as_str(), READ_SYNC_STATE, READ_OFFSETS].map(Command::line)
    }

    async fn run(mut self) -> Result<Self, Error> {
        let mut commands = vec![Command::line(WRITE_POSITION), Command::line(READ_OFFSETS)];
        commands.extend(self.poll_commands());
        self.connection.send_commands(&commands).await?;

        if_defined(self.connection.reply().await)?;
        let target = Info(self.connection.reply().await?).offset();
        let target = target.ok_or(Error::Protocol)?;

        loop {
            self.connection.reply().await?;
            // During an upgrade, the primary's agent may not know sync sets yet. No replica gets a proof then.
            let sync = match if_defined(self.connection.reply().await)? {
                Some(text) => SyncState::parse(&text).ok_or(Error::Protocol)?,
                None => SyncState::default(),
            };
            let offsets = Info(self.connection.reply().await?);

            self.replicas = sync.replicas.len();
            if sync
                .replicas
                .iter()
                .all(|host| offsets.acknowledged(host) >= Some(target))
            {
                return Ok(self);
            }

            sleep(POLL_DELAY).await;
            let commands = self.poll_commands();
            self.connection.send_commands(&commands).await?;
        }
    }
}
