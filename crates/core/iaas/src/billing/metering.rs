//! Turns the state of resources into usage intervals, such that each second is recorded exactly once.
//!
//! An interval is stored when it opens and when it closes, and stays open in between. A restart or a change of leader
//! therefore drops nothing. Times are seconds of the billing clock, which never goes back, so a resource's intervals
//! cannot overlap.
//!
//! For example, a volume of 10 GiB is provisioned at 09:00, which opens an interval. The control plane restarts at
//! 10:00, and resumes with that open interval. When the volume grows to 20 GiB at 12:00, one transaction closes the
//! first interval and opens a second.

use std::collections::BTreeMap;
use std::sync::Arc;

use dujiang_api::Kind as _;
use dujiang_api::Object;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::storage::bucket::{BucketBacked, BucketPhase};
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_types::{Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::inventory::Inventory;
use crate::kinds::Meter;

/// The placeholder payer for the part of an application's cost in which no tenant has a share. The value is not a valid
/// tenant name.
pub const UNALLOCATED: &str = "_unallocated";

/// The amount that is in use of each billing meter, such as CPUs or MiB of memory. Meters with the amount zero are
/// omitted.
pub type Quantities = BTreeMap<Meter, u64>;

/// A period in which a payer used constant quantities of one resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval {
    /// The name of the tenant that pays for this usage, or [`UNALLOCATED`] if no tenant does.
    pub payer: String,
    /// The key, in the control store, of the resource whose usage this interval records.
    pub resource: String,
    /// The resource's environment, or `applications/ID` for a share of an application that is not the payer's.
    pub scope: String,
    /// The quantity of each meter that was in use during the interval.
    pub quantities: Quantities,
    /// The first second of the interval, as Unix time on the billing clock.
    pub start: i64,
    /// The second after the interval's last second; `None` while the interval is open.
    pub end: Option<i64>,
}

impl Interval {
    /// The store key prefix of all intervals.
    pub const PREFIX: &str = "usage/";

    /// The payer's environment that holds the billed resource; `None` if the interval is for a percentage share of an
    /// application that the payer does not own.
    pub fn environment(&self) -> Option<Scope> {
        let scope: Scope = self.scope.parse().ok()?;
        (scope.level() == ScopeLevel::Environment).then_some(scope)
    }

    /// The interval's store key.
    pub fn key(&self) -> String {
        format!(
            "{}{}/{}/{}",
            Self::PREFIX,
            self.payer,
            self.resource,
            self.start
        )
    }
}

/// The billing clock during one leader's term: the monotonic clock, anchored once to the wall clock.
#[derive(Debug, Clone, Copy)]
pub struct BillingClock {
    anchor_ms: i64,
}

impl BillingClock {
    /// Starts the billing clock at the wall-clock time, or at the stored time of the previous term if that is later.
    /// The billing clock thus never goes back.
    pub fn start(wall: Timestamp, stored_s: i64) -> Self {
        Self {
            anchor_ms: wall.as_millisecond().max(stored_s.saturating_mul(1000)),
        }
    }

    /// The billing time in Unix seconds, given that `elapsed_ms` milliseconds of monotonic time have passed since this
    /// clock was started.
    pub fn now(self, elapsed_ms: u64) -> i64 {
        self.anchor_ms.saturating_add_unsigned(elapsed_ms) / 1000
    }
}

/// The times that one metering scan needs in order to date the changes of usage that it finds.
#[derive(Debug, Clone, Copy)]
pub struct ScanTime {
    /// The billing time of the previous scan. No change of usage is dated earlier than this time.
    pub previous: i64,
    /// The current time of the billing clock, in Unix seconds.
    pub now: i64,
    /// The wall clock, by which the timestamps in resources are converted.
    pub wall: Timestamp,
}

/// The current usage of one resource by one payer.
struct Usage {
    scope: String,
    quantities: Quantities,
    /// When the usage last changed, if the resource records that time.
    since: Option<Timestamp>,
}

/// The percentage of the application at `path` that each tenant pays. `owner` pays the remainder.
fn shares<'a>(inventory: &'a Inventory, path: &str, owner: &'a str) -> Vec<(&'a str, u64)> {
    let shares = inventory
        .tenants
        .iter()
        .filter(|(_, tenant)| tenant.metadata.deleted_at.is_none())
        .filter_map(|(payer, tenant)| Some((payer.as_str(), *tenant.spec.shares.get(path)?)));
    let mut shares: Vec<(&str, u64)> = shares
        .map(|(tenant, percent)| (tenant, percent.into()))
        .collect();

    shares.retain(|(tenant, _)| *tenant != owner);
    shares.push((
        owner,
        100_u64.saturating_sub(shares.iter().map(|(_, percent)| percent).sum()),
    ));

    shares
}

fn current_usage(inventory: &Inventory) -> BTreeMap<(String, String), Usage> {
    let mut all = BTreeMap::new();
    let mut add =
        |payer: &str, resource: String, scope: &str, quantities: &[(Meter, u64)], since| {
            let quantities = quantities
                .iter()
                .copied()
                .filter(|(_, quantity)| *quantity > 0)
                .collect();
            all.insert(
                (payer.to_owned(), resource),
                Usage {
                    scope: scope.to_owned(),
                    quantities,
                    since,
                },
            );
        };

    for (plural, metadata, status) in inventory.workloads() {
        let deleted_at = inventory.deleted_at(metadata);
        let provisioned = if deleted_at.is_none() {
            status.provisioned
        } else {
            None
        };
        let used = provisioned.unwrap_or_default();
        let quantities = Meter::of_allocation(used);

        add(
            metadata.scope.tenant().unwrap_or(UNALLOCATED),
            format!("{plural}/{}", metadata.id()),
            metadata.scope.as_str(),
            &quantities,
            deleted_at.or(status.provisioned_at),
        );
    }

    for (name, application) in &inventory.applications {
        // The members of a deleted service keep running until their final backup, but are not billed.
        let service = inventory.services.get(application.id());
        if application.metadata.deleted_at.is_some()
            || service.is_some_and(|service| service.metadata.deleted_at.is_some())
        {
            continue;
        }

        // The built-in environment serves all tenants, and only their shares are invoiced.
        let environment = application.scope();
        let owner = match environment.tenant() {
            Some(tenant) if !environment.is_built_in() => tenant,
            _ => UNALLOCATED,
        };

        let key = ApplicationSpec::key(name);
        let spec = &application.spec;
        let instances = if spec.suspended {
            0
        } else {
            spec.total_instance_count(inventory.host_count(application))
        };
        let storage_gib = spec.member_storage_mib().div_ceil(1_024);

        for (payer, percent) in shares(inventory, &application.path(), owner) {
            let scope = if payer == owner && owner != UNALLOCATED {
                environment.as_str()
            } else {
                &key
            };
            add(
                payer,
                key.clone(),
                scope,
                &[
                    (Meter::Instance, instances * percent),
                    (Meter::Storage, storage_gib * percent / 100),
                ],
                None,
            );
            if spec.has_durable_cache() && !spec.suspended {
                let memory = [(
                    Meter::Memory,
                    inventory.cache_mib(application) * percent / 100,
                )];
                add(payer, DurableCacheSpec::key(name), scope, &memory, None);
            }
            for (unit_name, unit) in inventory
                .units
                .iter()
                .filter(|(_, unit)| unit.spec.application.as_str() == name)
            {
                let replicas = unit.spec.replicas.len() as u64;
                add(
                    payer,
                    UnitSpec::key(unit_name),
                    scope,
                    &[(Meter::Database, replicas * percent)],
                    None,
                );
            }
        }
    }

    all
}

/// The current usage of buckets or volumes, by payer and store key. Each is billed to its tenant from its creation until
/// the bucket or its application is deleted.
fn bucket_usage<'a, K: BucketBacked>(
    inventory: &Inventory,
    buckets: impl Iterator<Item = &'a Arc<Object<K>>>,
) -> BTreeMap<(String, String), Usage> {
    let mut all = BTreeMap::new();
    for bucket in buckets {
        let has_owner = inventory
            .applications
            .get(bucket.id())
            .is_some_and(|application| application.metadata.deleted_at.is_none());
        if !has_owner
            || bucket.metadata.deleted_at.is_some()
            || bucket.status.phase != BucketPhase::Active
        {
            continue;
        }

        let scope = bucket.scope();
        let payer = match scope.tenant() {
            Some(tenant) if !scope.is_built_in() => tenant,
            _ => UNALLOCATED,
        };
        let usage = Usage {
            scope: scope.as_str().to_owned(),
            quantities: [(Meter::Storage, bucket.spec.storage_gib(bucket.status.usage))].into(),
            since: None,
        };
        all.insert((payer.to_owned(), bucket.key()), usage);
    }

    all
}

/// A change of one resource's billed usage: the usage interval that ends and the interval that begins. Both must be
/// stored in one transaction, so that no second is lost or billed twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    /// The interval that ends. If an interval ends in the second in which it began, it is empty, and its record is
    /// deleted.
    pub closed: Option<Interval>,
    /// The usage interval that begins with the new quantities; `None` if the resource is no longer in use.
    pub opened: Option<Interval>,
}

impl Transition {
    /// The store writes: an interval to put under each key, or `None` to delete it.
    pub fn writes(&self) -> BTreeMap<String, Option<&Interval>> {
        let closed = self.closed.iter().map(|interval| {
            (
                interval.key(),
                Some(interval).filter(|interval| interval.end > Some(interval.start)),
            )
        });
        closed
            .chain(
                self.opened
                    .iter()
                    .map(|interval| (interval.key(), Some(interval))),
            )
            .collect()
    }
}

/// The state of usage metering: the usage interval that is currently open for each payer and resource.
#[derive(Debug, Default)]
pub struct Metering(BTreeMap<(String, String), Interval>);

impl Metering {
    /// Rebuilds the metering state from the usage intervals in the store, for example after a restart or a change of
    /// leader. Only the open intervals are kept.
    pub fn resume(stored: impl IntoIterator<Item = Interval>) -> Self {
        let open = stored.into_iter().filter(|interval| interval.end.is_none());
        Self(
            open.map(|interval| {
                (
                    (interval.payer.clone(), interval.resource.clone()),
                    interval,
                )
            })
            .collect(),
        )
    }

    /// Compares the open usage intervals with the inventory, and returns a transition for each resource whose usage has
    /// changed. The scan applies the transitions to its own state at once, so a caller that cannot store them must
    /// start again with [`Self::resume`].
    pub fn scan(&mut self, inventory: &Inventory, time: ScanTime) -> Vec<Transition> {
        let mut current = current_usage(inventory);
        current.extend(bucket_usage(inventory, inventory.buckets.values()));
        current.extend(bucket_usage(
            inventory,
            inventory.replicated_volumes.values(),
        ));
        for key in self.0.keys() {
            // A purged resource was deleted at an unknown time after the previous scan.
            let gone = || Usage {
                scope: String::new(),
                quantities: Quantities::new(),
                since: Some(Timestamp::UNIX_EPOCH),
            };
            current.entry(key.clone()).or_insert_with(gone);
        }

        let mut transitions = Vec::new();
        for (
            key,
            Usage {
                scope,
                quantities,
                since,
            },
        ) in current
        {
            if self
                .0
                .get(&key)
                .map_or(quantities.is_empty(), |open| open.quantities == quantities)
            {
                continue;
            }

            let age = since.map_or(0, |since| time.wall.as_second() - since.as_second());
            let at = (time.now - age).min(time.now).max(time.previous);
            let closed = self.0.remove(&key).map(|open| Interval {
                end: Some(at),
                ..open
            });
            let opened = (!quantities.is_empty()).then(|| {
                let interval = Interval {
                    payer: key.0.clone(),
                    resource: key.1.clone(),
                    scope,
                    quantities,
                    start: at,
                    end: None,
                };
                self.0.insert(key, interval.clone());

                interval
            });

            transitions.push(Transition { closed, opened });
        }

        transitions
    }
}
