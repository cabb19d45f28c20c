//! Chooses the hosts, ports and numbers of an application's instances.
//!
//! A unit's requests are served on the host of its primary, so instances follow the replicas. Further hosts are chosen as
//! for a replica: by zone, role and free capacity. Instances leave a host only when others can take their requests.

mod numbers;

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::application::instances::InstancePlacement;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::host::{Host, HostPhase, HostRole, HostSpec};
use dujiang_api::storage::cache::CacheStatus;
use dujiang_types::{DcId, HostId};

/// Whether a host's agent still reports to the control plane, which decides whether the host's instances stay or are
/// replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// The host's agent has reported recently, so the host counts as alive.
    Reporting,
    /// The agent has not reported for a short time. The host's instances stay in place.
    Unknown,
    /// The agent has not reported for so long that the host's instances are replaced.
    Lost,
}

/// A host on which an application could be placed, with the facts that the placement needs.
#[derive(Debug, Clone, Copy)]
pub struct Candidate<'a> {
    /// The host's name.
    pub id: &'a HostId,
    /// The host's resource.
    pub host: &'a Host,
    /// The host's maintenance phase. A forecast may set another phase here than the resource has.
    pub phase: HostPhase,
    /// Whether the host's agent reports.
    pub liveness: Liveness,
    /// Whether the host holds a replica of one of the application's units.
    pub has_replica: bool,
    /// Whether the host belongs to the object store, and can therefore mount volumes.
    pub is_storage_host: bool,
    /// Whether the host reports a serving instance of the application as ready.
    pub is_ready: bool,
}

/// The instances, memory and ports that applications use on one host.
#[derive(Debug, Clone, Default)]
pub struct HostLoad {
    instances: u64,
    memory_mib: u64,
    ports: BTreeSet<u16>,
}

impl HostLoad {
    /// Adds the instances, the memory and the ports that one application uses on this host to the host's load.
    pub fn add(&mut self, spec: &ApplicationSpec, placement: &InstancePlacement) {
        let (instances, memory_mib) = demand(spec);

        self.instances += instances;
        self.memory_mib += memory_mib;
        self.ports.insert(placement.cache_port);
        self.ports.extend(&placement.ports);
    }
}

/// The number of processes and the MiB of memory that an application needs on a host. Pods are not counted, because
/// Kubernetes finds the room for them.
fn demand(spec: &ApplicationSpec) -> (u64, u64) {
    let instances = if spec.image.is_some() {
        0
    } else {
        spec.instance_count()
    };
    let instance_mib = u64::from(spec.memory_mib.unwrap_or_default());
    let cache_mib = spec.cache.map_or(0, |cache| u64::from(cache.memory_mib));

    (instances, instances * instance_mib + cache_mib)
}

/// Why instances have no suitable host. Tenants read the message, so it names no host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// No further host is active, reports, and accepts applications of the zone.
    #[error(
        "{dc} has too few active, reporting hosts for applications in the zone {zone}; an operator can add or uncordon one"
    )]
    NoHost {
        /// The data center that has too few suitable hosts.
        dc: DcId,
        /// The application's security zone, which a suitable host must accept.
        zone: String,
    },
    /// The application has a volume, but no host of the object store in this data center can run the application.
    #[error(
        "a volume is mounted only on the object store's hosts, and {0} has too few that are active, report, and accept this application"
    )]
    NoStorageHost(DcId),
    /// Every host in this data center that would suit the application lacks the free capacity for its instances.
    #[error(
        "no host in {0} has free capacity; an operator can add a host, or raise a host's spec.capacity"
    )]
    NoCapacity(DcId),
    /// The host has the volume of a member, which only a replacement of the member gives up.
    #[error(
        "the host has the volume of a member; cordon the host, and run `dujiang service replace-member`"
    )]
    MemberHasVolume,
    /// The host with the volume of the member in this data center no longer belongs to the platform.
    #[error("the host of the member in {0} was removed; run `dujiang service replace-member`")]
    MemberHostRemoved(DcId),
    /// Every range of member addresses in the environment is in use.
    #[error(
        "the environment has 256 applications with members; delete one, or use another environment"
    )]
    NoSubnet,
}

/// The hosts and ports on which an application's instances should run next, with the data centers in which they could
/// not all be placed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// The hosts that run the application, each with its ports.
    pub placement: BTreeMap<HostId, InstancePlacement>,
    /// The hosts in `placement` that the application leaves as soon as a replacement is ready.
    pub leaving: BTreeSet<HostId>,
    /// The data centers in which the application gets fewer hosts or ports than it needs, with the reason.
    pub errors: BTreeMap<DcId, PlacementError>,
}

impl Plan {
    /// Keeps the application on `host`, with its current ports, although the plan would remove it now, and marks the
    /// host as one to leave later. Does nothing if the plan already includes the host, or the application does not run
    /// there.
    pub fn keep(&mut self, application: &Application, host: &HostId) {
        if let Some(current) = application.status.placement.get(host)
            && !self.placement.contains_key(host)
        {
            let placement = InstancePlacement {
                has_replica: false,
                ..current.clone()
            };
            self.placement.insert(host.clone(), placement);
            self.leaving.insert(host.clone());
        }
    }
}

/// The inputs from which the hosts and ports of one application's instances are chosen: the application, its security
/// zone, the candidate hosts and their load.
pub struct Planner<'a> {
    /// The application, with its current placement.
    pub application: &'a Application,
    /// The application's security zone. A host that is chosen for further instances must accept this zone.
    pub zone: &'a str,
    /// The hosts in the application's data centers, and the hosts of its durable cache.
    pub candidates: &'a [Candidate<'a>],
    /// The status of the application's durable cache, whose members have the data even while the application is stopped.
    pub cache: Option<&'a CacheStatus>,
    /// Returns the load of all **other** applications on a host. The planner calls this function only when it adds
    /// instances.
    pub load: &'a dyn Fn(&HostId) -> HostLoad,
}

impl Planner<'_> {
    /// Computes the application's next placement. Planning again with that placement gives the same result, until a
    /// host or the application changes.
    pub fn plan(&self) -> Plan {
        let mut plan = Plan::default();
        if self.application.runs_cache() {
            for dc in &self.application.spec.data_centers {
                self.plan_data_center(dc, &mut plan);
            }
            self.keep_cache_hosts(&mut plan);
            numbers::allocate(self.application, &mut plan.placement);
        }

        plan
    }

    /// Adds the remaining hosts of the durable cache, whatever their state, as hosts to leave. The cache gives up a
    /// member only after a replacement has copied the data.
    fn keep_cache_hosts(&self, plan: &mut Plan) {
        for candidate in self.candidates {
            if !self.has_cache(candidate) || plan.placement.contains_key(candidate.id) {
                continue;
            }

            if self.current(candidate).is_some() {
                plan.keep(self.application, candidate.id);
            } else if let Some(placement) = self.allocate(candidate) {
                plan.placement.insert(candidate.id.clone(), placement);
                plan.leaving.insert(candidate.id.clone());
            } else {
                let dc = &candidate.host.spec.dc;
                plan.errors
                    .insert(dc.clone(), PlacementError::NoCapacity(dc.clone()));
            }
        }
    }

    fn plan_data_center(&self, dc: &DcId, plan: &mut Plan) {
        let local: Vec<&Candidate> = self
            .candidates
            .iter()
            .filter(|candidate| candidate.host.spec.dc == *dc)
            .collect();
        if self.application.spec.members.is_some() {
            return self.plan_member(dc, &local, plan);
        }

        let (chosen, error) = self.choose(dc, &local);
        if let Some(error) = error {
            plan.errors.insert(dc.clone(), error);
        }

        for candidate in chosen
            .iter()
            .chain(local.iter().filter(|candidate| candidate.has_replica))
        {
            match self.allocate(candidate) {
                Some(placement) => {
                    plan.placement.insert(candidate.id.clone(), placement);
                }
                None => {
                    plan.errors
                        .insert(dc.clone(), PlacementError::NoCapacity(dc.clone()));
                }
            }
        }

        let is_replaced = chosen.iter().all(|candidate| candidate.is_ready);
        for candidate in local {
            let may_serve = candidate.is_ready || candidate.liveness == Liveness::Unknown;
            let must_stay = candidate.has_replica || chosen.is_empty() || may_serve && !is_replaced;
            if let Some(current) = self.current(candidate)
                && must_stay
                && !plan.placement.contains_key(candidate.id)
            {
                let placement = InstancePlacement {
                    has_replica: candidate.has_replica,
                    ..current.clone()
                };
                plan.placement.insert(candidate.id.clone(), placement);
                plan.leaving.insert(candidate.id.clone());
            }
        }
    }

    /// Places the member in `dc`. A member stays on the host that has its volume, whatever the state of that host.
    fn plan_member(&self, dc: &DcId, local: &[&Candidate], plan: &mut Plan) {
        let candidate = if let Some(host) = self.application.status.member_host(dc) {
            let own = local.iter().copied().find(|candidate| candidate.id == host);
            own.ok_or_else(|| PlacementError::MemberHostRemoved(dc.clone()))
        } else {
            let (chosen, error) = self.choose(dc, local);
            chosen
                .first()
                .copied()
                .ok_or_else(|| error.unwrap_or_else(|| PlacementError::NoCapacity(dc.clone())))
        };

        let placed = candidate.and_then(|candidate| {
            let placement = self
                .allocate(candidate)
                .ok_or_else(|| PlacementError::NoCapacity(dc.clone()))?;
            Ok((candidate.id.clone(), placement))
        });
        match placed {
            Ok(entry) => plan.placement.extend([entry]),
            Err(error) => plan.errors.extend([(dc.clone(), error)]),
        }
    }

    /// Chooses the hosts in `dc` that count toward the wanted number: first hosts with replicas, then hosts that
    /// already run the application or have its durable cache, then new hosts.
    fn choose<'c>(
        &self,
        dc: &DcId,
        local: &[&'c Candidate<'c>],
    ) -> (Vec<&'c Candidate<'c>>, Option<PlacementError>) {
        let wanted = self.application.spec.hosts_wanted();
        let is_first = local
            .iter()
            .all(|candidate| !candidate.has_replica && self.current(candidate).is_none());

        let mut chosen: Vec<_> = local
            .iter()
            .copied()
            .filter(|candidate| candidate.has_replica && candidate.liveness != Liveness::Lost)
            .filter(|candidate| self.can_run(candidate))
            .collect();
        let (mut current, new): (Vec<&Candidate>, Vec<&Candidate>) = local
            .iter()
            .copied()
            .filter(|candidate| !candidate.has_replica && self.is_eligible(candidate, is_first))
            .partition(|candidate| self.is_in_use(candidate));
        let eligible = chosen.len() + current.len() + new.len();

        // Capacity is checked only when instances are added, so lowering it evicts nothing. A stopped application
        // returns to its cache's data even on a full host.
        current.retain(|candidate| {
            self.current(candidate).is_none()
                || !self.needs_ports(candidate)
                || self.utilization(candidate).is_some()
        });
        current.sort_by_key(|candidate| !candidate.is_ready);
        current.truncate(wanted.saturating_sub(chosen.len()));
        chosen.extend(current);
        if chosen.len() >= wanted {
            return (chosen, None);
        }

        let mut fitting: Vec<_> = new
            .into_iter()
            .filter_map(|candidate| Some((self.utilization(candidate)?, candidate)))
            .collect();
        fitting.sort_by_key(|(utilization, candidate)| (candidate.liveness, *utilization));
        fitting.truncate(wanted - chosen.len());
        chosen.extend(fitting.into_iter().map(|(_, candidate)| candidate));

        let error = if chosen.len() == wanted {
            None
        } else if chosen.len() < eligible {
            Some(PlacementError::NoCapacity(dc.clone()))
        } else if self.application.declared_volume().is_some() {
            Some(PlacementError::NoStorageHost(dc.clone()))
        } else {
            Some(PlacementError::NoHost {
                dc: dc.clone(),
                zone: self.zone.to_owned(),
            })
        };

        (chosen, error)
    }

    /// Whether the application may run on a candidate host, apart from capacity. As with replicas, only the first
    /// placement in a data center may choose a host that has yet to join.
    fn is_eligible(&self, candidate: &Candidate, is_first: bool) -> bool {
        if !candidate
            .host
            .spec
            .accepts(HostRole::Applications, self.zone)
            || !self.can_run(candidate)
        {
            return false;
        }
        if self.is_in_use(candidate) {
            return candidate.phase.accepts_clients() && candidate.liveness != Liveness::Lost;
        }

        let may_wait = is_first && candidate.host.status.joined_at.is_none();
        candidate.phase == HostPhase::Active
            && (candidate.liveness == Liveness::Reporting || may_wait)
    }

    /// Whether the host can provide the application's volume, if the application has one.
    fn can_run(&self, candidate: &Candidate) -> bool {
        candidate.is_storage_host || self.application.declared_volume().is_none()
    }

    fn current(&self, candidate: &Candidate) -> Option<&InstancePlacement> {
        self.application.status.placement.get(candidate.id)
    }

    fn has_cache(&self, candidate: &Candidate) -> bool {
        self.cache
            .is_some_and(|cache| cache.members.contains_key(candidate.id))
    }

    fn is_in_use(&self, candidate: &Candidate) -> bool {
        self.current(candidate).is_some() || self.has_cache(candidate)
    }

    fn port_count(&self) -> usize {
        usize::from(self.application.spec.instances) * InstancePlacement::PORTS_PER_INSTANCE
    }

    fn needs_ports(&self, candidate: &Candidate) -> bool {
        self.current(candidate)
            .is_none_or(|current| current.ports.len() < self.port_count())
    }

    /// The use of the host's scarcest resource with the application on it, in millionths. `None` if it does not fit.
    fn utilization(&self, candidate: &Candidate) -> Option<u64> {
        let share =
            |used: u64, limit: u64| (used <= limit).then(|| used * 1_000_000 / limit.max(1));
        let capacity = candidate.host.spec.capacity;
        let load = (self.load)(candidate.id);
        let (instances, memory_mib) = demand(&self.application.spec);
        let ports = load.ports.len() + self.port_count() + 1;

        let ports = share(ports as u64, HostSpec::PORTS_INSTANCES.len() as u64)?;
        let instances = share(load.instances + instances, capacity.instances.into())?;
        let memory = match capacity.memory_mib {
            Some(limit) => share(load.memory_mib + memory_mib, limit.into())?,
            None => 0,
        };

        Some(ports.max(instances).max(memory))
    }

    /// Allocates the application's instance and cache ports on a candidate host. Running instances keep their ports,
    /// and new instances get the lowest free ports. `None` if too few ports are left.
    fn allocate(&self, candidate: &Candidate) -> Option<InstancePlacement> {
        let current = self.current(candidate);
        let mut load = if self.needs_ports(candidate) {
            (self.load)(candidate.id)
        } else {
            HostLoad::default()
        };
        if let Some(current) = current {
            load.add(&self.application.spec, current);
        }

        let mut free = HostSpec::PORTS_INSTANCES.filter(|port| !load.ports.contains(port));
        let mut ports = current.map_or_default(|current| current.ports.clone());
        ports.truncate(self.port_count());
        while ports.len() < self.port_count() {
            ports.push(free.next()?);
        }

        Some(InstancePlacement {
            dc: candidate.host.spec.dc.clone(),
            has_replica: candidate.has_replica,
            can_mount: candidate.is_storage_host && self.application.declared_volume().is_some(),
            cache_port: current
                .map(|current| current.cache_port)
                .or_else(|| free.next())?,
            ports,
            numbers: current.map_or_default(|current| current.numbers.clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::application::member_set::MemberSetSpec;
    use dujiang_api::{Kind, Object};
    use jiff::Timestamp;
    use serde_json::{Value, json};

    use super::*;

    fn resource<K: Kind>(name: &str, spec: Value) -> Object<K> {
        let spec: K = serde_json::from_value(spec).unwrap();
        let status = spec.initial_status(Timestamp::UNIX_EPOCH);
        Object::<K>::new(name, spec, status)
    }

    fn application() -> Application {
        let spec = json!({"command": "web", "data_centers": ["a"], "instances": 1, "memory_mib": 100, "routes": []});
        resource("web", spec)
    }

    fn host(name: &str, mut spec: Value) -> (HostId, Host) {
        spec["dc"] = json!("a");
        spec["address"] = json!("10.0.0.1");
        (name.parse().unwrap(), resource(name, spec))
    }

    fn candidate((id, host): &(HostId, Host)) -> Candidate<'_> {
        Candidate {
            is_storage_host: false,
            id,
            host,
            phase: HostPhase::Active,
            liveness: Liveness::Reporting,
            has_replica: false,
            is_ready: false,
        }
    }

    fn plan(application: &Application, candidates: &[Candidate], load: &HostLoad) -> Plan {
        let planner = Planner {
            application,
            zone: "internal",
            candidates,
            cache: None,
            load: &|_| load.clone(),
        };
        planner.plan()
    }

    /// Stores the next placement, checks that it is stable, and returns its hosts.
    fn place(application: &mut Application, candidates: &[Candidate]) -> Vec<String> {
        let idle = HostLoad::default();
        application.status.placement = plan(application, candidates, &idle).placement;
        assert_eq!(
            plan(application, candidates, &idle).placement,
            application.status.placement
        );

        application
            .status
            .placement
            .keys()
            .map(HostId::to_string)
            .collect()
    }

    #[test]
    fn respects_zone_role_and_capacity() {
        let hosts = [
            host("dmz", json!({"zones": ["dmz"]})),
            host("database", json!({"roles": ["databases"]})),
            host("small", json!({"capacity": {"memory_mib": 99}})),
            host(
                "suitable",
                json!({"zones": ["internal"], "roles": ["applications"]}),
            ),
        ];
        let candidates = hosts.each_ref().map(candidate);
        let error = |candidates| {
            plan(&application(), candidates, &HostLoad::default())
                .errors
                .into_values()
                .next()
        };

        assert_eq!(place(&mut application(), &candidates), ["suitable"]);
        assert!(matches!(
            error(&candidates[..3]),
            Some(PlacementError::NoCapacity(_))
        ));
        assert!(matches!(
            error(&candidates[..2]),
            Some(PlacementError::NoHost { .. })
        ));
    }

    #[test]
    fn leaves_a_host_once_the_replacement_is_ready() {
        let hosts = ["first", "second"].map(|name| host(name, json!({})));
        let causes: [fn(&mut [Candidate]); 2] = [
            |candidates| candidates[0].phase = HostPhase::Draining,
            |candidates| candidates[1].has_replica = true,
        ];

        for cause in causes {
            let mut candidates = hosts.each_ref().map(candidate);
            let mut web = application();
            assert_eq!(place(&mut web, &candidates), ["first"]);

            candidates[0].is_ready = true;
            cause(&mut candidates);
            assert_eq!(place(&mut web, &candidates), ["first", "second"]);

            candidates[1].is_ready = true;
            assert_eq!(place(&mut web, &candidates), ["second"]);
        }
    }

    #[test]
    fn replaces_a_lost_host_only_by_a_reporting_one() {
        use Liveness::{Lost, Reporting, Unknown};

        let hosts = ["first", "second"].map(|name| host(name, json!({})));
        let mut candidates = hosts.each_ref().map(candidate);
        let mut web = application();

        for (first, second, expected) in [
            (Reporting, Reporting, "first"),
            (Unknown, Reporting, "first"),
            (Lost, Unknown, "first"),
            (Lost, Reporting, "second"),
            (Reporting, Reporting, "second"),
        ] {
            candidates[0].liveness = first;
            candidates[1].liveness = second;
            assert_eq!(place(&mut web, &candidates), [expected]);
        }
    }

    #[test]
    fn member_leaves_its_host_only_when_it_is_replaced() {
        let hosts = ["first", "second"].map(|name| host(name, json!({})));
        let mut candidates = hosts.each_ref().map(candidate);
        let set = json!({"routes": {"members": [{"dc": "a", "host": "first", "volume": 0}]}});
        let mut orders = application();
        orders.spec.members = Some(MemberSetSpec::default());
        orders.status.members = serde_json::from_value(set).unwrap();

        candidates[0].liveness = Liveness::Lost;
        candidates[0].phase = HostPhase::Draining;
        assert_eq!(place(&mut orders, &candidates), ["first"]);

        let without_host = plan(&orders, &candidates[1..], &HostLoad::default());
        assert!(without_host.placement.is_empty());
        assert!(matches!(
            without_host.errors.values().next(),
            Some(PlacementError::MemberHostRemoved(_))
        ));

        orders.status.replace_member(0);
        assert_eq!(place(&mut orders, &candidates), ["second"]);
    }

    #[test]
    fn resumed_application_returns_to_the_data_of_its_cache() {
        let members = json!({"members": {"second": {"dc": "a", "address": "10.0.0.1:1"}}});
        let cache: CacheStatus = serde_json::from_value(members).unwrap();
        let first = host("first", json!({}));
        let second = host("second", json!({}));
        let full = host("second", json!({"capacity": {"memory_mib": 99}}));
        let mut elsewhere = host("second", json!({}));
        elsewhere.1.spec.dc = "b".parse().unwrap();

        for (holder, phase, liveness, must_leave) in [
            (&second, HostPhase::Active, Liveness::Reporting, false),
            (&second, HostPhase::Active, Liveness::Unknown, false),
            (&full, HostPhase::Active, Liveness::Reporting, false),
            (&second, HostPhase::Drained, Liveness::Reporting, true),
            (&second, HostPhase::Active, Liveness::Lost, true),
            (&elsewhere, HostPhase::Active, Liveness::Reporting, true),
        ] {
            let mut candidates = [&first, holder].map(candidate);
            candidates[1].phase = phase;
            candidates[1].liveness = liveness;
            let next = |application: &Application| {
                let planner = Planner {
                    application,
                    zone: "internal",
                    candidates: &candidates,
                    cache: Some(&cache),
                    load: &|_| HostLoad::default(),
                };
                planner.plan()
            };

            let mut web = application();
            let resumed = next(&web);
            assert!(resumed.placement.contains_key(&holder.0), "{resumed:?}");
            assert_eq!(resumed.leaving.contains(&holder.0), must_leave);
            assert_eq!(resumed.placement.contains_key(&first.0), must_leave);

            web.status.placement.clone_from(&resumed.placement);
            assert_eq!(next(&web), resumed);

            web.spec.suspended = true;
            assert_eq!(next(&web), Plan::default());
        }
    }

    #[test]
    fn scaling_keeps_the_ports_of_running_instances() {
        let only = host("only", json!({}));
        let mut web = application();
        place(&mut web, &[candidate(&only)]);

        web.spec.instances = 2;
        place(&mut web, &[candidate(&only)]);

        let placement = &web.status.placement[&only.0];
        assert_eq!(placement.cache_port, 12_002);
        assert_eq!(
            [0, 32, 1, 33].map(|number| placement.port(number).unwrap()),
            [12_000, 12_001, 12_003, 12_004]
        );
    }

    #[test]
    fn numbers_are_unique_and_stable_and_rest_after_their_host_is_lost() {
        let hosts = ["a", "b", "c", "d"].map(|name| host(name, json!({})));
        let mut candidates = hosts.each_ref().map(candidate);
        let mut web = application();
        web.spec.hosts_per_data_center = Some(3);
        let numbers = |web: &Application| -> BTreeSet<u16> {
            let hosts = web.status.placement.values();
            hosts.flat_map(|host| host.numbers.iter()).collect()
        };

        place(&mut web, &candidates);
        let before = web.status.placement[&hosts[0].0].numbers.clone();
        assert_eq!(numbers(&web), (0..12).collect());

        web.spec.instances = 2;
        web.spec.processes = serde_json::from_value(json!({"w": {"command": ["w"]}})).unwrap();
        place(&mut web, &candidates);
        let after = &web.status.placement[&hosts[0].0].numbers;
        assert_eq!(after.web[..2], before.web);
        let own = [0, 1, 32, 33, 64, 96].map(|number| after.of_instance(number).unwrap());
        assert_eq!(
            (BTreeSet::from(own).len(), after.of_instance(65)),
            (6, None)
        );

        let mut used = numbers(&web);
        for lost in (0..4).cycle().take(20) {
            for (index, candidate) in candidates.iter_mut().enumerate() {
                candidate.liveness = if index == lost {
                    Liveness::Lost
                } else {
                    Liveness::Reporting
                };
            }
            let old = numbers(&web);
            place(&mut web, &candidates);

            let new = numbers(&web);
            let remainders: BTreeSet<u16> = old.union(&new).map(|number| number % 32).collect();
            assert_eq!((new.len(), remainders.len()), (24, 32));
            assert!(new.difference(&old).all(|number| used.insert(*number)));
        }
    }

    #[test]
    fn one_host_has_distinct_ports_for_hundreds_of_applications() {
        const COUNT: usize = 300;
        let only = host("only", json!({}));
        let web = application();

        let mut load = HostLoad::default();
        for _ in 0..COUNT {
            let next = plan(&web, &[candidate(&only)], &load);
            load.add(&web.spec, &next.placement[&only.0]);
        }

        assert_eq!(load.ports.len(), 3 * COUNT);
    }
}
