//! The resource kinds of the cloud.

mod catalog;
mod disk_backup;
mod domain;
mod frontend;
mod invoice;
mod machine;
mod machine_type;
mod network;
mod pool;
mod provision;
mod scopes;
mod storage;

pub use catalog::*;
pub use disk_backup::*;
pub use domain::*;
use dujiang_api::Registry;
pub use frontend::*;
pub use invoice::*;
pub use machine::*;
pub use machine_type::*;
pub use network::*;
pub use pool::*;
pub use provision::*;
pub use scopes::*;
pub use storage::*;

/// Builds the registry of resource kinds with the platform's built-in kinds and the kinds of the cloud.
pub fn registry() -> Registry {
    let mut registry = dujiang_api::kinds::registry();
    register(&mut registry);
    registry
}

/// Registers the cloud's kinds. Each kind comes after the kinds to which it refers.
pub fn register(registry: &mut Registry) {
    registry.register::<DomainSpec>();
    registry.register::<FlavorSpec>();
    registry.register::<ImageSpec>();
    registry.register::<ZoneSpec>();
    registry.register::<PoolSpec>();
    registry.register::<TemplateSpec>();
    registry.register::<PriceListSpec>();
    registry.register::<TenantSpec>();
    registry.register::<ProjectSpec>();
    registry.register::<EnvironmentSpec>();
    registry.register::<NetworkSpec>();
    registry.register::<MachineSpec>();
    registry.register::<VolumeSpec>();
    registry.register::<SnapshotSpec>();
    registry.register::<DiskBackupSpec>();
    registry.register::<FloatingAddressSpec>();
    registry.register::<LoadBalancerSpec>();
    registry.register::<ExternalSystemSpec>();
    registry.register::<FlowRuleSpec>();
    registry.register::<InvoiceSpec>();
    registry.register::<AdjustmentSpec>();
}
