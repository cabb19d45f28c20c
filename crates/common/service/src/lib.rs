//! Building blocks of the platform's long-running processes: HTTP serving, atomic files, process supervision,
//! sandboxes, logging and metrics.

pub mod build;
pub mod clock;
pub mod control_servers;
pub mod descriptors;
pub mod disk_space;
pub mod eviction;
pub mod files;
pub mod handlers;
pub mod http;
mod isolation;
pub mod layout;
pub mod lease_file;
pub mod lease_thread;
pub mod logging;
pub mod message_size;
pub mod metrics;
pub mod ports;
pub mod proc;
pub mod process;
pub mod programs;
pub mod proxy_protocol;
pub mod retry;
pub mod s3;
pub mod sandbox;
pub mod shares;
pub mod sm_tls;
mod sync;
pub mod text_file;
pub mod trash;
pub mod turn_file;
pub mod watchdog;

pub use isolation::{isolated, isolated_with_stack};
pub use sync::{lock, shutdown_signal};
