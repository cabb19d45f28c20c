//! PostgreSQL's installed programs: how the agent finds and runs them, and reads their output.

pub(crate) mod column_versions;
pub(crate) mod installation;
pub(crate) mod tool_progress;
