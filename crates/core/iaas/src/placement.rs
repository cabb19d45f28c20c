//! Chooses the pool and address of a new resource. Incus chooses the host, except under anti-affinity.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use dujiang_api::Object;
use dujiang_types::{Code, DcId, Problem};

use crate::allocation::{Allocation, Quota};
use crate::flow::address_of;
use crate::inventory::{Inventory, within};
use crate::kinds::{
    MachineSpec, MachineType, NetworkSpec, Orphan, PoolMemberState, PoolSpec, is_ready, network_of,
};

/// Why a pool cannot take a machine or a volume.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PoolError {
    #[error("pool {pool} does not exist")]
    Unknown { pool: String },
    #[error("pool {name} is not ready")]
    NotReady { name: String },
    #[error("pool {name} has too little free {resource}")]
    Full { name: String, resource: String },
    #[error(
        "pool {name} cannot run virtual machines, because its hosts lack KVM or QEMU; use a container"
    )]
    NoVirtualization { name: String },
    #[error("image {image} has not been uploaded to pool {name}")]
    MissingImage { image: String, name: String },
}

fn no_capacity(detail: impl std::fmt::Display) -> Problem {
    Problem::new(
        Code::NoCapacity,
        format!("{detail}; ask a platform administrator for more capacity"),
    )
}

/// The requirements by which a pool is chosen for a new resource: its data center, the capacity that it takes and, for
/// a machine, its spec.
#[derive(Debug, Default)]
pub(crate) struct Needs<'a> {
    pub(crate) data_center: Option<&'a DcId>,
    pub(crate) allocation: Allocation,
    pub(crate) machine: Option<&'a MachineSpec>,
}

/// Fails unless the pool can provide `needs` in addition to what it holds. Tenants see the message, so it omits totals.
pub(crate) fn check_pool(
    inventory: &Inventory,
    pool: &Object<PoolSpec>,
    needs: &Needs,
) -> Result<(), PoolError> {
    let name = pool.name();
    let allocated = inventory.allocated(pool.name());
    if !is_ready(&pool.status.conditions) {
        return Err(PoolError::NotReady {
            name: name.to_owned(),
        });
    }

    if let Some(violation) =
        Quota::of_capacity(pool.status.capacity).violation(allocated, allocated + needs.allocation)
    {
        return Err(PoolError::Full {
            name: name.to_owned(),
            resource: violation.split(':').next().unwrap_or_default().to_owned(),
        });
    }

    let Some(machine) = needs.machine else {
        return Ok(());
    };

    if machine.kind == MachineType::VirtualMachine && !pool.status.virtual_machines {
        return Err(PoolError::NoVirtualization {
            name: name.to_owned(),
        });
    }

    match machine
        .image
        .as_ref()
        .and_then(|image| inventory.images.get(image))
    {
        Some(image) if !image.status.pools.contains_key(name) => Err(PoolError::MissingImage {
            image: image.name().to_owned(),
            name: name.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// Checks that the pool named `pool`, in which a resource already lies, is ready and can provide `needs`; see
/// [`check_pool`]. A failure becomes the API error `capacity.exhausted`.
pub(crate) fn require_pool(
    inventory: &Inventory,
    pool: &str,
    needs: &Needs,
) -> Result<(), Problem> {
    let found = inventory.pools.get(pool).ok_or_else(|| PoolError::Unknown {
        pool: pool.to_owned(),
    });
    found
        .and_then(|pool| check_pool(inventory, pool, needs))
        .map_err(no_capacity)
}

/// Chooses the pool for a new resource: among the zone's pools that can provide `needs`, the pool with the most free
/// memory. If there is none, the error gives each pool's reason.
pub(crate) fn choose_pool<'a>(
    inventory: &'a Inventory,
    zone: &str,
    needs: &Needs,
) -> Result<&'a Object<PoolSpec>, Problem> {
    let mut reasons = Vec::new();
    let pools = inventory.pools.values().filter(|pool| {
        let is_eligible = pool.spec.zone == zone
            && needs
                .data_center
                .is_none_or(|dc| *dc == pool.spec.data_center);
        is_eligible
            && check_pool(inventory, pool, needs)
                .map_err(|error| reasons.push(error.to_string()))
                .is_ok()
    });

    let best = pools.max_by_key(|pool| {
        pool.status
            .capacity
            .memory_mib
            .saturating_sub(inventory.allocated(pool.name()).memory_mib)
    });
    best.map(AsRef::as_ref).ok_or_else(|| {
        let place = needs.data_center.map_or_default(|dc| format!(" in {dc}"));
        no_capacity(if reasons.is_empty() {
            format!("zone {zone} has no pool{place}")
        } else {
            reasons.join(", ")
        })
    })
}

fn orphans(inventory: &Inventory) -> impl Iterator<Item = &Orphan> {
    inventory
        .pools
        .values()
        .flat_map(|pool| &pool.status.orphans)
}

/// Chooses the lowest external address in a pool's range that no resource and no orphaned engine object uses. Fails if
/// the range is exhausted.
pub(crate) fn free_external_address(
    inventory: &Inventory,
    pool: &str,
) -> Result<Ipv4Addr, Problem> {
    let used: BTreeSet<Ipv4Addr> = inventory
        .workloads()
        .filter_map(|(.., status)| status.external_address)
        .chain(orphans(inventory).filter_map(|orphan| orphan.external_address))
        .collect();

    inventory
        .pools
        .get(pool)
        .and_then(|pool| {
            pool.spec
                .address_range
                .net()
                .hosts()
                .find(|address| !used.contains(address))
        })
        .ok_or_else(|| no_capacity(format!("pool {pool} has no free external address")))
}

/// Chooses the lowest free address in a network's subnet for a new machine, and fails if the network is full. The first
/// host address is reserved for the gateway, and the last for health checks.
pub(crate) fn free_address(
    inventory: &Inventory,
    network: &Object<NetworkSpec>,
) -> Result<String, Problem> {
    let machines = within(&inventory.machines, network.scope());
    let orphans =
        orphans(inventory).filter(|orphan| orphan.network.as_deref() == Some(network.id()));
    let used: BTreeSet<_> = machines
        .filter(|machine| network_of(machine) == network.id())
        .filter_map(|machine| machine.status.address.as_ref())
        .chain(orphans.filter_map(|orphan| orphan.address.as_ref()))
        .collect();
    let mut addresses = address_of(&network.status)
        .into_iter()
        .flat_map(|subnet| {
            let mut hosts = subnet.hosts();
            hosts.next_back();
            hosts.skip(1)
        })
        .map(|ip| ip.to_string());

    let full = || {
        Problem::new(
            Code::NoCapacity,
            format!("network {} is full; create another", network.name()),
        )
    };
    addresses
        .find(|address| !used.contains(address))
        .ok_or_else(full)
}

/// Chooses an online cluster member that runs no other machine of this machine's anti-affinity group. Returns `None`
/// for a machine without a group.
pub(crate) fn exclusive_member(
    inventory: &Inventory,
    machine: &Object<MachineSpec>,
) -> Result<Option<String>, Problem> {
    let Some(group) = &machine.spec.anti_affinity else {
        return Ok(None);
    };

    let pool = inventory
        .networks
        .get(&network_of(machine))
        .and_then(|network| inventory.pools.get(&network.status.pool));
    let peers = within(&inventory.machines, machine.scope());
    let peers = peers.filter(|peer| {
        peer.spec.anti_affinity.as_ref() == Some(group) && peer.status.pool == machine.status.pool
    });
    let taken: BTreeSet<_> = peers
        .filter_map(|peer| peer.status.member.as_ref())
        .collect();
    let mut members = pool.iter().flat_map(|pool| &pool.status.members);
    let free =
        members.find(|(name, state)| **state == PoolMemberState::Online && !taken.contains(name));

    let full = || {
        no_capacity(format!(
            "every online host already has a machine of the anti-affinity group {group}"
        ))
    };
    free.map(|(name, _)| Some(name.clone())).ok_or_else(full)
}
