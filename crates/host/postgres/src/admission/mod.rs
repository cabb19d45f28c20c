//! Decides when the application may use a database, and ends the application's sessions when it may not.

pub(crate) mod drain;
mod slots;
mod standby_readers;
pub(crate) mod unproven_promotion;
