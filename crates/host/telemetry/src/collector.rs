//! The collector's main loop, which reconciles its child processes and log pipeline with the inventory.

use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::telemetry::MetricsSpec;
use dujiang_service::files::FileVersion;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::engine::Backend;
use crate::engines::Engines;
use crate::gossip;
use crate::inventory::{Inventory, RESOURCE_CACHE};
use crate::logs::LogPipeline;
use crate::options::{Options, TelemetryError, external_client};
use crate::server::{self, Activity, Servers};
use crate::takeover::{Peers, Takeover};

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const RECONCILE_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the collector until `shutdown`. If it is killed, its child processes keep running and the next
/// collector adopts them.
pub async fn run(
    options: Options,
    shutdown: impl Future<Output = ()>,
) -> Result<(), TelemetryError> {
    let mut engines = Engines::prepare(&options, &options.data)?;
    let mut pipeline = LogPipeline::open(&options.data)?;
    let (external, configured) = watch::channel(None);
    let (activity, observed) = watch::channel(Activity::default());
    let cache = options.data.join(RESOURCE_CACHE);
    let (inventory, cached) = watch::channel(read_inventory(&cache));
    let takeover = Takeover::new(&options)?;
    let servers = Servers {
        local: engines.backends(),
        external: configured,
        activity: observed,
        inventory: cached.clone(),
        logs: pipeline.logs().clone(),
    };

    let serving = server::listen(&options, &options.data, servers).await?;
    let relaying = gossip::relay(&options, engines.connector())?;
    tokio::select! {
        () = refresh(&cache, &inventory) => {}
        () = reconcile(&options, &cached, &mut engines, &mut pipeline, takeover, &external, &activity) => {}
        () = serving => {}
        () = relaying => {}
        () = shutdown => {}
    }
    engines.stop().await;

    Ok(())
}

/// Keeps `inventory` equal to the agent's resource cache. This loop is separate from [`reconcile`], which may wait for a
/// child process, so that a removed host loses its access without that delay.
async fn refresh(cache: &Path, inventory: &watch::Sender<Option<Arc<Inventory>>>) {
    let mut known = None;
    loop {
        sleep(REFRESH_INTERVAL).await;
        let version = FileVersion::of(cache);
        if version != known || inventory.borrow().is_none() {
            inventory.send_replace(read_inventory(cache));
            known = version;
        }
    }
}

/// Reads the agent's resource cache. Logs a warning and returns `None` if the cache is unreadable.
fn read_inventory(cache: &Path) -> Option<Arc<Inventory>> {
    let inventory = Inventory::read(cache).inspect_err(|error| {
        tracing::warn!(path = %cache.display(), %error, "cannot read the resource cache");
    });

    inventory.ok().map(Arc::new)
}

async fn reconcile(
    options: &Options,
    cached: &watch::Receiver<Option<Arc<Inventory>>>,
    engines: &mut Engines,
    pipeline: &mut LogPipeline,
    mut takeover: Takeover,
    external: &watch::Sender<Option<Backend>>,
    activity: &watch::Sender<Activity>,
) {
    let mut metrics = None;
    let mut peers = Peers::default();
    let mut tick = interval(RECONCILE_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let inventory = cached.borrow().clone();
        if let Some(inventory) = inventory {
            let configured = inventory
                .data_center(&options.dc)
                .and_then(|spec| spec.telemetry.metrics.clone());
            if configured != metrics {
                external.send_replace(
                    configured
                        .as_ref()
                        .and_then(|configured| external_backend(options, configured)),
                );
                metrics = configured;
            }

            pipeline.apply(options, &inventory);
            if takeover.must_collect(options, &inventory).await {
                peers = takeover.peers(options, &inventory).await;
                engines.apply(options, &inventory, &peers).await;
            } else {
                engines.stop().await;
            }
        }

        activity.send_replace(Activity {
            is_collecting: engines.is_collecting(),
            is_notifying: engines.is_notifying(),
            without_primary: peers.without_primary.clone(),
        });
    }
}

/// The external query backend, if one is configured and usable.
fn external_backend(options: &Options, metrics: &MetricsSpec) -> Option<Backend> {
    let base = metrics.query.clone()?;
    let client = external_client(
        options,
        metrics.ca_file.as_deref(),
        metrics.tenant.as_deref(),
    );
    let client = client.inspect_err(|reason| {
        tracing::warn!(%reason, base,
            "cannot use the external metrics server; querying locally"
        );
    });

    Some(Backend {
        client: client.ok()?,
        base,
    })
}
