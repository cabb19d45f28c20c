//! The protocol by which sidecars, gateways and agents reach the member of a clustered application, and its clients.
//!
//! A member's sidecar accepts connections under mutual TLS. Each connection begins with one [`Request`], and then carries
//! heartbeats, a TCP connection of an application or a peer, or the input and output of a script.
//!
//! For example, `shop` connects to 127.64.3.100:3306 at 10:00:00. Its sidecar has been watching all three members of
//! `orders`, and knows from their heartbeats that `orders-1` is the writer. The sidecar therefore relays the connection
//! to that member. At 10:05:00, the member's host freezes. At 10:05:06, the sidecar has missed the heartbeats for six
//! seconds and closes the connection, so that `shop` reconnects. The new connection waits until `orders-0` announces
//! that it is the writer. The control plane takes no part in any of these steps.

mod client;
pub mod frames;
mod lease;
mod protocol;
mod script;
pub mod session;

pub use client::{Destination, MemberClient};
pub use lease::{LeaseClaim, LeaseGrant};
pub use protocol::{
    HEARTBEAT_INTERVAL, Heartbeat, MemberId, Purpose, Reply, Request, Server, Socket, Tunnel,
    buffered, read_message, relay, tune, write_message,
};
pub use script::{ScriptResult, run_script};
