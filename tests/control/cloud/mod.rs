//! The cloud service: tenants, machines, volumes and networks, on a fake and on a real Incus.

mod disk_backups;
mod incus;
mod incus_conformance;
mod incus_networks;
mod machine_copies;
mod shared_storage;
mod tenants;
pub(crate) mod workflows;
