//! Client of the control plane API: endpoint failover, authentication, problem details, resources and watches.

mod client;
mod error;
mod events;
mod request;
mod resources;
mod watch;

pub use client::Client;
pub use error::Error;
pub use events::{Event, EventStream};
pub use request::{Precondition, Request};
pub use reqwest::{Method, StatusCode};
pub use resources::Resources;
