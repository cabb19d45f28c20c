//! The stored [`PlatformVersion`], which one operation at a time may change.

use std::time::Duration;

use dujiang_api::operation::Operation;
use dujiang_api::operation::upgrade::UpgradePlatform;
use dujiang_control_core::Cluster;
use dujiang_control_core::codec::{self, Stored};
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_store::Txn;
use dujiang_types::version::{PLATFORM_VERSION_KEY, PlatformVersion};
use dujiang_types::{Code, Revision};

/// How often the leader looks whether all hosts have its version, while the record names an earlier version.
const HOSTS_INTERVAL: Duration = Duration::from_secs(2);

/// The controller that stores the platform's version if none is stored yet, which happens on the first leader. A newer
/// server that joins later then keeps writing that version's record format.
///
/// `dujiang up` starts all hosts with a new version at once, and without an upgrade. The controller then records that version.
pub(super) struct Initializer;

impl Controller for Initializer {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        if cluster
            .unguarded_snapshot()
            .record(PLATFORM_VERSION_KEY)
            .is_none()
        {
            let first = Stored {
                value: PlatformVersion::of(cluster.versioned.build()),
                revision: Revision(0),
            };
            cluster.commit(write(&first)?).await?;
            return Ok(Action::Done);
        }

        let mut platform = read(cluster).await?;
        let own = cluster.versioned.build().version;
        if platform.value.target.is_some()
            || platform.value.current == own
            || platform.value.check_upgrade(own).is_err()
        {
            return Ok(Action::Done);
        }

        if cluster.unguarded_snapshot().hosts.is_empty() || check_servers(cluster, own).is_err() {
            return Ok(Action::RequeueAfter(HOSTS_INTERVAL));
        }
        own.clone_into(&mut platform.value.current);
        cluster.commit(write(&platform)?).await?;

        Ok(Action::Done)
    }
}

/// Checks that the leader and every host report `version`, before that version becomes final.
///
/// A host that is down, or has joined since the upgrade, might run a version that cannot read the new format.
pub(super) fn check_servers(cluster: &Cluster, version: &str) -> ApiResult<()> {
    let cache = cluster.unguarded_snapshot();
    if cache.is_incomplete() {
        return Err(rejected("a record is unreadable; see `dujiang status`"));
    }

    let own = cluster.versioned.build().version;
    if own != version {
        return Err(rejected(format!(
            "the leader runs {own}; run `dujiang platform upgrade` again"
        )));
    }

    for host in cache.hosts.keys() {
        let reported = cluster.observed().version_of(host);
        if !cluster.is_reporting(host) || reported.as_deref() != Some(version) {
            return Err(rejected(format!(
                "{host} does not report version {version}; start or remove it, or run `dujiang platform upgrade` again"
            )));
        }
    }

    Ok(())
}

pub(super) async fn read(cluster: &Cluster) -> ApiResult<Stored<PlatformVersion>> {
    let stored = codec::read(&**cluster.store(), PLATFORM_VERSION_KEY).await?;
    stored.ok_or_else(|| {
        ApiError::new(
            Code::Overloaded,
            "the platform is still starting; try again",
        )
    })
}

/// A transaction that writes `stored.value` as the platform's version, provided that the record has not changed since
/// it was read.
pub(super) fn write(stored: &Stored<PlatformVersion>) -> ApiResult<Txn> {
    Ok(Txn::new()
        .check(PLATFORM_VERSION_KEY, stored.revision)
        .put(PLATFORM_VERSION_KEY, codec::encode(&stored.value)?))
}

/// Whether `operation` is a platform upgrade that was requested only as a check. Such an operation changes nothing, so
/// it does not block other upgrade operations.
pub(super) fn is_check(operation: &Operation) -> bool {
    operation
        .spec
        .parse::<UpgradePlatform>()
        .is_some_and(|params| params.check)
}
