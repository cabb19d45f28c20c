//! The contents of a unit's database: the platform's roles and schema, the application's objects, and their upkeep.

mod amcheck;
pub(crate) mod catalog;
mod dependencies;
mod enforce;
pub(crate) mod extensions;
pub(crate) mod locale;
pub(crate) mod logged_tables;
pub(crate) mod materialized_views;
pub(crate) mod options;
mod passwords;
pub(crate) mod read_only;
mod reindex;
pub(crate) mod schema;
mod size_limit;
mod write_restriction;
