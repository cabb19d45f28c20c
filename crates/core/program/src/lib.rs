//! Builds the environment and the arguments of an application's program. The crate performs no I/O.

pub mod environment;
mod inline_code;
pub mod machine;
mod shell_script;
pub mod variables;
