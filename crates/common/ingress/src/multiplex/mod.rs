//! Carries many requests at once over one connection between a gateway and an instance on the SDK.
//!
//! With a connection for each request, each request costs both processes a read, a write, two TLS records and a wake-up.
//! Here the gateway writes all requests that are ready together, and the instance writes all responses of one commit
//! together.
//!
//! 1. The gateway sends [`HANDSHAKE`], a readiness probe that asks for an upgrade. An instance that does not know the
//!    protocol answers the probe as usual.
//! 2. Each request is a *call* with a number. The request is one frame that holds ordinary HTTP/1.1, so the request
//!    keeps its own token, key and epoch.
//! 3. The response is HTTP/1.1 too, and comes in pieces. The instance sends a further piece only when the gateway asks
//!    for one. A slow client therefore delays no other call, and each side holds at most one piece of each call.
//! 4. An instance that stops announces that, and refuses further calls without running them.
//!
//! For example, the calls 7, 8 and 9 arrive in one read. Call 8 is a long statement, and gets its first piece. The calls 7
//! and 9 commit together 2 ms later, and their responses leave in one write, while call 8 still waits for its client.

mod client;
mod frame;
mod message;
mod server;

pub use client::{Call, Multiplexer};
pub use frame::{CALLS_MAX, HANDSHAKE};
pub use server::{Server, Upgrader};
