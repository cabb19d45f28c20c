//! Chooses the host and port of a replica by free capacity.
//!
//! A unit has one replica per data center, so two of its replicas share a failure domain only while one is a
//! [stand-in](crate::stand_in).

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::datacenter::DataCenter;
use dujiang_api::host::{Host, HostPhase, HostRole, HostSpec};
use dujiang_api::unit::{Phase, Placement, Unit};
use dujiang_types::{DcId, HostId, RegionId};

use crate::controller::UNKNOWN_EPOCH;

/// Why no host of a data center can take a replica.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum PlacementError {
    #[error("{dc} has no active host for databases in the zone {zone}; add or uncordon one")]
    NoActiveHost { dc: DcId, zone: String },
    #[error("a host in {dc} may already hold this unit's data; cordon the other hosts")]
    UnknownLocation { dc: DcId },
    #[error("no active host in {dc} is reporting")]
    NotReporting { dc: DcId },
    #[error("no host in {dc} has free capacity; add a host, or raise a host's spec.capacity")]
    NoCapacity { dc: DcId },
}

/// The hosts that accept replicas, with their current load.
#[derive(Debug, Clone)]
pub struct Scheduler {
    candidates: BTreeMap<HostId, Candidate>,
}

#[derive(Debug, Clone)]
struct Candidate {
    region: RegionId,
    spec: HostSpec,
    is_reporting: bool,
    has_joined: bool,
    /// The TCP ports that the replicas on this candidate host already use.
    ports: BTreeSet<u16>,
    buffers_mb: u32,
}

impl Candidate {
    /// The use of the scarcest resource after adding a replica, in thousandths. `None` if it does not fit.
    fn utilization(&self, buffers_mb: u16) -> Option<u64> {
        let share = |used: u64, limit: u64| (used <= limit).then(|| used * 1_000 / limit.max(1));
        let databases = share(
            self.ports.len() as u64 + 1,
            self.spec.capacity.databases.into(),
        )?;
        let Some(limit) = self.spec.capacity.buffers_mb else {
            return Some(databases);
        };

        Some(databases.max(share(
            u64::from(self.buffers_mb) + u64::from(buffers_mb),
            limit.into(),
        )?))
    }

    fn add(&mut self, port: u16, buffers_mb: u16) {
        self.ports.insert(port);
        self.buffers_mb += u32::from(buffers_mb);
    }
}

impl Scheduler {
    /// Creates a scheduler for the active hosts, with the existing replicas of `units` counted as their load.
    pub fn new<'a>(
        data_centers: impl IntoIterator<Item = &'a DataCenter>,
        hosts: impl IntoIterator<Item = &'a Host>,
        units: impl IntoIterator<Item = &'a Unit>,
        is_reporting: impl Fn(&HostId) -> bool,
    ) -> Self {
        let regions: BTreeMap<&str, &RegionId> = data_centers
            .into_iter()
            .map(|dc| (dc.name(), &dc.spec.region))
            .collect();
        let candidate = |host: &Host| {
            if host.status.phase != HostPhase::Active {
                return None;
            }

            let name = HostId::new(host.name()).ok()?;
            let candidate = Candidate {
                region: (*regions.get(host.spec.dc.as_str())?).clone(),
                spec: host.spec.clone(),
                is_reporting: is_reporting(&name),
                has_joined: host.status.joined_at.is_some(),
                ports: BTreeSet::new(),
                buffers_mb: 0,
            };

            Some((name, candidate))
        };

        let mut candidates: BTreeMap<HostId, Candidate> =
            hosts.into_iter().filter_map(candidate).collect();
        for unit in units {
            for placement in unit.status.placement.values() {
                if let Some(candidate) = candidates.get_mut(&placement.host) {
                    candidate.add(placement.port, unit.spec.shared_buffers_mb());
                }
            }
        }

        Self { candidates }
    }

    /// Removes a host from this scheduler's candidates, so that no further replica is placed on that host.
    pub fn exclude(&mut self, host: &HostId) {
        self.candidates.remove(host);
    }

    /// Places the replica of `unit` in `dc` on the least utilized host that accepts its `zone`, and reserves its capacity.
    ///
    /// The host must be reporting. Only a new unit may wait for a host that has yet to join, so that the units of an
    /// installation spread over all its hosts.
    ///
    /// # Errors
    /// No host qualifies. The message gives the reason and the remedy.
    pub fn place(
        &mut self,
        unit: &Unit,
        dc: &DcId,
        zone: &str,
    ) -> Result<Placement, PlacementError> {
        let is_new = unit.status.phase == Phase::Initializing;
        let buffers_mb = unit.spec.shared_buffers_mb();
        let local: Vec<_> = self
            .candidates
            .iter_mut()
            .filter(|(_, host)| host.spec.dc == *dc && host.spec.accepts(HostRole::Databases, zone))
            .collect();
        if local.is_empty() {
            return Err(PlacementError::NoActiveHost {
                dc: dc.clone(),
                zone: zone.to_owned(),
            });
        }

        if unit.status.epoch == UNKNOWN_EPOCH && local.len() > 1 {
            return Err(PlacementError::UnknownLocation { dc: dc.clone() });
        }

        let mut available = local
            .into_iter()
            .filter(|(_, host)| host.is_reporting || is_new && !host.has_joined)
            .peekable();
        if available.peek().is_none() {
            return Err(PlacementError::NotReporting { dc: dc.clone() });
        }

        let fitting =
            available.filter_map(|(name, host)| Some((host.utilization(buffers_mb)?, name, host)));
        let full = || PlacementError::NoCapacity { dc: dc.clone() };
        let (_, name, host) = fitting
            .min_by_key(|(utilization, ..)| *utilization)
            .ok_or_else(full)?;

        let free_port = || {
            HostSpec::PORTS_ALLOCATED
                .into_iter()
                .find(|port| !host.ports.contains(port))
        };
        let port = unit.spec.port.or_else(free_port).ok_or_else(full)?;
        host.add(port, buffers_mb);

        Ok(Placement {
            host: name.clone(),
            port,
            region: host.region.clone(),
            evicting: false,
            stands_in_at: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::{Kind, Object};
    use jiff::Timestamp;
    use serde_json::{Value, json};

    use super::*;

    fn resource<K: Kind>(name: &str, spec: Value) -> Object<K> {
        let spec: K = serde_json::from_value(spec).unwrap();
        let status = spec.initial_status(Timestamp::UNIX_EPOCH);
        Object::<K>::new(name, spec, status)
    }

    fn host(name: &str, capacity: &Value) -> Host {
        resource(
            name,
            json!({"dc": "a", "address": "10.0.0.1", "capacity": capacity}),
        )
    }

    fn unit(buffers_mb: u16) -> Unit {
        let spec = json!({"application": "shop", "home": "a", "replicas": ["a"], "slots": ["0"],
            "durability": "asynchronous", "buffers_mb": buffers_mb});
        resource("u", spec)
    }

    fn scheduler(hosts: &[Host], units: &[Unit], reporting: &[&str]) -> Scheduler {
        let dc = resource(
            "a",
            json!({"region": "r", "network": "10.0.0.0/24", "gateway": {"port": 1, "threads": 1}}),
        );
        Scheduler::new([&dc], hosts, units, |host| {
            reporting.contains(&host.as_str())
        })
    }

    fn place(scheduler: &mut Scheduler, unit: &Unit) -> String {
        let placed = scheduler.place(unit, &"a".parse().unwrap(), "internal");
        placed.map_or_else(
            |error| error.to_string(),
            |placed| format!("{}:{}", placed.host, placed.port),
        )
    }

    #[test]
    fn fills_hosts_in_proportion_to_capacity() {
        let hosts = [
            host("large", &json!({"databases": 3})),
            host("small", &json!({"databases": 1})),
        ];
        let mut scheduler = scheduler(&hosts, &[], &[]);
        let placed = [(); 4].map(|()| place(&mut scheduler, &unit(64)));
        assert_eq!(
            placed,
            ["large:15000", "large:15001", "large:15002", "small:15000"]
        );
        assert!(place(&mut scheduler, &unit(64)).contains("free capacity"));
    }

    #[test]
    fn accounts_for_buffers_and_ports_in_use() {
        let hosts = [host("one", &json!({"buffers_mb": 1000}))];
        let mut existing = unit(900);
        let placement = scheduler(&hosts, &[], &[])
            .place(&existing, &existing.spec.home, "internal")
            .unwrap();
        existing
            .status
            .placement
            .insert(existing.spec.home.clone(), placement);

        let mut scheduler = scheduler(&hosts, &[existing], &[]);
        assert!(place(&mut scheduler, &unit(101)).contains("free capacity"));
        assert_eq!(place(&mut scheduler, &unit(100)), "one:15001");
    }

    #[test]
    fn skips_hosts_of_other_zones_and_roles() {
        let [mut builder, mut dmz, mut internal] =
            ["builder", "dmz", "internal"].map(|name| host(name, &json!({})));
        builder.spec.roles.insert(HostRole::Builds);
        dmz.spec.zones.insert("dmz".to_owned());
        internal.spec.zones.insert("internal".to_owned());

        let hosts = [builder, dmz, internal];
        assert_eq!(
            place(&mut scheduler(&hosts, &[], &[]), &unit(64)),
            "internal:15000"
        );
    }

    #[test]
    fn skips_cordoned_and_unreachable_hosts() {
        let [mut cordoned, mut down, pending] =
            ["cordoned", "down", "pending"].map(|name| host(name, &json!({})));
        cordoned.status.phase = HostPhase::Cordoned;
        down.status.joined_at = Some(Timestamp::UNIX_EPOCH);

        let hosts = [cordoned, down, pending];
        let mut unit = unit(64);
        assert_eq!(
            place(&mut scheduler(&hosts, &[], &["cordoned"]), &unit),
            "pending:15000"
        );

        unit.status.phase = Phase::Serving;
        assert!(place(&mut scheduler(&hosts, &[], &["cordoned"]), &unit).contains("is reporting"));
        assert_eq!(
            place(&mut scheduler(&hosts, &[], &["down"]), &unit),
            "down:15000"
        );

        unit.status.epoch = UNKNOWN_EPOCH;
        assert!(place(&mut scheduler(&hosts, &[], &["down"]), &unit).contains("may already hold"));
    }
}
