//! Each tenant's share of the slow work on one control server: uploads, telemetry queries, terminals and so on.
//!
//! Flow control limits how many requests a tenant starts, but stops counting a request after one second. Work that lasts longer
//! holds a slot from here until it ends.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use dujiang_service::shares::{Capacity, Shares, Slot, charged_tenant};
use dujiang_types::{Code, Scope};
use futures_util::StreamExt as _;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tokio::time::timeout;

use crate::Cluster;
use crate::error::{ApiError, ApiResult};

/// The longest wait for a slot. The panels of a dashboard arrive together, and take turns.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(8);
const RETRY_AFTER_S: u32 = 5;

/// A kind of slow work, such as an upload, for which a control server has a limited number of slots. Each tenant may
/// use only some of the slots, so that one tenant cannot block the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// Receiving a client's upload of a package, a source tree, a disk or a database dump.
    Upload,
    /// Passing a disk to the cloud engine, which needs temporary space for it.
    DiskImport,
    /// Polling a Git server because of a webhook.
    Webhook,
    /// Relaying an interactive shell between a user and a machine, or a connection of a session.
    Terminal,
    /// Answering a user's query of metrics, logs or alerts through a telemetry collector.
    TelemetryQuery,
    /// Streaming new log lines to a client that follows the logs.
    LogTail,
    /// Fetching one of the reports that an application declares, from that application.
    Report,
}

impl Activity {
    /// All activities, in the order of their declaration, which is also their index among a server's slots.
    const ALL: [Self; 7] = [
        Self::Upload,
        Self::DiskImport,
        Self::Webhook,
        Self::Terminal,
        Self::TelemetryQuery,
        Self::LogTail,
        Self::Report,
    ];

    fn capacity(self) -> Capacity {
        let (per_tenant, shared, reserved) = match self {
            Self::Upload => (4, 12, 8),
            Self::DiskImport => (2, 4, 4),
            Self::Webhook => (4, 8, 8),
            Self::Terminal => (32, 512, 32),
            // Prometheus evaluates eight queries at once, including its alert rules.
            Self::TelemetryQuery => (1, 3, 16),
            // A collector serves 64 tails.
            Self::LogTail => (12, 48, 16),
            Self::Report => (2, 8, 16),
        };

        Capacity {
            per_tenant,
            shared,
            reserved,
        }
    }

    fn refusal(self) -> &'static str {
        match self {
            Self::Upload | Self::DiskImport => "too many uploads are in progress",
            Self::Webhook | Self::Report => "too many are in progress; try again",
            Self::Terminal => "too many open terminals; close one",
            Self::TelemetryQuery => "too many telemetry queries are in progress; try again later",
            Self::LogTail => "too many log streams are open; close one",
        }
    }

    /// Takes one of the server's limited slots for this kind of work, charged to the `scope` that the request was
    /// authorized for. Dropping the slot frees it. Fails at once with 429 if no slot is available to that scope.
    pub fn try_start(self, cluster: &Cluster, scope: &Scope) -> ApiResult<Slot> {
        let slot = self.shares(cluster).try_acquire(scope);
        slot.ok_or_else(|| self.refuse(cluster, scope))
    }

    /// Takes one of the server's limited slots for this kind of work, like [`Self::try_start`], but waits a few seconds
    /// for a free slot before it fails with 429.
    pub async fn start(self, cluster: &Cluster, scope: &Scope) -> ApiResult<Slot> {
        let slot = timeout(QUEUE_TIME_MAX, self.shares(cluster).acquire(scope)).await;
        slot.map_err(|_| self.refuse(cluster, scope))
    }

    fn shares(self, cluster: &Cluster) -> &Shares {
        &cluster.extension::<ServerShares>().slots[self as usize]
    }

    fn refuse(self, cluster: &Cluster, scope: &Scope) -> ApiError {
        if let Some(tenant) = charged_tenant(scope) {
            cluster
                .extension::<ServerShares>()
                .refusals
                .of(tenant)
                .inc();
        }

        ApiError::retry_after(RETRY_AFTER_S, Code::TooManyRequests, self.refusal())
    }
}

/// The metric that counts, for each tenant, the requests that this server refused because the tenant exceeded its
/// share.
#[derive(Debug, Clone, Default)]
pub struct Refusals(pub Family<Vec<(&'static str, String)>, Counter>);

impl Refusals {
    /// The counter of the requests of `tenant` that this server has refused because the tenant exceeded its share.
    pub fn of(&self, tenant: &str) -> Counter {
        let labels = vec![("tenant", tenant.to_owned())];
        self.0.get_or_create(&labels).clone()
    }
}

/// A control server's limited slots for each kind of slow work ([`Activity`]), which the tenants share. Every server
/// has this value as an extension.
#[derive(Debug, Clone)]
pub struct ServerShares {
    slots: Arc<[Shares]>,
    refusals: Refusals,
}

impl ServerShares {
    /// Creates a server's slots, all free. Requests that find no free slot are counted in `refusals`.
    pub fn new(refusals: Refusals) -> Self {
        let slots = Activity::ALL.map(|activity| Shares::new(activity.capacity()));
        Self {
            slots: slots.into(),
            refusals,
        }
    }
}

/// Wraps an HTTP body so that `permit`, such as a tenant's slot, stays taken while the body is streamed, and is freed
/// when the body is dropped.
pub fn hold_during(body: Body, permit: impl Send + 'static) -> Body {
    Body::from_stream(body.into_data_stream().map(move |chunk| {
        let _held = &permit;
        chunk
    }))
}
