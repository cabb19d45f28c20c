//! Gateway integration tests over real sockets, with scripted clients, instances and a control server.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod active_active;
mod bypass;
mod certificates;
mod client_port;
mod dmz;
mod hold;
mod hostile_clients;
mod http;
mod load_balancer;
mod mtls;
mod multiplex;
mod nginx;
mod overload;
mod policies;
mod published_ports;
mod retry;
mod routing;
mod service_calls;
mod session_affinity;
mod support;
