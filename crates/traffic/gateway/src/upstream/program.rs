//! The connections to an instance's program that one thread has borrowed from the instance's sidecar.
//!
//! A bypass costs more than one request through the sidecar, so a thread borrows only while reads follow each other closely.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dujiang_ingress::bypass::{Bypass, IDLE_TIMEOUT};
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;

use super::connection::Connection;
use crate::limits::{BYPASS_PAUSE, READS_BEFORE_BYPASS};
use crate::options::Limits;

/// One thread's way straight to one program.
#[derive(Default)]
pub(crate) struct Program {
    /// The idle connections, each with the time of the program's last response before the connection became idle.
    idle: RefCell<Vec<(Connection, Instant)>>,
    /// Whether a task that closes idle connections is running.
    is_swept: Cell<bool>,
    responded_at: Cell<Option<Instant>>,
    /// The number of reads in a row that began while the program's last response was recent.
    streak: Cell<u32>,
    paused_until: Cell<Option<Instant>>,
}

impl Program {
    /// A connection for one read, whose bypass `permits` that read. With `None`, the read must pass the sidecar.
    pub(crate) async fn connection(
        &self,
        instance: SocketAddr,
        limits: &Limits,
        permits: impl Fn(&Bypass) -> bool,
    ) -> Option<Connection> {
        let now = Instant::now();
        if !self.is_in_demand(now, limits.reply_validity) {
            // An idle connection could occupy the worker that the sidecar needs.
            self.idle.borrow_mut().clear();
            return None;
        }

        while let Some((connection, _)) = self.idle.borrow_mut().pop() {
            if connection.bypass.as_deref().is_some_and(&permits) && connection.is_quiet() {
                return Some(connection);
            }
        }
        if self.paused_until.get().is_some_and(|until| now < until) {
            return None;
        }

        match Box::pin(timeout(limits.connect_max, Bypass::open(instance))).await {
            Ok(Ok((stream, bypass))) if permits(&bypass) => {
                let mut connection = Connection::new(Either::Right(Either::Right(stream)));
                connection.bypass = Some(Box::new(bypass));
                Some(connection)
            }
            _ => {
                self.pause();
                None
            }
        }
    }

    fn is_in_demand(&self, now: Instant, reply_validity: Duration) -> bool {
        let responded_at = self.responded_at.get();
        if responded_at.is_some_and(|at| now < at + reply_validity) {
            self.streak.update(|streak| streak.saturating_add(1));
        } else {
            self.streak.set(0);
        }
        self.streak.get() >= READS_BEFORE_BYPASS
    }

    /// Records that the program has begun its response to a read, on either path.
    pub(crate) fn record_response(&self, now: Instant) {
        self.responded_at.set(Some(now));
    }

    /// Borrows no further connection for a while, because a bypass was refused, or did not pay off.
    pub(crate) fn pause(&self) {
        self.paused_until.set(Some(Instant::now() + BYPASS_PAUSE));
    }

    /// Keeps a borrowed connection for the next read.
    pub(super) fn release(self: &Rc<Self>, connection: Connection) {
        let since = self.responded_at.get().unwrap_or_else(Instant::now);
        self.idle.borrow_mut().push((connection, since));
        if !self.is_swept.replace(true) {
            tokio::task::spawn_local(self.clone().sweep());
        }
    }

    /// Closes idle connections, until there are none. The worker's own sweep is too slow for [`IDLE_TIMEOUT`].
    async fn sweep(self: Rc<Self>) {
        while !self.idle.borrow().is_empty() {
            sleep(IDLE_TIMEOUT / 2).await;

            let now = Instant::now();
            let mut idle = self.idle.borrow_mut();
            idle.retain(|(_, since)| now < *since + IDLE_TIMEOUT);
        }
        self.is_swept.set(false);
    }
}
