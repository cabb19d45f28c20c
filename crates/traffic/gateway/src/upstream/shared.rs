//! The one connection that a thread's small requests to an instance on the SDK share.
//!
//! No request waits for this connection. Until the connection is open, each request takes a connection of its own.

use std::cell::{Cell, RefCell};
use std::io;
use std::time::Instant;

use dujiang_ingress::multiplex::{HANDSHAKE, Multiplexer};
use http::{Method, StatusCode};
use tokio::time::timeout;
use tokio_util::either::Either;

use super::connection::{Connection, Exchange};
use crate::limits::{MULTIPLEX_RETRY, POOL_FRESH_MAX, POOL_IDLE_MAX};
use crate::message::payload::Payload;

#[derive(Default)]
pub(super) struct SharedConnection {
    multiplexer: RefCell<Option<Multiplexer>>,
    /// When the next attempt to open the connection may begin.
    retry_at: Cell<Option<Instant>>,
}

impl SharedConnection {
    /// Opens a call for one request; `None` if the request needs a connection of its own.
    pub(super) fn call(&self, may_resend: bool, now: Instant) -> Option<Connection> {
        let multiplexer = self.multiplexer.borrow();
        let multiplexer = multiplexer.as_ref()?;

        // A silent instance may be frozen. The handshake of a new connection finds that out before the request is sent.
        let is_fresh = now < multiplexer.heard_at() + POOL_FRESH_MAX;
        if is_fresh || may_resend && multiplexer.is_idle() {
            Some(Connection::new(Either::Left(Either::Right(
                multiplexer.call()?,
            ))))
        } else {
            None
        }
    }

    /// Whether the caller must now [open](Self::open) the connection.
    pub(super) fn claim_opening(&self, now: Instant) -> bool {
        let is_due = self
            .multiplexer
            .borrow()
            .as_ref()
            .is_none_or(Multiplexer::is_closing)
            && self.retry_at.get().is_none_or(|at| now >= at);
        if is_due {
            self.retry_at.set(Some(now + MULTIPLEX_RETRY));
        }
        is_due
    }

    /// Asks the instance to switch `connection` to frames. Returns the future that runs the connection.
    pub(super) async fn open(
        &self,
        mut connection: Connection,
    ) -> io::Result<impl Future<Output = io::Result<()>> + use<>> {
        let (mut request, mut payload) = (HANDSHAKE.to_vec(), Payload::None);
        let mut exchange = Exchange::new(&mut connection, &Method::GET, &mut request, &mut payload);
        let (head, _) = timeout(MULTIPLEX_RETRY, exchange.run())
            .await?
            .map_err(io::Error::other)?;
        if head.status != StatusCode::SWITCHING_PROTOCOLS {
            return Err(io::ErrorKind::Unsupported.into());
        }

        let (multiplexer, driver) = Multiplexer::new(connection.into_stream());
        self.multiplexer.replace(Some(multiplexer));
        Ok(driver)
    }

    /// Closes the connection, after its calls, if the instance has been silent for `POOL_IDLE_MAX`.
    pub(super) fn expire_idle(&self, now: Instant) {
        let mut multiplexer = self.multiplexer.borrow_mut();
        multiplexer.take_if(|multiplexer| now >= multiplexer.heard_at() + POOL_IDLE_MAX);
    }
}
