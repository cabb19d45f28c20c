//! The `dujiang` command line, including the entry points of the platform's own processes.

mod accounts;
pub mod argument_error;
pub mod changes;
pub mod cli;
pub mod commands;
mod config_file;
pub mod context;
mod deletion;
mod delivery;
mod diagnosis;
mod disk_image;
mod edit;
pub mod format;
mod installation;
pub mod login;
pub mod operations;
mod operator_certificate;
pub mod output;
pub mod progress;
mod provision;
pub mod resources;
mod scopes;
pub mod table;
mod terminal;
pub mod token;
