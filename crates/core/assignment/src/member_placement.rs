//! Records the hosts and addresses of an application's members, once the placement has chosen them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_api::application::Application;
use dujiang_api::application::instances::{INSTANCES_MAX, InstancePlacement};
use dujiang_api::application::member_set::{MemberPlacement, MemberRoutes, MemberSetStatus};
use dujiang_types::HostId;

use crate::placement::PlacementError;

/// Returns the status of the application's members that follows from `placement`; `None` without members.
///
/// `neighbors` are the applications of the same environment, whose addresses new members must avoid. `address_of` combines
/// a host's address with a port. A member keeps its host while the application is stopped, because its volume is there.
pub fn place_members<'a>(
    application: &Application,
    placement: &BTreeMap<HostId, InstancePlacement>,
    neighbors: impl Iterator<Item = &'a Application>,
    address_of: &dyn Fn(&HostId, u16) -> Option<SocketAddr>,
) -> Result<Option<MemberSetStatus>, PlacementError> {
    let mut set = match &application.status.members {
        Some(set) => set.clone(),
        None if application.spec.members.is_none() => return Ok(None),
        None => new_set(application, neighbors)?,
    };

    for member in &mut set.routes.members {
        let placed = placement.iter().find(|(_, placed)| placed.dc == member.dc);

        // The address of a Pod comes from its host's report.
        if application.spec.image.is_none() || placed.is_none() {
            member.address = placed
                .and_then(|(host, placed)| address_of(host, member_port(application, placed)?));
        }
        if member.host.is_none() {
            member.host = placed.map(|(host, _)| host.clone());
        }
    }
    Ok(Some(set))
}

/// The port on which a member accepts its callers and peers. A member restarts in place, so the port of a second instance
/// is free if the cache needs its own port.
fn member_port(application: &Application, placed: &InstancePlacement) -> Option<u16> {
    if application.spec.shares_cache() {
        placed.port(INSTANCES_MAX)
    } else {
        Some(placed.cache_port)
    }
}

fn new_set<'a>(
    application: &Application,
    neighbors: impl Iterator<Item = &'a Application>,
) -> Result<MemberSetStatus, PlacementError> {
    let taken: BTreeSet<u8> = neighbors
        .filter_map(|neighbor| Some(neighbor.status.members.as_ref()?.routes.subnet))
        .collect();
    let subnet = (0..=u8::MAX)
        .find(|subnet| !taken.contains(subnet))
        .ok_or(PlacementError::NoSubnet)?;

    let members = application
        .spec
        .data_centers
        .iter()
        .map(|dc| MemberPlacement {
            dc: dc.clone(),
            host: None,
            address: None,
            volume: 0,
        });
    Ok(MemberSetStatus {
        routes: MemberRoutes {
            uid: application.metadata.uid.clone(),
            subnet,
            members: members.collect(),
        },
        ..MemberSetStatus::default()
    })
}
