//! Integration tests of the API server, over real HTTP and a real store.

#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

mod access_tokens;
mod app_reports;
mod app_tokens;
mod approvals;
mod assignments;
mod audit;
mod authorization;
mod browser;
mod console;
mod console_tls;
mod controller;
mod controller_runtime;
mod custom_kind;
mod drills;
mod etcd;
mod evidence;
mod factors;
mod fake_hosts;
mod fleet;
mod hosts;
mod incus;
mod isolation;
mod join;
mod malformed;
mod members;
mod mtls;
mod oidc;
mod openapi;
mod openapi_fuzz;
mod pipelines;
mod protection;
mod readiness;
mod recording_store;
mod resources;
mod server;
mod sessions;
mod sse;
mod telemetry;
mod tenants;
mod visibility;
mod watches;
mod workflows;
