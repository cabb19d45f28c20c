//! The commands of `dujiang` that need no code of the installer, the agent or the control plane, and what all commands share:
//! the context, output formats, tables and progress.

mod accounts;
pub mod argument_error;
pub mod changes;
mod collectors;
pub mod commands;
mod config_file;
pub mod context;
mod deletion;
mod delivery;
mod disk_image;
pub mod dumps;
pub mod edit;
pub mod format;
pub mod login;
pub mod names;
pub mod operations;
mod operator_certificate;
pub mod output;
pub mod progress;
pub mod provision;
pub mod psql;
pub mod resources;
pub mod scopes;
mod session;
pub mod table;
pub mod terminal;
pub mod token;
pub mod upgrade_check;
pub mod verdicts;
