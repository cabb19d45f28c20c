//! The target and the preflight report of an import.

use serde::Serialize;

/// The type of Incus instance for which an image is converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The image is converted for a system container, which needs a tar archive of the root file system.
    Container,
    /// The image is converted for a virtual machine, which needs a qcow2 disk.
    VirtualMachine,
}

/// The kind of firmware that a disk's boot loader needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Boot {
    /// The disk has an EFI system partition.
    Uefi,
    /// The disk has no EFI system partition.
    Bios,
}

/// The preflight report of an import: what the source disk or archive contains, and whether it can run on this host.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The source's format: `tar`, `tar+gzip`, `tar+xz`, `tar+zstd`, `raw`, `qcow2` or `vmdk`.
    pub format: String,
    /// The name of the operating system in the image, according to os-release(5); `None` if it could not be determined.
    pub os: Option<String>,
    /// The size of the converted file, in bytes.
    pub bytes: u64,
    /// The results of the individual preflight checks, such as whether the image has an init program and the right CPU
    /// architecture.
    pub checks: Vec<Check>,
}

impl Report {
    /// Whether the image may be imported, because none of its preflight checks has failed. Warnings do not prevent an
    /// import.
    pub fn passed(&self) -> bool {
        self.checks
            .iter()
            .all(|check| check.level != Level::Failure)
    }
}

/// The result of one preflight check of an imported image, such as whether the image has an init program.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// The stable name of the preflight check, such as `init` or `architecture`.
    pub name: &'static str,
    /// Whether the preflight check has passed, gives a warning, or has failed.
    pub level: Level,
    /// What was found, and the remedy if one is needed.
    pub detail: String,
}

impl Check {
    pub(crate) fn pass(name: &'static str, detail: impl Into<String>) -> Self {
        Self {
            name,
            level: Level::Pass,
            detail: detail.into(),
        }
    }

    pub(crate) fn warning(name: &'static str, detail: impl Into<String>) -> Self {
        Self {
            name,
            level: Level::Warning,
            detail: detail.into(),
        }
    }

    pub(crate) fn failure(name: &'static str, detail: impl Into<String>) -> Self {
        Self {
            name,
            level: Level::Failure,
            detail: detail.into(),
        }
    }
}

/// The outcome of one preflight check of an imported image. Only a failure prevents the import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The preflight check has found no problem, so no action is needed.
    Pass,
    /// The image can be imported, but the instance may need changes afterwards.
    Warning,
    /// The image must not be imported, because the instance would not start.
    Failure,
}
