//! The catalog: zones, and the flavors, images and environment templates that they offer.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::postgres::extensions::validate_allowed;
use dujiang_api::resource::Empty;
use dujiang_api::resource::kind::Harmless;
use dujiang_api::{AccessClass, Kind, Object, Reference, ResourceSet};
use dujiang_types::FieldErrors;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::machine_type::MachineType;
use super::provision::{DISK_GIB_MAX, validate_text, validate_unchanged};
use crate::allocation::{Allocation, Quota};

/// The only names that a security zone can have.
pub const ZONES: [&str; 3] = ["dev-test", "dmz", "internal"];

/// The name of the security zone `internal`, to which the built-in environment belongs.
pub const INTERNAL: &str = "internal";

/// A security zone, which spans data centers: `dev-test`, `dmz` or `internal`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ZoneSpec {
    /// Whether changes in the zone, and of the zone, need four-eyes approval unless they are harmless.
    pub approval: bool,
    /// The flavors (machine sizes) that machines in this zone may have.
    #[serde(default)]
    pub flavors: BTreeSet<String>,
    /// The images that machines may be created from.
    #[serde(default)]
    pub images: BTreeSet<String>,
    /// Hours for which deleted machines, volumes and snapshots remain restorable.
    #[serde(default = "default_retention_hours")]
    pub retention_hours: u16,
    /// The PostgreSQL extensions that applications may create besides the trusted extensions, such as `orafce`. Removing an entry drops nothing.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub database_extensions: BTreeSet<String>,
}

fn default_retention_hours() -> u16 {
    7 * 24
}

impl Kind for ZoneSpec {
    type Status = Empty;

    const KIND: &'static str = "Zone";
    const PLURAL: &'static str = "zones";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Approval", "/spec/approval"),
        ("Flavors", "/spec/flavors"),
        ("Images", "/spec/images"),
        ("Retention hours", "/spec/retention_hours"),
    ];
    const RELATED: &'static [&'static str] = &[FlavorSpec::PLURAL, ImageSpec::PLURAL];
    const ACCESS: AccessClass = AccessClass::Catalog;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        errors.require(
            ZONES.contains(&new.name()),
            "metadata.name",
            format!("must be one of {}", ZONES.join(", ")),
        );
        validate_allowed(
            "spec.database_extensions",
            &new.spec.database_extensions,
            errors,
        );
    }

    fn references(zone: &Object<Self>) -> Vec<Reference> {
        let flavors = zone
            .spec
            .flavors
            .iter()
            .map(|name| Reference::to::<FlavorSpec>("spec.flavors", name));
        flavors
            .chain(
                zone.spec
                    .images
                    .iter()
                    .map(|name| Reference::to::<ImageSpec>("spec.images", name)),
            )
            .collect()
    }
}

/// A machine size: CPUs, memory and root disk. A flavor cannot change after its creation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FlavorSpec {
    /// The number of virtual CPUs that a machine of this flavor has.
    pub cpu: u64,
    /// The memory of a machine of this flavor, in MiB.
    pub memory_mib: u64,
    /// Size of the root disk in GiB.
    pub disk_gib: u64,
}

impl FlavorSpec {
    /// The CPUs, memory and storage that one machine of this flavor counts toward quotas and pool capacity.
    pub fn allocation(&self) -> Allocation {
        Allocation {
            cpu: self.cpu,
            memory_mib: self.memory_mib,
            storage_gib: self.disk_gib,
            machines: 1,
            ..Allocation::default()
        }
    }
}

impl Kind for FlavorSpec {
    type Status = Empty;

    const KIND: &'static str = "Flavor";
    const PLURAL: &'static str = "flavors";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("CPU", "/spec/cpu"),
        ("Memory MiB", "/spec/memory_mib"),
        ("Disk GiB", "/spec/disk_gib"),
    ];
    const ACCESS: AccessClass = AccessClass::Catalog;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        errors.range("spec.cpu", new.spec.cpu, 1..=1024);
        errors.range("spec.memory_mib", new.spec.memory_mib, 32..=16 << 20);
        errors.range("spec.disk_gib", new.spec.disk_gib, 1..=DISK_GIB_MAX);
        validate_unchanged("spec", &new.spec, old.map(|old| &old.spec), errors);
    }
}

/// An operating system image. `dujiang image upload` supplies its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImageSpec {
    /// A description of the image, which users see in the catalog.
    #[serde(default)]
    pub description: String,
    /// The type of machine that the image boots.
    #[serde(default, rename = "type")]
    pub kind: MachineType,
}

/// The status of an operating system image, which lists the pools to which its content has been uploaded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageStatus {
    /// The engine's fingerprint of the content, for each pool that has it.
    pub pools: BTreeMap<String, String>,
}

impl Kind for ImageSpec {
    type Status = ImageStatus;

    const KIND: &'static str = "Image";
    const PLURAL: &'static str = "images";
    const COLUMNS: &'static [(&'static str, &'static str)] =
        &[("Type", "/spec/type"), ("Description", "/spec/description")];
    const ACCESS: AccessClass = AccessClass::Catalog;
    const HOLDS_DATA: bool = true;
    const HARMLESS: &'static [Harmless] = &[Harmless::Field("spec.description")];

    fn initial_status(&self, _: Timestamp) -> ImageStatus {
        ImageStatus::default()
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_text("spec.description", &new.spec.description, errors);
        validate_unchanged(
            "spec.type",
            &new.spec.kind,
            old.map(|old| &old.spec.kind),
            errors,
        );
    }
}

/// A template for new environments, with their default quota and the machines that are created in them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TemplateSpec {
    /// A description of the environment template, which users see in the catalog.
    #[serde(default)]
    pub description: String,
    /// The quota of an environment that is created from this template and sets no quota of its own.
    #[serde(default)]
    pub quota: Quota,
    /// The machines to create in each new environment that uses this template, by name.
    #[serde(default)]
    pub machines: BTreeMap<String, TemplateMachine>,
}

/// A machine that is created automatically in each new environment that uses the template.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TemplateMachine {
    /// The name of the machine's flavor.
    pub flavor: String,
    /// The name of the image that the machine boots.
    pub image: String,
    /// The user data with which cloud-init configures the machine at its first boot.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user_data: String,
}

impl Kind for TemplateSpec {
    type Status = Empty;

    const KIND: &'static str = "Template";
    const PLURAL: &'static str = "templates";
    const COLUMNS: &'static [(&'static str, &'static str)] =
        &[("Description", "/spec/description")];
    const RELATED: &'static [&'static str] = &[FlavorSpec::PLURAL, ImageSpec::PLURAL];
    const ACCESS: AccessClass = AccessClass::Catalog;
    const HARMLESS: &'static [Harmless] = &[Harmless::Field("spec.description")];

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_text("spec.description", &new.spec.description, errors);
        // All machines are created in the environment's transaction.
        errors.length("spec.machines", new.spec.machines.len(), 0..=20);
    }

    fn references(template: &Object<Self>) -> Vec<Reference> {
        let references = |machine: &TemplateMachine| {
            [
                Reference::to::<FlavorSpec>("spec.machines", &machine.flavor),
                Reference::to::<ImageSpec>("spec.machines", &machine.image),
            ]
        };
        template
            .spec
            .machines
            .values()
            .flat_map(references)
            .collect()
    }
}
