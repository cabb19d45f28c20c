//! The two types of machine.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether a machine is a system container, which shares its host's kernel, or a virtual machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MachineType {
    /// An unprivileged system container.
    #[default]
    Container,
    /// A virtual machine, which needs KVM.
    VirtualMachine,
}
