//! Per-unit PostgreSQL connection pool with slow start.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use deadpool::Runtime;
use deadpool::managed::{
    self, Metrics, Object, PoolError, QueueMode, RecycleError, RecycleResult, TimeoutType, Timeouts,
};
use dujiang_pki::postgres::Tls;
use dujiang_pki::{Keyring, credential_name};
use dujiang_service::lock;
use dujiang_service::sandbox::broker;
use dujiang_types::units_file::{LocalUnit, WARMED_UP};
use dujiang_types::versioned_secret::VersionedSecret;
use dujiang_types::{Code, UnitId};
use futures_util::future::try_join_all;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_postgres::Config;
use tokio_postgres::error::SqlState;

use crate::failure::Failure;
use crate::session::Session;
use crate::snapshot::ProvenSnapshot;

/// The most database sessions that one process pools for one unit. This is enough for thousands of synchronous commits
/// per second; more would slow PostgreSQL down.
pub const SESSIONS_MAX: usize = 24;
/// The pool's initial session limit, to which it also returns after a lost connection. A cutover releases all held
/// requests at once, and a few sessions serve them faster than opening a session for each request.
const SESSIONS_INITIAL: usize = 4;
/// How many sessions are opened before a planned move. The limit grows to this number while the held requests are
/// served, and a new session would take longer than those requests.
const SESSIONS_WARM: usize = 2 * SESSIONS_INITIAL;
/// The shortest time between two increases of the pool's session limit. It is longer than opening a session and
/// preparing its statements takes.
const GROW_INTERVAL: Duration = Duration::from_millis(50);
/// How long a request waits for a session before it raises the pool's limit, because all sessions may be stuck in a
/// commit.
const GROW_AFTER: Duration = Duration::from_millis(200);
/// How many times the pool tries to open sessions in advance on the target of a planned move. The units file can
/// announce a move shortly before the standby admits the application.
const WARM_UP_ATTEMPTS: u32 = 20;
const WARM_UP_RETRY: Duration = Duration::from_millis(100);
/// How long a request waits for a free database session before it fails as overloaded, without being executed.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The timeout for opening a TCP connection to a unit's database, which is in the same data center.
const TCP_CONNECT_MAX: Duration = Duration::from_secs(2);
/// The timeout for opening a database session, including TLS and SCRAM authentication. Both are slow when a whole pool
/// reconnects after a failover.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// How long data sent to the database may stay unacknowledged before the TCP connection is dropped, because the peer's
/// machine is presumably gone.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(5);
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_RETRIES: u32 = 3;
/// Session settings. `statement_timeout` does not cancel the wait for the sync set, because PostgreSQL
/// disarms it before commit. Sequential scans are disabled because a plan cached for a small table is kept as
/// the table grows. A bitmap scan requests up to 32 pages at once, which suits an SSD.
const SETTINGS: &str = "-c statement_timeout=5s -c lock_timeout=2s -c idle_in_transaction_session_timeout=10s \
    -c enable_seqscan=off -c jit=off -c effective_io_concurrency=32 -c default_transaction_read_only=off \
    -c default_transaction_isolation=read\\ committed";

/// The pool of database sessions to the local replica of one unit. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Pool {
    sessions: managed::Pool<SessionManager>,
    limiter: Arc<SlowStart>,
    pub(crate) snapshot: ProvenSnapshot,
}

/// A database session that is borrowed from a unit's pool, and returns to the pool when it is dropped.
pub(crate) struct PooledSession {
    session: Object<SessionManager>,
    _permit: OwnedSemaphorePermit,
}

impl PooledSession {
    /// Detaches the session from the pool, so that dropping it closes it.
    pub(crate) fn take(self) -> Session {
        Object::take(self.session)
    }
}

impl Deref for PooledSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

/// The limit on how many of a pool's database sessions may be in use at once. It starts low and grows one by one while
/// all are busy, so that a burst of requests does not open many sessions at the same time.
struct SlowStart(Mutex<Window>);

struct Window {
    semaphore: Arc<Semaphore>,
    granted: usize,
    grown_at: Instant,
}

impl Window {
    fn initial() -> Self {
        let semaphore = Arc::new(Semaphore::new(SESSIONS_INITIAL));
        Self {
            semaphore,
            granted: SESSIONS_INITIAL,
            grown_at: Instant::now(),
        }
    }
}

impl SlowStart {
    fn semaphore(&self) -> Arc<Semaphore> {
        Arc::clone(&lock(&self.0).semaphore)
    }

    /// Waits for permission to use one database session, and may raise the session limit if the wait is long. Returns
    /// `None` on timeout.
    async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        let mut permit = pin!(self.semaphore().acquire_owned());
        if let Ok(result) = timeout(GROW_AFTER, &mut permit).await {
            return result.ok();
        }
        self.grow();
        timeout(WAIT_MAX, permit).await.ok()?.ok()
    }

    /// Raises the pool's session limit by one if all permitted sessions are in use, at most once per `GROW_INTERVAL`
    /// and up to `SESSIONS_MAX`.
    fn grow(&self) {
        let mut window = lock(&self.0);
        let due =
            window.semaphore.available_permits() == 0 && window.grown_at.elapsed() >= GROW_INTERVAL;
        if window.granted < SESSIONS_MAX && due {
            window.granted += 1;
            window.grown_at = Instant::now();
            window.semaphore.add_permits(1);
        }
    }

    /// Resets the pool's session limit to its initial low value, as after a lost connection. Requests that are already
    /// waiting keep the old semaphore.
    fn reset(&self) {
        let mut window = lock(&self.0);
        if window.granted > SESSIONS_INITIAL {
            *window = Window::initial();
        }
    }
}

pub(crate) struct SessionManager {
    host: String,
    port: u16,
    /// The connection settings, without the password.
    config: Config,
    keyring: Keyring,
    /// The unit and the credential name under which the keyring holds the database role's password.
    credential: (UnitId, String),
    tls: Tls,
    limiter: Arc<SlowStart>,
}

impl SessionManager {
    /// Returns all versions of the database role's password from the keyring. The keyring is reloaded for each new
    /// connection, because a rotation can reach the units file before the keyring's file.
    fn passwords(&self) -> VersionedSecret {
        let (unit, name) = &self.credential;
        self.keyring.reloaded().passwords(unit, name)
    }

    async fn open_socket(&self) -> io::Result<(TcpStream, IpAddr)> {
        let address: IpAddr = self.host.parse().map_err(io::Error::other)?;
        let stream = timeout(
            TCP_CONNECT_MAX,
            broker::connect(SocketAddr::new(address, self.port)),
        )
        .await??;
        stream.set_nodelay(true)?;

        let keepalive = TcpKeepalive::new()
            .with_time(KEEPALIVE_IDLE)
            .with_interval(KEEPALIVE_INTERVAL)
            .with_retries(KEEPALIVE_RETRIES);
        let socket = SockRef::from(&stream);
        socket.set_tcp_keepalive(&keepalive)?;
        socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;

        Ok((stream, address))
    }

    /// Opens a session. Tries each trusted password version in turn, because during a rotation of the platform secret
    /// the database may have any of them.
    async fn connect(&self) -> Result<Session, Failure> {
        let passwords = self.passwords();
        let mut fallbacks = passwords.fallbacks().into_iter();
        let mut config = self.config.clone();
        config.password(passwords.active().value.0);

        loop {
            let (stream, address) = self.open_socket().await.map_err(|error| {
                Failure::unavailable(
                    &format!("the unit's database cannot be reached: {}", error.kind()),
                    None,
                )
            })?;

            let result = Session::connect(stream, address, &config, &self.tls).await;
            match (result, fallbacks.next()) {
                (Err(error), Some(next)) if error.code() == Some(&SqlState::INVALID_PASSWORD) => {
                    config.password(next.value.0);
                }
                (result, _) => return result.map_err(not_connected),
            }
        }
    }
}

impl managed::Manager for SessionManager {
    type Type = Session;
    type Error = Failure;

    async fn create(&self) -> Result<Session, Failure> {
        // Boxed: connecting is rare, and its large future would be part of every request's.
        Box::pin(self.connect()).await
    }

    async fn recycle(&self, session: &mut Session, _: &Metrics) -> RecycleResult<Failure> {
        // No health check: a dead session fails at BEGIN, which is retried.
        if session.is_closed() {
            self.limiter.reset();
            return Err(RecycleError::message("closed"));
        }
        Ok(())
    }
}

impl Pool {
    pub(crate) fn new(
        entry: &LocalUnit,
        secret: &Keyring,
        tls: Tls,
        application_name: &str,
    ) -> Self {
        // The SQL functions of version 0.2 take a session without the suffix for a session of version 0.1.
        let mut config = Config::new();
        config
            .dbname(&entry.database)
            .user(&entry.role)
            .application_name(format!("{application_name}/sdk"))
            .options(SETTINGS);

        let timeouts = Timeouts {
            wait: Some(WAIT_MAX),
            create: Some(CONNECT_MAX),
            recycle: Some(CONNECT_MAX),
        };
        let limiter = Arc::new(SlowStart(Mutex::new(Window::initial())));
        let credential = (
            entry.unit.clone(),
            credential_name(&entry.role, entry.password_generation),
        );

        let manager = SessionManager {
            host: entry.host.clone(),
            port: entry.port,
            config,
            keyring: secret.clone(),
            credential,
            tls,
            limiter: Arc::clone(&limiter),
        };
        let sessions = managed::Pool::builder(manager)
            .max_size(SESSIONS_MAX)
            .timeouts(timeouts)
            .queue_mode(QueueMode::Lifo)
            .runtime(Runtime::Tokio1)
            .build()
            .unwrap_or_else(|_| unreachable!("a runtime is configured"));

        Self {
            sessions,
            limiter,
            snapshot: ProvenSnapshot::new(entry.role == entry.application),
        }
    }

    /// Takes a session to the unit's database from the pool, opening one if needed. Fails as not executed if all
    /// sessions stay busy, the database cannot be reached, or the pool was closed.
    pub(crate) async fn get(&self) -> Result<PooledSession, Failure> {
        let permit = self.limiter.acquire().await.ok_or_else(in_use)?;
        let session = self.get_unlimited().await?;
        if Object::metrics(&session).recycle_count > 0 {
            self.limiter.grow();
        }

        Ok(PooledSession {
            session,
            _permit: permit,
        })
    }

    /// Takes a session from the pool without waiting for the slow start's permission.
    async fn get_unlimited(&self) -> Result<Object<SessionManager>, Failure> {
        self.sessions.get().await.map_err(|error| match error {
            PoolError::Timeout(TimeoutType::Wait) => in_use(),
            PoolError::Backend(failure) => failure,
            // A new units file replaced the pool after this request was admitted.
            PoolError::Closed => {
                Failure::not_executed(Code::UnitMoved, "the unit's database has moved")
            }
            _ => Failure::unavailable("timed out connecting to the database", None),
        })
    }

    /// Opens a long-lived session to the unit's database that does not count toward the pool's limit, as for background
    /// work. Fails as not executed if the database cannot be reached in time.
    pub(crate) async fn dedicated(&self) -> Result<Session, Failure> {
        match tokio::time::timeout(
            CONNECT_MAX,
            managed::Manager::create(self.sessions.manager()),
        )
        .await
        {
            Ok(session) => session,
            Err(_) => Err(Failure::unavailable(
                "timed out connecting to the database",
                None,
            )),
        }
    }

    /// Opens the pool's first sessions and prepares their statements on the target of a planned move, so that the held
    /// requests are served quickly afterwards. Gives up after a few attempts; the first requests then open the
    /// sessions.
    pub(crate) async fn warm_up(&self) {
        for _ in 0..WARM_UP_ATTEMPTS {
            match self.try_warm_up().await {
                Ok(()) => return,
                Err(failure) => tracing::debug!(%failure, "cannot warm up the sessions"),
            }
            tokio::time::sleep(WARM_UP_RETRY).await;
        }
    }

    async fn try_warm_up(&self) -> Result<(), Failure> {
        self.limiter.reset();
        let mut sessions = vec![self.get_unlimited().await?];
        let others: Vec<_> = (1..SESSIONS_WARM).map(|_| self.get_unlimited()).collect();
        sessions.extend(try_join_all(others).await?);

        let warming: Vec<_> = sessions.iter().map(|session| session.warm_up()).collect();
        try_join_all(warming).await?;
        Ok(sessions[0].batch(WARMED_UP).await?)
    }

    /// Closes the pool's idle database sessions, such as the ones opened for a move that was then aborted. The pool
    /// stays usable.
    pub(crate) fn close_idle(&self) {
        drop(self.sessions.retain(|_, _| false));
    }

    /// Closes the pool for good: closes its idle database sessions, and makes later requests for a session fail with
    /// `unit.moved`.
    pub(crate) fn close(&self) {
        self.sessions.close();
    }
}

fn in_use() -> Failure {
    Failure::not_executed(
        Code::Overloaded,
        "every session to the unit's database is in use",
    )
}

/// Converts an error from connecting to the database into a failure. An error that would count as internal becomes
/// `unit.unavailable`, because the request was not executed and may be retried.
fn not_connected(error: tokio_postgres::Error) -> Failure {
    match Failure::before_commit(error) {
        Failure::Internal { source, .. } => {
            Failure::unavailable("the unit's database cannot be reached", source)
        }
        classified => classified,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(limiter: &SlowStart) -> usize {
        limiter.0.lock().unwrap().granted
    }

    fn expire_interval(limiter: &SlowStart) {
        limiter.0.lock().unwrap().grown_at = Instant::now().checked_sub(GROW_INTERVAL).unwrap();
    }

    #[cfg(feature = "testing")]
    #[test]
    fn uses_a_password_that_arrives_after_the_units_file() {
        let entry = serde_json::json!({"unit": "unit-1", "application": "app", "host": "127.0.0.1", "port": 1,
            "database": "app", "role": "app", "password_generation": 1, "slots": [], "home": true});
        let entry: LocalUnit = serde_json::from_value(entry).unwrap();
        let master = Keyring::new(b"key");
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |generation| {
            let keys = master.export([(
                &entry.unit,
                &dujiang_types::AppId::new("app").unwrap(),
                generation,
            )]);
            std::fs::write(&file, serde_json::to_vec(&keys).unwrap()).unwrap();
        };

        write(0);
        let pool = Pool::new(
            &entry,
            &Keyring::read(file.path()).unwrap(),
            crate::testing::database_tls(),
            "test",
        );
        write(1);

        let expected = master.passwords(&entry.unit, "app/1");
        assert_eq!(pool.sessions.manager().passwords(), expected);
    }

    #[tokio::test]
    async fn grows_when_saturated_and_resets() {
        let limiter = SlowStart(Mutex::new(Window::initial()));
        let mut held = vec![limiter.acquire().await.unwrap()];
        expire_interval(&limiter);
        limiter.grow();
        assert_eq!(granted(&limiter), SESSIONS_INITIAL, "others are free");

        while held.len() < SESSIONS_INITIAL {
            held.push(limiter.acquire().await.unwrap());
        }

        for limit in SESSIONS_INITIAL + 1..=SESSIONS_MAX {
            expire_interval(&limiter);
            limiter.grow();
            limiter.grow();
            assert_eq!(granted(&limiter), limit, "one increase per interval");
            held.push(limiter.acquire().await.unwrap());
        }

        expire_interval(&limiter);
        limiter.grow();
        assert_eq!(granted(&limiter), SESSIONS_MAX);

        limiter.reset();
        assert_eq!(granted(&limiter), SESSIONS_INITIAL);
        assert!(
            limiter.acquire().await.is_some(),
            "old permits do not count after a reset"
        );
    }

    #[tokio::test]
    async fn grows_when_sessions_are_stuck() {
        let limiter = SlowStart(Mutex::new(Window::initial()));
        let mut stuck = Vec::new();
        for _ in 0..SESSIONS_INITIAL {
            stuck.push(limiter.acquire().await.unwrap());
        }
        assert!(limiter.acquire().await.is_some());
        assert_eq!(granted(&limiter), SESSIONS_INITIAL + 1);
    }
}
