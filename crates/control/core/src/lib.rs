//! What the API server and the services of the control plane are built on.
//!
//! - [`Cluster`] is the state of the platform as one control server knows it. It gives no access to the root keys.
//! - A service implements [`controller::Controller`], [`operations::Workflow`] and [`admission::AdmissionStep`], declares
//!   its [`router::Routes`], and adds all of them to the [`Extensions`] of a server.
//! - The other modules hold the rules that both the API server and the services apply, such as authorization, approval
//!   and deletion.
//!
//! The API server adds listeners, sign-in and the resource API. It does not know the services, and they do not know it.

pub mod accounts;
pub mod admission;
pub mod application_tokens;
pub mod approval;
pub mod archive;
pub mod audit;
pub mod authz;
pub mod backup_history;
pub mod body;
pub mod cache;
pub mod caller;
pub mod cluster;
pub mod codec;
pub mod conditions;
pub mod controller;
pub mod database_certificates;
pub mod deletion;
pub mod error;
mod extensions;
pub mod initial_unit;
pub mod keys;
pub mod operations;
pub mod policies;
pub mod proxy;
pub mod request;
pub mod router;
pub mod scopes;
pub mod selector;
pub mod shares;
pub mod stream;
pub mod telemetry_filter;
pub mod visibility;

pub use cluster::{Cluster, UnfencedStore};
pub use extensions::Extensions;
