//! Volumes, and snapshots of machines and volumes.

use dujiang_api::resource::kind::{Harmless, qualify};
use dujiang_api::{AccessClass, Kind, Object, Reference, ResourceSet};
use dujiang_types::{FieldError, FieldErrors, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::disk_backup::DiskBackupSchedule;
use super::machine::MachineSpec;
use super::provision::{
    DISK_GIB_MAX, ProvisionStatus, validate_in_environment, validate_unchanged,
};
use super::scopes::EnvironmentSpec;

/// The device names that every machine has. A volume cannot have such an id, because a mounted volume becomes a device
/// named after the id.
const MACHINE_DEVICES: [&str; 2] = ["root", "eth0"];

/// A file system that outlives the machine that mounts it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeSpec {
    /// The volume's size in GiB, which can only grow.
    pub size_gib: u64,
    /// The machine and the path at which the volume is mounted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attachment: Option<Attachment>,
    /// The volume's backup schedule. Without backups, the volume is lost if its host is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<DiskBackupSchedule>,
    /// The backup from which the volume is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_from: Option<String>,
}

/// The machine and the path at which a volume is mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Attachment {
    /// The machine that mounts the volume. It must be in the volume's environment.
    pub machine: String,
    /// The absolute path of the mount point.
    pub path: String,
}

impl VolumeSpec {
    /// The id of the machine that mounts this volume, if any.
    pub fn machine(&self) -> Option<&str> {
        self.attachment
            .as_ref()
            .map(|attachment| attachment.machine.as_str())
    }
}

impl Kind for VolumeSpec {
    type Status = ProvisionStatus;

    const KIND: &'static str = "Volume";
    const PLURAL: &'static str = "volumes";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("State", "/status/state"),
        ("Ready", "/status/conditions/0/status"),
        ("Size GiB", "/spec/size_gib"),
        ("Machine", "/spec/attachment/machine"),
        ("Path", "/spec/attachment/path"),
        ("Backed up", "/status/backed_up_at"),
    ];
    const RELATED: &'static [&'static str] = &[EnvironmentSpec::PLURAL, MachineSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::TenantWorkload;
    const PART_OF: &'static [&'static str] = &["environments"];
    const HOLDS_DATA: bool = true;

    fn initial_status(&self, _: Timestamp) -> ProvisionStatus {
        ProvisionStatus::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        if let Some(backup) = &mut self.restore_from {
            qualify(scope, "spec.restore_from", backup)?;
        }

        self.attachment.iter_mut().try_for_each(|attachment| {
            qualify(scope, "spec.attachment.machine", &mut attachment.machine)
        })
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_in_environment(&new.metadata, others, errors);
        errors.require(
            !MACHINE_DEVICES.contains(&new.id()),
            "metadata.name",
            "is the name of a device of every machine; choose another",
        );
        errors.range(
            "spec.size_gib",
            new.spec.size_gib,
            old.map_or(1, |old| old.spec.size_gib)..=DISK_GIB_MAX,
        );
        validate_unchanged(
            "spec.restore_from",
            &new.spec.restore_from,
            old.map(|old| &old.spec.restore_from),
            errors,
        );
        if let Some(schedule) = new.spec.backup {
            schedule.validate(errors);
        }

        if let Some(Attachment { path, .. }) = &new.spec.attachment {
            let is_part = |part: &str| {
                !part.is_empty()
                    && !part.starts_with('.')
                    && part.chars().all(|character| {
                        character.is_ascii_alphanumeric() || "._-".contains(character)
                    })
            };
            let is_valid = path.len() <= 128
                && path
                    .strip_prefix('/')
                    .is_some_and(|path| path.split('/').all(is_part));
            errors.require(
                is_valid,
                "spec.attachment.path",
                "must be a normalized absolute path, such as /srv/data",
            );
            errors.require(
                !matches!(path.split('/').nth(1), Some("dev" | "proc" | "sys")),
                "spec.attachment.path",
                "must be outside /dev, /proc and /sys",
            );
        }
    }

    fn references(volume: &Object<Self>) -> Vec<Reference> {
        if volume.metadata.deleted_at.is_some() {
            return Vec::new();
        }

        let machine = volume.spec.machine();
        machine
            .map(|name| Reference::to::<MachineSpec>("spec.attachment.machine", name))
            .into_iter()
            .collect()
    }
}

/// A crash-consistent copy of a machine's root disk or of a volume, in the same storage pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotSpec {
    /// The machine to copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The volume to copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
}

impl SnapshotSpec {
    /// The machine or volume that this snapshot copies, as the plural of its kind and its id.
    pub fn source(&self) -> (&'static str, &str) {
        match &self.machine {
            Some(machine) => (MachineSpec::PLURAL, machine),
            None => (
                VolumeSpec::PLURAL,
                self.volume.as_deref().unwrap_or_default(),
            ),
        }
    }
}

impl Kind for SnapshotSpec {
    type Status = ProvisionStatus;

    const KIND: &'static str = "Snapshot";
    const PLURAL: &'static str = "snapshots";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("State", "/status/state"),
        ("Machine", "/spec/machine"),
        ("Volume", "/spec/volume"),
        ("Size GiB", "/status/requested/storage_gib"),
    ];
    const RELATED: &'static [&'static str] = &[
        EnvironmentSpec::PLURAL,
        MachineSpec::PLURAL,
        VolumeSpec::PLURAL,
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::TenantWorkload;
    const PART_OF: &'static [&'static str] = &["environments"];
    const HOLDS_DATA: bool = true;
    const HARMLESS: &'static [Harmless] = &[Harmless::Creation];

    fn initial_status(&self, _: Timestamp) -> ProvisionStatus {
        ProvisionStatus::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        if let Some(machine) = &mut self.machine {
            qualify(scope, "spec.machine", machine)?;
        }
        if let Some(volume) = &mut self.volume {
            qualify(scope, "spec.volume", volume)?;
        }

        Ok(())
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_in_environment(&new.metadata, others, errors);
        errors.require(
            new.spec.machine.is_some() != new.spec.volume.is_some(),
            "spec",
            "set either machine or volume",
        );
        validate_unchanged("spec", &new.spec, old.map(|old| &old.spec), errors);
    }

    fn references(snapshot: &Object<Self>) -> Vec<Reference> {
        if snapshot.metadata.deleted_at.is_some() {
            return Vec::new();
        }

        let machine = snapshot
            .spec
            .machine
            .iter()
            .map(|name| Reference::to::<MachineSpec>("spec.machine", name));
        let volume = snapshot
            .spec
            .volume
            .iter()
            .map(|name| Reference::to::<VolumeSpec>("spec.volume", name));

        machine.chain(volume).collect()
    }
}
