//! What a database administrator asks of a primary: health reports, plans, `VACUUM` and `REINDEX`.

mod explain;
pub(crate) mod fragments;
mod reports;
mod standby_scans;
mod vacuum;
