//! The `Unit` kind: its initial status, and validation of its replicas, slots and port.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_types::error::{Code, Problem};
use dujiang_types::shadow::is_shadow;
use dujiang_types::validation::{join, suggestion};
use dujiang_types::{DcId, Epoch, FieldError, FieldErrors, Scope, ScopeLevel, Slot, SlotRange};
use jiff::Timestamp;

use crate::application::ApplicationSpec;
use crate::backup::BackupRepositorySpec;
use crate::datacenter::{DataCenterSpec, TimingProfile};
use crate::host::HostSpec;
use crate::postgres::parameters;
use crate::resource::kind::qualify;
use crate::unit::{
    BUFFERS_MB_MIN, Claim, Durability, FailureDomain, MEMORY_MIB_MAX, MEMORY_MIB_MIN, Phase,
    SyncSet, Unit, UnitSpec, UnitStatus,
};
use crate::{AccessClass, AuthzAttributes, Kind, Reference, ResourceSet};

/// The maximum number of replicas of a unit. Each replica costs the primary a WAL sender and a base backup.
const REPLICAS_MAX: usize = 8;
/// The maximum number of slot ranges of a unit, which bounds the gateway's work per request.
const SLOT_RANGES_MAX: usize = 256;

/// Why removing a replica now could block or lose commits.
#[derive(Debug, thiserror::Error)]
enum RemovalError {
    #[error(
        "no member of the sync set ({members}) would remain; add the new replica first and wait until it has joined"
    )]
    SyncSetLost { members: String },
    #[error(
        "the unit is {phase}, so a replica may hold the only copy of a commit; remove it once the unit is serving"
    )]
    NotServing { phase: Phase },
}

impl Kind for UnitSpec {
    type Status = UnitStatus;

    const KIND: &'static str = "Unit";
    const PLURAL: &'static str = "units";
    const SHORT_NAMES: &'static [&'static str] = &["u"];
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Application", "/spec/application"),
        ("Home", "/status/home"),
        ("Epoch", "/status/epoch"),
        ("Phase", "/status/phase/name"),
        ("Durability", "/spec/durability"),
        ("Slots", "/spec/slots"),
    ];
    const RELATED: &'static [&'static str] = &[
        DataCenterSpec::PLURAL,
        HostSpec::PLURAL,
        ApplicationSpec::PLURAL,
        BackupRepositorySpec::PLURAL,
        Self::PLURAL,
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Platform;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];

    fn initial_status(&self, now: Timestamp) -> UnitStatus {
        let required_acks = u8::from(self.durability == Durability::Synchronous);
        let set = SyncSet {
            members: BTreeSet::new(),
            required_acks,
        };
        UnitStatus {
            epoch: Epoch(1),
            home: self.home.clone(),
            phase: Phase::Initializing,
            timing: TimingProfile::default(),
            failure_domain: self.failure_domain.or(Some(FailureDomain::DataCenter)),
            claims: vec![Claim {
                epoch: Epoch(1),
                primary: self.home.clone(),
                set,
            }],
            placement: BTreeMap::new(),
            unproven_epoch: None,
            rebuild: None,
            operation: None,
            forced: None,
            last_failover: None,
            reason: "the unit was created".to_owned(),
            since: now,
            conditions: Vec::new(),
            unverified: Vec::new(),
            version: None,
            awaits_restore: false,
            activation: None,
            closed: None,
            ownership: None,
            password_generation: 0,
        }
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        qualify(scope, "spec.application", &mut self.application)
    }

    fn validate(new: &Unit, old: Option<&Unit>, others: &ResourceSet, errors: &mut FieldErrors) {
        let spec = &new.spec;
        // A unit with a shadow's name would get the passwords and backups of another unit.
        errors.require(
            old.is_some() || !is_shadow(new.name()),
            "metadata.name",
            "must not end in `-shadow` or `-shadowNUMBER`, which upgrades use",
        );

        validate_replicas(spec, others, errors);
        if old.is_none_or(|old| old.spec.slots != spec.slots) {
            validate_slots(
                spec,
                &others.find::<Self>(spec.application.as_str()),
                errors,
            );
        }

        validate_port(new, others, errors);
        errors.range(
            "spec.buffers_mb",
            spec.buffers_mb,
            BUFFERS_MB_MIN.into()..=u16::MAX.into(),
        );
        if let Some(memory_mib) = spec.memory_mib {
            // Sessions and the page cache need at least as much memory as the shared buffers.
            let min = MEMORY_MIB_MIN.max(2 * u32::from(spec.buffers_mb));
            errors.range(
                "spec.memory_mib",
                memory_mib,
                min.into()..=MEMORY_MIB_MAX.into(),
            );
        }
        parameters::validate("spec.parameters", &spec.parameters, errors);
        if let Some(version) = &spec.version {
            errors.check("spec.version", parameters::major_version(version).map(drop));
        }

        if let Some(old) = old {
            validate_update(old, spec, errors);
        }
    }

    fn lookup_keys(unit: &Unit) -> Vec<String> {
        vec![unit.spec.application.as_str().to_owned()]
    }

    fn references(unit: &Unit) -> Vec<Reference> {
        let replicas = unit
            .spec
            .replicas
            .iter()
            .map(|dc| Reference::to::<DataCenterSpec>("spec.replicas", dc));
        let hosts = unit
            .status
            .placement
            .values()
            .map(|placement| Reference::to::<HostSpec>("status.placement", &placement.host));

        let repository = unit.spec.backup_repository.iter();
        replicas
            .chain(hosts)
            .chain(
                repository.map(|name| {
                    Reference::to::<BackupRepositorySpec>("spec.backup_repository", name)
                }),
            )
            .chain([Reference::to::<ApplicationSpec>(
                "spec.application",
                &unit.spec.application,
            )])
            .collect()
    }

    fn check_deletion(unit: &Unit) -> Result<(), Problem> {
        unit.check_no_import()?;
        if let Some(link) = unit.status.link() {
            let name = unit.name();
            let peer = &link.peer;
            return Err(Problem::new(
                Code::Rejected,
                format!(
                    "{name} replicates with {peer}; cancel the operation, or run `dujiang db upgrade finalize {name}`"
                ),
            ));
        }

        // Gateways forward nothing to an initializing unit, and only an activation leads back to that phase.
        if unit.spec.slots.is_empty()
            || unit.status.phase == Phase::Initializing && unit.status.activation.is_none()
        {
            return Ok(());
        }

        Err(Problem::new(
            Code::Rejected,
            format!(
                "{} cannot be deleted: it holds the data of slots {}, and a slot changes owner only together \
             with its data; delete its application, or to vacate a data center, move the unit and change spec.home and spec.replicas",
                unit.name(),
                join(&unit.spec.slots)
            ),
        ))
    }

    fn attributes(unit: &Unit) -> AuthzAttributes {
        AuthzAttributes {
            data_centers: [unit.status.home.clone()].into(),
            ..AuthzAttributes::default()
        }
    }
}

fn validate_replicas(spec: &UnitSpec, others: &ResourceSet, errors: &mut FieldErrors) {
    let UnitSpec {
        application,
        home,
        replicas,
        ..
    } = spec;
    errors.length("spec.replicas", replicas.len(), 1..=REPLICAS_MAX);

    if !replicas.contains(home) {
        let hint = suggestion(home.as_str(), replicas.iter().map(DcId::as_str));
        errors.add(
            "spec.home",
            format!(
                "{home} is not one of the replicas ({}){hint}",
                join(replicas)
            ),
        );
    }

    if spec.durability == Durability::Synchronous && replicas.len() == 1 {
        errors.add(
            "spec.replicas",
            "synchronous durability needs at least 2 replicas; add one or use `asynchronous`",
        );
    }

    if spec.failure_domain == Some(FailureDomain::Region) {
        let region = |dc: &DcId| {
            others
                .get::<DataCenterSpec>(dc.as_str())
                .map(|dc| dc.spec.region)
        };
        let regions: BTreeSet<_> = replicas.iter().filter_map(region).collect();
        errors.require(
            spec.durability == Durability::Synchronous && regions.len() > 1,
            "spec.failure_domain",
            "`region` needs synchronous durability and replicas in at least 2 regions",
        );
    }

    if let Some(resource) = others.get::<ApplicationSpec>(application.as_str()) {
        let missing = join(replicas.difference(&resource.spec.data_centers));
        errors.require(
            missing.is_empty(),
            "spec.replicas",
            format!("{application} does not run in {missing}"),
        );
    }
}

fn validate_slots(spec: &UnitSpec, siblings: &[&Unit], errors: &mut FieldErrors) {
    errors.length("spec.slots", spec.slots.len(), 1..=SLOT_RANGES_MAX);
    for (index, range) in spec.slots.iter().enumerate().take(SLOT_RANGES_MAX) {
        let owners = siblings
            .iter()
            .map(|unit| (unit.name(), &unit.spec.slots[..]));
        for (owner, ranges) in owners.chain([("the same unit", &spec.slots[..index])]) {
            if let Some(other) = ranges
                .iter()
                .find(|other| range.first <= other.last && other.first <= range.last)
            {
                errors.add(
                    &format!("spec.slots[{index}]"),
                    format!("{range} overlaps {other} of {owner}"),
                );
            }
        }
    }
}

fn validate_port(new: &Unit, others: &ResourceSet, errors: &mut FieldErrors) {
    let spec = &new.spec;
    let field = "spec.port";
    let Some(port) = spec.port else {
        return;
    };

    errors.check(field, HostSpec::check_port(port, 1024));
    let is_gateway_port = |dc: &DcId| {
        others
            .get::<DataCenterSpec>(dc.as_str())
            .is_some_and(|dc| dc.spec.gateway.uses_port(port))
    };
    let gateways = join(spec.replicas.iter().filter(|dc| is_gateway_port(dc)));
    errors.require(
        gateways.is_empty(),
        field,
        format!("{port} is used by the gateway of {gateways}"),
    );

    for unit in others.list::<UnitSpec>().iter().filter(|unit| {
        unit.spec.port == spec.port && !unit.spec.replicas.is_disjoint(&spec.replicas)
    }) {
        errors.add(
            field,
            format!(
                "{port} is used by the database of {}",
                unit.name_for(new.scope())
            ),
        );
    }

    for application in others.list::<ApplicationSpec>() {
        let name = application.name_for(new.scope());
        let other = &application.spec;
        errors.require(
            other.dns_port() != Some(port),
            field,
            format!("{port} is the DNS port of {name}"),
        );
    }
}

fn validate_update(unit: &Unit, new: &UnitSpec, errors: &mut FieldErrors) {
    let old = &unit.spec;
    let home = &unit.status.home;
    if old.application != new.application {
        errors.add(
            "spec.application",
            format!(
                "cannot change from {}, which owns the database",
                old.application
            ),
        );
    }

    if old.home != new.home && new.home != *home {
        errors.add(
            "spec.home",
            format!(
                "cannot change to {} while the unit is in {home}; move it first",
                new.home
            ),
        );
    }

    errors.require(
        old.version == new.version || (new.version.is_some() && new.version == unit.status.version),
        "spec.version",
        "cannot change; run `dujiang db upgrade` first",
    );

    let port = old
        .port
        .map_or_else(|| "an allocated port".to_owned(), |port| port.to_string());
    errors.require(
        old.port == new.port,
        "spec.port",
        format!("cannot change from {port} after creation"),
    );

    if !new.replicas.contains(home) {
        errors.add(
            "spec.replicas",
            format!("{home} is the unit's home; move it before removing that replica"),
        );
    }

    errors.require(
        old.slots == new.slots || !(old.slots.is_empty() || unit.status.link().is_some()),
        "spec.slots",
        "cannot change, because the unit takes part in an upgrade or a split",
    );

    let ranges = &new.slots[..new.slots.len().min(SLOT_RANGES_MAX)];
    let is_kept = |slot| ranges.iter().any(|range| range.contains(slot));
    let is_covered = |range: &SlotRange| {
        (range.first.get()..=range.last.get())
            .filter_map(Slot::new)
            .all(is_kept)
    };

    if let Some(range) = old.slots.iter().find(|range| !is_covered(range)) {
        errors.add(
            "spec.slots",
            format!("no slot of {range} can be removed; its data would be unreachable"),
        );
    }

    if !old.replicas.is_subset(&new.replicas) {
        errors.check(
            "spec.replicas",
            check_replica_removal(&unit.status, &new.replicas),
        );
    }
}

/// Checks that a unit's replicas may be reduced to `remaining`. The remaining replicas must provably hold every commit,
/// and must be able to acknowledge new commits.
fn check_replica_removal(
    status: &UnitStatus,
    remaining: &BTreeSet<DcId>,
) -> Result<(), RemovalError> {
    let starved = status.claims.iter().map(|claim| &claim.set).find(|set| {
        !set.members.is_subset(remaining)
            && set.members.intersection(remaining).count() < usize::from(set.required_acks)
    });
    match (&status.phase, starved) {
        (Phase::Initializing, _) | (Phase::Serving, None) => Ok(()),
        (Phase::Serving, Some(set)) => Err(RemovalError::SyncSetLost {
            members: join(&set.members),
        }),
        (phase, _) => Err(RemovalError::NotServing {
            phase: phase.clone(),
        }),
    }
}
