//! The `dujiang` command line: its command tree, and the commands that link the installer, the agent or a server.
//!
//! The other commands are in `dujiang-commands`, which is not compiled again when a server changes.

pub mod cli;
pub mod commands;
mod diagnosis;
mod installation;
mod precedence;
