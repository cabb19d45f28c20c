//! Backups of machines and volumes in the repository, and their schedules.

use dujiang_api::resource::kind::{Harmless, qualify};
use dujiang_api::{AccessClass, Kind, Object, ResourceSet};
use dujiang_types::{FieldError, FieldErrors, Scope, ScopeLevel};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::provision::{ProvisionStatus, validate_in_environment, validate_unchanged};
use super::scopes::EnvironmentSpec;

/// When a machine or volume is backed up, and how many backups are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskBackupSchedule {
    /// Hours between backups, from 1 to 168.
    pub interval_hours: u16,
    /// Scheduled backups to keep, from 1 to 30.
    pub retention: u16,
}

impl DiskBackupSchedule {
    /// The time between backups.
    pub fn interval(self) -> SignedDuration {
        SignedDuration::from_hours(self.interval_hours.into())
    }

    pub(super) fn validate(self, errors: &mut FieldErrors) {
        errors.range("spec.backup.interval_hours", self.interval_hours, 1..=168);
        errors.range("spec.backup.retention", self.retention, 1..=30);
    }
}

/// An encrypted, crash-consistent copy of a machine's root disk or of a volume, in the backup repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskBackupSpec {
    /// The machine to back up, without its volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The volume to back up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
}

impl Kind for DiskBackupSpec {
    type Status = ProvisionStatus;

    const KIND: &'static str = "DiskBackup";
    const PLURAL: &'static str = "diskbackups";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("State", "/status/state"),
        ("Machine", "/spec/machine"),
        ("Volume", "/spec/volume"),
        ("Backed up", "/status/backed_up_at"),
        ("Size GiB", "/status/provisioned/storage_gib"),
    ];
    const RELATED: &'static [&'static str] = &[EnvironmentSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::TenantWorkload;
    const PART_OF: &'static [&'static str] = &["environments"];
    const HOLDS_DATA: bool = true;
    const HARMLESS: &'static [Harmless] = &[Harmless::Creation];

    fn initial_status(&self, _: Timestamp) -> ProvisionStatus {
        ProvisionStatus::default()
    }

    // The source is not a reference, because a backup can outlive it.
    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        match (&mut self.machine, &mut self.volume) {
            (Some(machine), None) => qualify(scope, "spec.machine", machine),
            (None, Some(volume)) => qualify(scope, "spec.volume", volume),
            _ => Err(FieldError::new("spec", "set either machine or volume")),
        }
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_in_environment(&new.metadata, others, errors);
        validate_unchanged("spec", &new.spec, old.map(|old| &old.spec), errors);
    }
}
