//! A machine and those restored from its backups form a lineage, of which at most one runs (ADR 0120).
//!
//! Admission lets a machine run only if all others are confirmed to be stopped, and withdraws the machine's own
//! confirmation in the same transaction. Only the controller sets it again.

use dujiang_api::Object;
use dujiang_types::{ObjectMeta, Problem};

use crate::inventory::{Inventory, within};
use crate::kinds::{MachineSpec, Power, ProvisionState, ProvisionStatus};
use crate::rejection::rejected;

/// The UID that identifies a lineage: that of its first member.
pub(crate) fn origin<'a>(metadata: &'a ObjectMeta, status: &'a ProvisionStatus) -> &'a str {
    status.origin.as_deref().unwrap_or(&metadata.uid)
}

/// Admits the power state in a machine's spec. An error leaves the machine unchanged.
pub(crate) fn admit_power(
    inventory: &Inventory,
    machine: &mut Object<MachineSpec>,
) -> Result<(), Problem> {
    if machine.spec.power == Power::Stopped {
        return Ok(());
    }

    let conflict = within(&inventory.machines, machine.scope()).find(|other| {
        other.id() != machine.id()
            && (other.status.origin.is_some() || machine.status.origin.is_some())
            && origin(&other.metadata, &other.status) == origin(&machine.metadata, &machine.status)
            && !other.status.confirmed_stopped
    });
    let Some(other) = conflict else {
        machine.status.confirmed_stopped = false;
        return Ok(());
    };

    let name = other.name();
    let remedy = if other.spec.power == Power::Running && other.metadata.deleted_at.is_none() {
        format!("stop it first with `dujiang machine stop {name}`")
    } else if other.status.state == ProvisionState::Unknown {
        "an operator must power off its host and run `dujiang pool fence`".to_owned()
    } else {
        "wait until it has stopped".to_owned()
    };
    Err(rejected(format!(
        "{name} is another copy of this machine and may be running; {remedy}"
    )))
}
