//! Machines: system containers and virtual machines.

use dujiang_api::resource::kind::{Harmless, qualify};
use dujiang_api::{AccessClass, Kind, Object, Reference, ResourceSet};
use dujiang_types::{FieldError, FieldErrors, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::catalog::FlavorSpec;
use super::disk_backup::DiskBackupSchedule;
use super::machine_type::{Firmware, MachineType};
use super::provision::{
    ProvisionStatus, validate_in_environment, validate_text, validate_unchanged,
};
use super::scopes::EnvironmentSpec;

/// The name of the network that machines use by default.
pub(crate) const DEFAULT_NETWORK: &str = "default";
const USER_DATA_BYTES_MAX: usize = 16 << 10;
const SSH_KEY_BYTES_MAX: usize = 2 << 10;

/// The desired power state of a machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Power {
    /// The machine should run. It is started again even after a shutdown from within the machine.
    #[default]
    Running,
    /// The machine should be stopped. Only its disk is billed then.
    Stopped,
}

/// A system container or virtual machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MachineSpec {
    /// The flavor, which sets the machine's size. Changing the flavor resizes the machine, but the disk cannot shrink.
    pub flavor: String,
    /// The image from which the machine is created. Without an image or a backup, the machine waits for the disk that
    /// `dujiang machine import` uploads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Whether the machine is a system container or a virtual machine. Cannot change.
    #[serde(default, rename = "type")]
    pub kind: MachineType,
    /// The firmware of a virtual machine, from its next start. Default: the firmware in its backup, or else `secure-boot`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub firmware: Option<Firmware>,
    /// Whether the machine should be running or stopped.
    #[serde(default)]
    pub power: Power,
    /// The machine's network. Default: the network `default`, which is created if it does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// OpenSSH public keys, which cloud-init installs at the first boot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ssh_keys: Vec<String>,
    /// cloud-init user data. It is stored and audited in plain text, so it must hold no secrets.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user_data: String,
    /// The machines of an environment with the same value never share a host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anti_affinity: Option<String>,
    /// The machine's backup schedule. Without backups, the machine is lost if its host is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<DiskBackupSchedule>,
    /// The backup from which the machine is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_from: Option<String>,
}

/// The id of a machine's network.
pub fn network_of(machine: &Object<MachineSpec>) -> String {
    machine
        .spec
        .network
        .clone()
        .unwrap_or_else(|| machine.scope().id_of(DEFAULT_NETWORK))
}

impl Kind for MachineSpec {
    type Status = ProvisionStatus;

    const KIND: &'static str = "Machine";
    const PLURAL: &'static str = "machines";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("State", "/status/state"),
        ("Ready", "/status/conditions/0/status"),
        ("Flavor", "/spec/flavor"),
        ("Image", "/spec/image"),
        ("Address", "/status/address"),
        ("Zone", "/metadata/labels/zone"),
        ("Backed up", "/status/backed_up_at"),
    ];
    const RELATED: &'static [&'static str] = &[EnvironmentSpec::PLURAL, FlavorSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::TenantWorkload;
    const PART_OF: &'static [&'static str] = &["environments"];
    const HOLDS_DATA: bool = true;
    const HARMLESS: &'static [Harmless] = &[Harmless::Field("spec.power")];

    fn initial_status(&self, _: Timestamp) -> ProvisionStatus {
        ProvisionStatus::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        if let Some(backup) = &mut self.restore_from {
            qualify(scope, "spec.restore_from", backup)?;
        }

        self.network
            .iter_mut()
            .try_for_each(|network| qualify(scope, "spec.network", network))
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        let old = old.map(|old| &old.spec);
        validate_in_environment(&new.metadata, others, errors);
        validate_text(
            "spec.anti_affinity",
            spec.anti_affinity.as_deref().unwrap_or_default(),
            errors,
        );

        let too_long = format!("exceeds {USER_DATA_BYTES_MAX} bytes");
        errors.require(
            spec.user_data.len() <= USER_DATA_BYTES_MAX,
            "spec.user_data",
            too_long,
        );
        errors.length("spec.ssh_keys", spec.ssh_keys.len(), 0..=16);

        for (index, key) in spec.ssh_keys.iter().enumerate() {
            let is_public = ["ssh-", "ecdsa-", "sk-"]
                .iter()
                .any(|prefix| key.starts_with(prefix));
            let is_valid =
                is_public && key.len() <= SSH_KEY_BYTES_MAX && !key.contains(char::is_control);
            errors.require(
                is_valid,
                &format!("spec.ssh_keys[{index}]"),
                "must be one line of an OpenSSH .pub file",
            );
        }

        errors.require(
            spec.firmware.is_none() || spec.kind == MachineType::VirtualMachine,
            "spec.firmware",
            "applies only to a virtual machine; remove it",
        );

        if let Some(schedule) = spec.backup {
            schedule.validate(errors);
        }
        errors.require(
            spec.image.is_none() || spec.restore_from.is_none(),
            "spec.restore_from",
            "cannot be combined with an image",
        );

        validate_unchanged(
            "spec.restore_from",
            &spec.restore_from,
            old.map(|old| &old.restore_from),
            errors,
        );
        validate_unchanged("spec.image", &spec.image, old.map(|old| &old.image), errors);
        validate_unchanged("spec.type", &spec.kind, old.map(|old| &old.kind), errors);
        validate_unchanged(
            "spec.network",
            &spec.network,
            old.map(|old| &old.network),
            errors,
        );
        validate_unchanged(
            "spec.ssh_keys",
            &spec.ssh_keys,
            old.map(|old| &old.ssh_keys),
            errors,
        );
        validate_unchanged(
            "spec.user_data",
            &spec.user_data,
            old.map(|old| &old.user_data),
            errors,
        );
        validate_unchanged(
            "spec.anti_affinity",
            &spec.anti_affinity,
            old.map(|old| &old.anti_affinity),
            errors,
        );
    }

    // The network is checked in admission, which can create the default one.
    fn references(machine: &Object<Self>) -> Vec<Reference> {
        vec![Reference::to::<FlavorSpec>(
            "spec.flavor",
            &machine.spec.flavor,
        )]
    }
}
