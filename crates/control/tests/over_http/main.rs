//! The control plane over real HTTP and a real store in a temporary folder.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, also in what its tests share")]

mod access;
mod access_tokens;
mod app_tokens;
mod audit;
mod books;
mod browser;
mod console;
mod controller;
mod description;
mod drills;
mod etcd;
mod evidence;
mod factors;
mod figures;
mod garbage;
mod identity;
mod join;
mod made_up;
mod plane;
mod provider;
mod readiness;
mod resources;
mod secured;
mod sign_in;
mod sse;
mod two;
mod watches;
mod world;
