//! Both ends of a durable cache on Redis or Valkey: the agent's [`Server`] driver, and the sidecar's [`Relay`].
//!
//! The engine replicates asynchronously, so the relay holds the reply to each write until a [`Barrier`] has seen the
//! write on the replicas. The reply to a read is held too if the primary has such a write.
//!
//! When the primary changes, the old primary must stop accepting writes, and the relay must know which commands it can
//! safely resend. Each epoch therefore has its own ACL user:
//!
//! 1. The driver creates the epoch's user when it promotes a server.
//! 2. To *seal* the epoch, the driver removes all permissions of that user, and then writes a marker. A replica that
//!    has the marker has every write of the epoch.
//! 3. The sealed server refuses every command without effect, so the relay can resend the refused commands to the next
//!    primary.
//!
//! For example, the primary in chengdu-1 seals epoch 7 at 10:00:00.000. A program's `INCR visits` arrives 1 ms later
//! and is refused with `NOPERM`, which the relay withholds. Once chengdu-2 is promoted with epoch 8, the relay logs in
//! there as `client-8` and resends the command. The program sees one reply, and the counter rises once.

mod backup;
mod barrier;
mod checksums;
mod command;
mod config;
mod connection;
mod credentials;
mod cursor;
mod error;
mod last_id;
mod marker;
mod memory;
mod observation;
mod output;
mod relay;
mod resp;
mod server;
mod session;
mod session_state;
mod volatile;

pub use backup::Scratch;
pub use barrier::Barrier;
pub use config::{DATA_DIR, IDENTITY_FILE, durable_config, executable};
pub use error::Error;
pub use memory::MemoryBudget;
pub use relay::Relay;
pub use server::{Directive, Server};
pub use volatile::VolatileCache;
