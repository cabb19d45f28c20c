//! Client of the control plane API: endpoint failover, authentication, problem details, resources and watches.

mod client;
mod endpoint_tasks;
mod error;
mod events;
mod failure;
mod operations;
mod request;
mod resources;
pub mod tasks;
mod watch;

pub use client::{Client, base_url};
pub use endpoint_tasks::EndpointTasks;
pub use error::Error;
pub use events::{Event, EventStream};
pub use request::{Precondition, Request};
pub use reqwest::{Method, StatusCode};
pub use resources::Resources;
