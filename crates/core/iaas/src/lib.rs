//! The IaaS model: tenants, zones, pools and machines, with their quotas, placement, flow policy and billing.
//!
//! This crate is pure (no IO, clock or async runtime). `dujiang-cloud` and `dujiang-billing` connect it to the store and
//! to Incus.

pub mod acl;
pub mod admission;
pub mod allocation;
pub mod application_flows;
pub mod applications;
pub mod backups;
pub mod billing;
pub mod database_proxies;
pub mod flow;
pub mod frontend;
pub mod inventory;
pub mod kinds;
mod lineage;
pub mod machine_flows;
pub mod money;
mod network_admission;
mod placement;
mod rejection;
pub mod requests;
pub mod retention;
mod table;

pub use allocation::Allocation;
pub use inventory::Inventory;
