//! Counts the responses of an application's stable and canary instances, for the analysis of a rollout.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use dujiang_api::application::canary::{CanarySample, TrackSample};
use dujiang_routing::CompiledTable;
use dujiang_routing::counts::LATENCY_BOUNDS;
use dujiang_service::lock;
use dujiang_types::AppId;

use crate::telemetry::stats::Shard;

/// The names of the two tracks that a rollout compares, in the order of their counters: the stable instances, and the
/// canary instances that run the new release.
pub(crate) const TRACKS: [&str; 2] = ["stable", "canary"];

/// The response counters of one application during one analysis window of a rollout, for its stable and its canary
/// instances. Each of the two has one shard per worker thread.
#[derive(Debug, Clone)]
pub(crate) struct WindowCounts {
    window: u64,
    pub(crate) tracks: [Vec<Arc<Shard>>; 2],
}

/// The response counters with which a rollout compares canary and stable instances: for each application with a canary,
/// the counters of its current analysis window.
#[derive(Debug, Default)]
pub(crate) struct CanaryCounts(Mutex<BTreeMap<AppId, WindowCounts>>);

impl CanaryCounts {
    /// Updates the canary counters for a new routing table: starts new counters for each new analysis window, and drops
    /// the counters of finished rollouts. Call this before workers see the table.
    pub(crate) fn update(&self, table: &CompiledTable, threads: usize) {
        let mut all = lock(&self.0);
        let current = table.applications.iter().filter_map(|application| {
            let window = application.canary.as_ref()?.window;
            let fresh = || WindowCounts {
                window,
                tracks: TRACKS.map(|_| (0..threads).map(|_| Arc::default()).collect()),
            };
            Some((
                application.id.clone(),
                all.remove(&application.id)
                    .filter(|samples| samples.window == window)
                    .unwrap_or_else(fresh),
            ))
        });

        *all = current.collect();
    }

    /// The counters in which worker `thread` records the responses of an application's stable and canary instances, in
    /// this order. Returns `None` if the application has no canary.
    pub(crate) fn shards(&self, application: &AppId, thread: usize) -> Option<[Arc<Shard>; 2]> {
        Some(
            lock(&self.0)
                .get(application)?
                .tracks
                .each_ref()
                .map(|shards| shards[thread].clone()),
        )
    }

    pub(crate) fn all(&self) -> BTreeMap<AppId, WindowCounts> {
        lock(&self.0).clone()
    }

    pub(crate) fn report(&self) -> BTreeMap<AppId, CanarySample> {
        let report = |(application, WindowCounts { window, tracks })| {
            let [stable, canary] = tracks.map(|shards| sample(&shards));
            (
                application,
                CanarySample {
                    window,
                    stable,
                    canary,
                },
            )
        };
        self.all().into_iter().map(report).collect()
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the infinite bound saturates"
)]
fn sample(shards: &[Arc<Shard>]) -> TrackSample {
    let mut sample = TrackSample::default();
    for shard in shards {
        sample.errors += shard.responses[4].get();
        for (sum, count) in sample.status_classes.iter_mut().zip(&shard.responses) {
            *sum += count.get();
        }
        for (bound, count) in LATENCY_BOUNDS
            .iter()
            .zip(&shard.latency.buckets)
            .filter(|(_, count)| count.get() > 0)
        {
            *sample
                .latency_ms
                .entry((bound * 1e3).ceil() as u32)
                .or_default() += count.get();
        }
    }

    sample
}
