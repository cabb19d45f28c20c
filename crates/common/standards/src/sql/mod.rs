//! Parses a PostgreSQL migration into the facts about its statements (ADR 0110).

mod facts;
mod script;
mod session;
mod statement;
mod syntax;

pub(crate) use facts::facts;
