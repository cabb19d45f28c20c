//! One file per subcommand. Each has a `pub struct Args` (`clap::Args`) and a
//! `pub fn run(args: &Args, context: &Context) -> Result<(), Failure>`; what is asynchronous in it goes through
//! [`Context::block_on`](crate::context::Context::block_on). The doc comment of `Args` is its help; its variant
//! stands in `cli::Command`.

pub mod agent;
pub mod alerts;
pub mod app_token;
pub mod apply;
pub mod approve;
pub mod audit;
pub mod books;
pub mod completion;
pub mod control;
pub mod db;
pub mod delete;
pub mod down;
pub mod drill;
pub mod evidence;
pub mod gateway;
pub mod get;
pub mod guard;
pub mod load;
pub mod log_search;
pub mod login;
pub mod logs;
pub mod manifest;
pub mod move_unit;
pub mod objectives;
pub mod observe;
pub mod operations;
pub mod operator;
pub mod query;
pub mod refuse;
pub mod site;
pub mod status;
pub mod store;
pub mod token;
pub mod trace;
pub mod unit;
pub mod up;
pub mod user;
pub mod user_token;
pub mod verify;
pub mod version;
pub mod watch;
