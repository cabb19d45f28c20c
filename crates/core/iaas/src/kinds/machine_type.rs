//! The two types of machine.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How a machine is isolated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MachineType {
    /// An unprivileged system container.
    #[default]
    Container,
    /// A virtual machine, which needs KVM.
    VirtualMachine,
}
