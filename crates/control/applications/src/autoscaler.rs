//! Adjusts the number of instances to their load, within the application's bounds and its environment's quota.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dujiang_api::application::features::AutoscaleSpec;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_control_core::cache::transaction;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::{Cluster, proxy};
use dujiang_iaas::{Inventory, admission};
use dujiang_service::lock;

const INTERVAL: Duration = Duration::from_secs(5);
/// The time window over which the autoscaler measures load: three scrape intervals.
const WINDOW: Duration = Duration::from_secs(30);
/// Load within this fraction of the target changes nothing, as in the Horizontal Pod Autoscaler.
const TOLERANCE: f64 = 0.1;
/// How long the load must stay low before instances are removed.
const SCALE_DOWN_DELAY: Duration = Duration::from_secs(60);

/// The autoscaler's memory for one application: when it last scaled, and since when the load has been low. This keeps
/// the number of instances from swinging up and down.
#[derive(Debug, Default)]
struct Autoscaler {
    scaled_at: Option<Instant>,
    /// The time since which fewer instances would have sufficed, and the highest number of instances needed during that
    /// time.
    low: Option<(Instant, u16)>,
}

impl Autoscaler {
    /// Returns the number of instances that the application should have. `load` is the busiest instance's load relative
    /// to its target, so 1.5 means 50% too high. `None` means that the load is unknown.
    fn decide(
        &mut self,
        spec: AutoscaleSpec,
        current: u16,
        load: Option<f64>,
        now: Instant,
    ) -> u16 {
        // A rate that covers the last change does not describe the current instances.
        let is_settled = self
            .scaled_at
            .is_none_or(|at| now >= at + WINDOW + INTERVAL);
        let load = load
            .filter(|load| is_settled && (load - 1.0).abs() > TOLERANCE)
            .unwrap_or(1.0);
        let needed = (spec.min..spec.max)
            .find(|count| f64::from(*count) >= f64::from(current) * load)
            .unwrap_or(spec.max);
        if needed >= current || current > spec.max {
            self.low = None;
            return needed;
        }

        let (since, most) = self.low.get_or_insert((now, needed));
        *most = needed.max(*most);
        if now >= *since + SCALE_DOWN_DELAY {
            *most
        } else {
            current
        }
    }
}

/// The controller that measures the load of each application with `spec.autoscale`, and changes the application's
/// number of instances to match.
#[derive(Default)]
pub(crate) struct Autoscaling {
    autoscalers: Mutex<BTreeMap<String, Autoscaler>>,
}

impl Controller for Autoscaling {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(cluster.unguarded_snapshot().applications.keys());
        }
        if let Some(id) = event.changed::<ApplicationSpec>() {
            queue.add_after(id, INTERVAL);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let application = cache
            .get::<ApplicationSpec>(id)
            .filter(|application| application.is_active());
        let Some((application, spec)) =
            application.and_then(|application| Some((application, application.spec.autoscale?)))
        else {
            lock(&self.autoscalers).remove(id);
            return Ok(Action::Done);
        };

        let current = application.spec.instances;
        let load = load(cluster, id, spec).await;
        let needed = lock(&self.autoscalers)
            .entry(id.to_owned())
            .or_default()
            .decide(spec, current, load, cluster.clock.instant());

        if needed != current && scale(cluster, application, needed).await? {
            let scaled = Autoscaler {
                scaled_at: Some(cluster.clock.instant()),
                low: None,
            };
            lock(&self.autoscalers).insert(id.to_owned(), scaled);
        }
        Ok(Action::RequeueAfter(INTERVAL))
    }
}

async fn load(cluster: &Cluster, name: &str, spec: AutoscaleSpec) -> Option<f64> {
    let targets = [
        (
            "dujiang_sidecar_cpu_seconds_total",
            spec.cpu_millis.map(|millis| f64::from(millis) / 1e3),
        ),
        (
            "dujiang_sidecar_responses_total",
            spec.requests_per_second.map(f64::from),
        ),
    ];

    let queries = targets.iter().filter_map(|(metric, target)| {
        Some(format!(
            "sum by (instance) (rate({metric}{{process=\"{name}\"}}[{}s])) / {}",
            WINDOW.as_secs(),
            (*target)?
        ))
    });
    let mut highest = None::<f64>;
    for query in queries.collect::<Vec<_>>() {
        let value = *proxy::query(cluster, &format!("max({query})"))
            .await?
            .first()?;
        highest = Some(highest.map_or(value, |other| other.max(value)));
    }

    highest
}

/// Sets the application's instance count as near to `needed` as the quota allows. Returns whether the count has
/// changed.
async fn scale(cluster: &Cluster, cached: &Application, needed: u16) -> ApiResult<bool> {
    transaction(|| try_scale(cluster, cached, needed)).await
}

async fn try_scale(cluster: &Cluster, cached: &Application, needed: u16) -> ApiResult<bool> {
    let stored = cluster
        .resources
        .get::<ApplicationSpec>(cached.id())
        .await?;
    let Some(mut application) =
        stored.filter(|stored| stored.metadata.generation == cached.metadata.generation)
    else {
        return Ok(false);
    };

    let inventory = Inventory::of(&cluster.documents(Inventory::KINDS, None).await?);
    let old = application.to_document();
    let current = std::mem::replace(&mut application.spec.instances, needed);
    while application.spec.instances > current
        && admission::admit(
            &inventory,
            &application.to_document(),
            Some(&old),
            cluster.now(),
            &mut String::new,
        )
        .is_err()
    {
        application.spec.instances -= 1;
    }

    if application.spec.instances == current {
        tracing::warn!(
            application = cached.id(),
            current,
            needed,
            "the quota does not allow more instances"
        );
        return Ok(false);
    }

    tracing::info!(
        application = cached.id(),
        from = current,
        to = application.spec.instances,
        "scaling"
    );
    application.metadata.generation += 1;

    cluster.save(application).await.map(|_| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scales_up_at_once_and_down_after_a_delay() {
        let spec = AutoscaleSpec {
            min: 2,
            max: 8,
            cpu_millis: None,
            requests_per_second: Some(1),
        };
        let mut autoscaler = Autoscaler::default();
        let start = Instant::now();

        for (second, current, load, expected) in [
            (0, 1, None, 2),
            (0, 9, None, 8),
            (0, 4, Some(1.05), 4),
            (0, 4, Some(1.3), 6),
            (0, 4, Some(100.0), 8),
            (10, 8, Some(0.0), 8),
            (20, 8, None, 8),
            (30, 8, Some(0.5), 8),
            (80, 8, Some(0.0), 8),
            (90, 8, Some(0.0), 4),
        ] {
            assert_eq!(
                autoscaler.decide(spec, current, load, start + Duration::from_secs(second)),
                expected,
                "at {second} s"
            );
        }

        autoscaler.scaled_at = Some(start);
        assert_eq!(autoscaler.decide(spec, 4, Some(2.0), start + INTERVAL), 4);
    }
}
