//! The two types of machine, and the firmware of a virtual machine.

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

/// The firmware with which a virtual machine boots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Firmware {
    /// UEFI, which starts only boot loaders that Microsoft has signed.
    SecureBoot,
    /// UEFI, which starts any boot loader.
    Uefi,
    /// A legacy BIOS, which starts the boot loader in the disk's first sector.
    Bios,
}
