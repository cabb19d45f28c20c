//! The agent's copy of its host's assignment, kept current by a watch.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::unit::{Phase, Unit};
use dujiang_assignment::{
    Assignment, AssignmentPatch, AssignmentReceiver, PATCH_EVENT, SNAPSHOT_EVENT, Work,
};
use dujiang_client::{Client, Error, Event};
use dujiang_database::command::Command;
use dujiang_postgres::with_allowed_extensions;
use dujiang_types::{DcId, HostId, UnitId};
use tokio::sync::watch;

/// How many units of a host can be in a transition before the host paces its work.
const TRANSITIONS_AT_FULL_RATE: usize = 3;

/// The agent's copy of its host's assignment, as of the last watch event. Cloning the cache is cheap.
#[derive(Debug, Clone, Default)]
pub(crate) struct ResourceCache {
    /// True after the first snapshot. Until then the content comes from the cache file and may be stale or incomplete.
    pub(crate) synced: bool,
    /// Whether the watch has delivered the deletion of this host. A host that is merely absent from the assignment may
    /// not have been created yet.
    pub(crate) is_removed: bool,
    pub(crate) assignment: Arc<Assignment>,
    pub(crate) receiver: AssignmentReceiver,
}

impl Deref for ResourceCache {
    type Target = Assignment;

    fn deref(&self) -> &Assignment {
        &self.assignment
    }
}

impl From<Assignment> for ResourceCache {
    /// Wraps an assignment in a cache that counts as not yet synced with the control plane.
    fn from(assignment: Assignment) -> Self {
        Self {
            assignment: Arc::new(assignment),
            ..Self::default()
        }
    }
}

impl ResourceCache {
    /// The factor, at least 1, by which polls and reports slow down while many units of `host` are in a transition.
    /// After the loss of a data center, that work would otherwise take the CPU time that the promotions need.
    pub(crate) fn slowdown(&self, host: &HostId) -> u32 {
        let transitions = self.units_on(host).filter(|(_, unit)| {
            matches!(
                unit.status.phase,
                Phase::Initializing | Phase::Electing | Phase::Promoting { .. }
            )
        });

        u32::try_from(transitions.count().div_ceil(TRANSITIONS_AT_FULL_RATE))
            .map_or(1, |factor| factor.max(1))
    }

    /// The PostgreSQL parameters of a unit, together with the extensions that the unit's zone allows.
    pub(crate) fn parameters_of(&self, unit: &Unit) -> BTreeMap<String, String> {
        // Admission sets the label on every application outside the built-in environment.
        let zone = if unit.scope().is_built_in() {
            Some("internal")
        } else {
            self.applications
                .get(&unit.spec.application)
                .and_then(|application| application.metadata.labels.get("zone"))
                .map(String::as_str)
        };

        let parameters = unit.spec.parameters.clone();
        match zone.and_then(|zone| self.platform.database_extensions.get(zone)) {
            Some(allowed) => with_allowed_extensions(parameters, allowed),
            None => parameters,
        }
    }

    fn apply(&mut self, host: &HostId, patch: AssignmentPatch, is_snapshot: bool) {
        let removes_host = matches!(patch.hosts.get(host), Some(None));
        self.receiver
            .apply(Arc::make_mut(&mut self.assignment), patch, is_snapshot);

        self.synced |= is_snapshot;
        self.is_removed |= removes_host && !self.assignment.platform.is_incomplete;
    }

    /// Whether the cached record of a unit, or its absence, is up to date. A record that is not current may be used to
    /// exchange promises, but not to change a database.
    pub(crate) fn is_current(&self, unit: &UnitId) -> bool {
        self.synced && !self.receiver.retains(unit)
    }

    /// Whether a planned move of the unit to `dc` is being prepared, or has been prepared and is running.
    pub(crate) fn is_incoming(&self, id: &UnitId, dc: &DcId) -> bool {
        let Some(status) = self.units.get(id).map(|unit| &unit.status) else {
            return false;
        };

        let serves_elsewhere = status.phase == Phase::Serving && status.home != *dc;
        self.tasks.values().any(|work| match &**work {
            Work::Database {
                unit,
                command: Command::PrepareMove { to, operation },
            } if unit == id && to == dc => {
                serves_elsewhere || status.operation.as_ref() == Some(operation)
            }
            _ => false,
        })
    }
}

/// Returns when the assignment has changed, or after `limit`.
pub(crate) async fn wait_for_change(
    resources: &mut watch::Receiver<ResourceCache>,
    limit: Duration,
) {
    tokio::select! {
        Ok(()) = resources.changed() => {}
        () = tokio::time::sleep(limit) => {}
    }
}

/// Applies a watch event to the cache. An invalid event changes nothing, because the agent would stop the database of a
/// unit that looks deleted.
fn receive(
    cache: &watch::Sender<ResourceCache>,
    host: &HostId,
    event: &Event,
) -> Result<(), Error> {
    let is_snapshot = event.name == SNAPSHOT_EVENT;
    if is_snapshot || event.name == PATCH_EVENT {
        // The lease thread reads the cache, so it is not locked while the event is decoded.
        let patch: AssignmentPatch = event.json()?;
        let generation = patch
            .platform
            .as_ref()
            .map(|platform| platform.store_generation);
        if is_snapshot && generation.unwrap_or_default() < cache.borrow().platform.store_generation
        {
            return Err(Error::Stream(
                "this server's store has been replaced".to_owned(),
            ));
        }

        cache.send_modify(|cache| cache.apply(host, patch, is_snapshot));
    }

    Ok(())
}

/// Watches the host's assignment on the control plane, and applies each snapshot and patch to the agent's cache. Never
/// returns.
pub(crate) async fn sync(control: Client, host: HostId, cache: watch::Sender<ResourceCache>) {
    let path = format!("/v1/agents/{host}/watch");
    control
        .watch_forever(&path, |event| {
            std::future::ready(receive(&cache, &host, &event))
        })
        .await;
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::{data_center, unit};

    #[test]
    fn failover_to_the_target_is_not_the_prepared_move() {
        let id = UnitId::new("u").unwrap();
        let target = DcId::new("b").unwrap();
        let promoting = Phase::Promoting {
            from: DcId::new("a").unwrap(),
        };
        let work = Arc::new(Work::Database {
            unit: id.clone(),
            command: Command::PrepareMove {
                to: target.clone(),
                operation: "move".parse().unwrap(),
            },
        });

        for (home, phase, operation, expected) in [
            ("a", Phase::Serving, None, true),
            ("b", promoting.clone(), Some("move"), true),
            ("b", promoting, Some("failover"), false),
            ("b", Phase::Serving, None, false),
        ] {
            let mut record = unit("u", "app", home, &["a", "b"], &[]);
            record.status.phase = phase;
            record.status.operation = operation.map(|name| name.parse().unwrap());

            let mut assignment = Assignment::default();
            assignment.units.insert(id.clone(), Arc::new(record));
            assignment
                .tasks
                .insert("task".to_owned(), Arc::clone(&work));
            assert_eq!(
                ResourceCache::from(assignment).is_incoming(&id, &target),
                expected,
                "{home} {operation:?}"
            );
        }
    }

    #[test]
    fn rejects_snapshot_of_replaced_store() {
        let cache = watch::Sender::new(ResourceCache::default());

        for (generation, is_accepted) in [(0, true), (7, true), (0, false), (7, true)] {
            let event = Event {
                name: SNAPSHOT_EVENT.to_owned(),
                data: json!({"platform": {"store_generation": generation}}).to_string(),
            };
            assert_eq!(
                receive(&cache, &"own".parse().unwrap(), &event).is_ok(),
                is_accepted
            );
        }
    }

    #[test]
    fn applies_snapshot_then_changes() {
        let cache = watch::Sender::new(ResourceCache::default());
        let names = || -> Vec<String> {
            cache
                .borrow()
                .data_centers
                .keys()
                .map(DcId::to_string)
                .collect()
        };
        let send = |name: &str, data: Value| {
            let event = Event {
                name: name.to_owned(),
                data: data.to_string(),
            };
            receive(&cache, &"own".parse().unwrap(), &event)
        };

        send(
            PATCH_EVENT,
            json!({"data_centers": {"old": data_center("old")}}),
        )
        .unwrap();
        assert!(!cache.borrow().synced);

        send(
            SNAPSHOT_EVENT,
            json!({"data_centers": {"a": data_center("a"), "b": data_center("b")}}),
        )
        .unwrap();
        assert!(cache.borrow().synced);
        assert_eq!(names(), ["a", "b"]);

        send(
            PATCH_EVENT,
            json!({"data_centers": {"a": null, "c": data_center("c")}, "hosts": {"b": null}}),
        )
        .unwrap();
        assert_eq!(names(), ["b", "c"]);
        assert!(!cache.borrow().is_removed);

        for name in [PATCH_EVENT, SNAPSHOT_EVENT] {
            let invalid = json!({"data_centers": {"b": null}, "units": {"x": data_center("x")}});
            assert!(send(name, invalid).is_err());
        }
        assert_eq!(names(), ["b", "c"], "invalid events change nothing");

        send(PATCH_EVENT, json!({"hosts": {"own": null}})).unwrap();
        assert!(cache.borrow().is_removed);
    }

    #[test]
    fn only_transitions_on_the_host_slow_it_down() {
        let host = HostId::new("a").unwrap();
        for (count, dc, phase, factor) in [
            (3, "a", Phase::Electing, 1),
            (11, "a", Phase::Electing, 4),
            (11, "a", Phase::Serving, 1),
            (11, "b", Phase::Electing, 1),
        ] {
            let mut unit = crate::fixtures::unit("u", "app", dc, &[dc], &[]);
            unit.status.phase = phase;

            let mut assignment = Assignment::default();
            for number in 0..count {
                let id: UnitId = format!("unit-{number}").parse().unwrap();
                assignment.units.insert(id, Arc::new(unit.clone()));
            }
            assert_eq!(ResourceCache::from(assignment).slowdown(&host), factor);
        }
    }
}
