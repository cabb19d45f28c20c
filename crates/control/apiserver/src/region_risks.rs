//! Predicts what the loss of each region would stop.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::application::Application;
use dujiang_api::datacenter::DEV_TEST;
use dujiang_api::status::regions::{RegionCost, RegionRisk, RiskSubject};
use dujiang_api::storage::bucket::BucketSpec;
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::unit::Unit;
use dujiang_api::{Kind, Object};
use dujiang_control_core::backup_history;
use dujiang_control_core::cache::ResourceCache;
use dujiang_types::{DcId, HostId, RegionId, Scope};

/// Everything that would not continue by itself without some region. Empty for a platform in one region, which has
/// nowhere to continue. In the zone for development, which has single copies by default, only what a recovery can bring back counts.
pub(crate) fn of(cache: &ResourceCache) -> Vec<RegionRisk> {
    let mut regions: BTreeMap<&RegionId, BTreeSet<&DcId>> = BTreeMap::new();
    for (id, dc) in &cache.datacenters {
        regions.entry(&dc.spec.region).or_default().insert(id);
    }
    if regions.len() < 2 {
        return Vec::new();
    }

    let mut risks = Vec::new();
    for (region, data_centers) in regions {
        Loss {
            region,
            data_centers,
        }
        .add_risks(cache, &mut risks);
    }
    risks.retain(|risk| {
        risk.cost != RegionCost::UntilReturn || !cache.is_in_zone(&risk.scope, DEV_TEST)
    });
    risks
}

/// The assumed loss of one region.
struct Loss<'a> {
    region: &'a RegionId,
    data_centers: BTreeSet<&'a DcId>,
}

impl Loss<'_> {
    fn add_risks(&self, cache: &ResourceCache, risks: &mut Vec<RegionRisk>) {
        let members = cache
            .hosts
            .values()
            .filter(|host| host.spec.is_store_member());
        if self.ends_majority(members.map(|host| &host.spec.dc)) {
            risks.push(RegionRisk {
                region: self.region.clone(),
                subject: RiskSubject::ControlPlane,
                id: String::new(),
                name: String::new(),
                scope: Scope::PLATFORM,
                cost: RegionCost::LastWrites,
            });
        }

        for unit in cache.units.values() {
            risks.extend(
                self.cost_of_unit(unit)
                    .map(|cost| self.risk(RiskSubject::Unit, unit, cost)),
            );
        }
        for application in cache.applications.values() {
            let cost = self.cost_of_members(application);
            risks.extend(cost.map(|cost| self.risk(RiskSubject::Service, application, cost)));
        }

        if let Some(cost) = self.cost_of_files(cache) {
            let volumes = backup_history::files::<ReplicatedVolumeSpec>(cache);
            risks.extend(volumes.map(|(volume, _)| self.risk(RiskSubject::Volume, volume, cost)));
            let buckets = backup_history::files::<BucketSpec>(cache);
            risks.extend(buckets.map(|(bucket, _)| self.risk(RiskSubject::Bucket, bucket, cost)));
        }
    }

    fn cost_of_files(&self, cache: &ResourceCache) -> Option<RegionCost> {
        let store = cache.get::<ObjectStoreSpec>(OBJECT_STORE)?;
        let is_lost = |host: &HostId| {
            let host = cache.hosts.get(host);
            host.is_some_and(|host| self.data_centers.contains(&host.spec.dc))
        };

        let cost = if store.spec.hosts.iter().all(is_lost) {
            RegionCost::UntilReturn
        } else {
            RegionCost::SinceBackup
        };
        store.stops_without(is_lost).then_some(cost)
    }

    fn cost_of_unit(&self, unit: &Unit) -> Option<RegionCost> {
        let is_lost = |dc: &DcId| self.data_centers.contains(unit.status.location_of(dc));
        let is_unproven = unit.status.claims.iter().any(|claim| {
            is_lost(&claim.primary)
                && (claim.set.required_acks == 0 || claim.set.members.iter().any(is_lost))
        });

        // A unit without slots holds a copy of another unit's data.
        if unit.spec.slots.is_empty() {
            None
        } else if unit.spec.replicas.iter().all(is_lost) {
            Some(RegionCost::UntilReturn)
        } else {
            is_unproven.then_some(RegionCost::LastWrites)
        }
    }

    fn cost_of_members(&self, application: &Application) -> Option<RegionCost> {
        let spec = application
            .spec
            .members
            .as_ref()
            .filter(|_| application.is_active())?;
        let members = &application.status.members.as_ref()?.routes.members;
        let has_survivor = members
            .iter()
            .any(|member| !self.data_centers.contains(&member.dc));

        let cost = if has_survivor && spec.can_recover {
            RegionCost::LastWrites
        } else {
            RegionCost::UntilReturn
        };
        // A durable cache needs no majority, because the control plane elects its primary.
        let stops = if application.spec.shares_cache() {
            !has_survivor
        } else {
            self.ends_majority(members.iter().map(|member| &member.dc))
        };
        stops.then_some(cost)
    }

    /// Whether a group with one member in each of these data centers would lose its majority.
    fn ends_majority<'d>(&self, members: impl Iterator<Item = &'d DcId>) -> bool {
        let (lost, left): (Vec<_>, Vec<_>) = members.partition(|dc| self.data_centers.contains(dc));
        !lost.is_empty() && left.len() <= lost.len()
    }

    fn risk<K: Kind>(
        &self,
        subject: RiskSubject,
        resource: &Object<K>,
        cost: RegionCost,
    ) -> RegionRisk {
        RegionRisk {
            region: self.region.clone(),
            subject,
            id: resource.id().to_owned(),
            name: resource.path(),
            scope: resource.scope().clone(),
            cost,
        }
    }
}
