//! Derives the change feeds in a host's assignment. A feed's password goes only to the hosts of the unit and of the consumer.

use std::sync::Arc;

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::unit::change_feed::{ChangeFeed, ChangeFeedSpec, FeedBinding};
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_assignment::{Assignment, Section};
use dujiang_control_core::cache::ResourceCache;
use dujiang_types::{AppId, HostId, Secret, UnitId};

use crate::keys::KeySnapshot;

/// The feeds that an application produces or consumes.
pub(crate) fn feeds_of<'a>(cache: &'a ResourceCache, application: &AppId) -> Vec<&'a ChangeFeed> {
    cache
        .referring::<ChangeFeedSpec>(&ApplicationSpec::key(application.as_str()))
        .filter(|feed| feed.metadata.deleted_at.is_none())
        .collect()
}

/// The feeds of the host's units and the feeds that the host's applications consume, by `FEED/UNIT`.
pub(crate) fn section(
    cache: &ResourceCache,
    keys: &KeySnapshot,
    host: &HostId,
    assignment: &Assignment,
) -> Section<String, FeedBinding> {
    let mut section = Section::new();
    for feed in cache.list::<ChangeFeedSpec>() {
        let consumer = assignment.applications.get(&feed.spec.consumer);
        let runs_consumer = consumer.is_some_and(|consumer| consumer.runs_on(host));
        let knows_source = assignment.applications.contains_key(&feed.spec.application);
        if feed.metadata.deleted_at.is_some() || !(runs_consumer || knows_source) {
            continue;
        }

        let source = ApplicationSpec::key(feed.spec.application.as_str());
        for unit in cache.referring::<UnitSpec>(&source) {
            if !unit.spec.slots.is_empty()
                && (runs_consumer || unit.status.placement_on(host).is_some())
                && let Some(binding) = binding(cache, keys, feed, unit)
            {
                section.insert(format!("{}/{}", feed.id(), unit.id()), Arc::new(binding));
            }
        }
    }

    section
}

fn binding(
    cache: &ResourceCache,
    keys: &KeySnapshot,
    feed: &ChangeFeed,
    unit: &Unit,
) -> Option<FeedBinding> {
    let id = UnitId::new(unit.id()).ok()?;
    let role = feed.role(unit.name());
    let replicas = unit.status.placement.iter().filter_map(|(dc, placement)| {
        let host = cache.hosts.get(&placement.host)?;
        Some((dc.clone(), host.spec.socket(placement.port)))
    });

    Some(FeedBinding {
        feed: feed.name().to_owned(),
        spec: feed.spec.clone(),
        password: Secret(keys.keyring().password(&id, &role)),
        has_started: feed.status.started.get(unit.name()) == Some(&feed.restarts(unit.name())),
        replicas: replicas.collect(),
        unit: id,
        role,
    })
}
