//! Preflight checks: verifies the certificates that a failover needs, and promotes a disposable copy of the
//! standby.
//!
//! Checks run one at a time, once per request, and never modify or block the replica.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use dujiang_api::host::HostSpec;
use dujiang_api::unit::Unit;
use dujiang_api::unit::readiness::{CertificateStatus, Findings, PreflightCheck, TestPromotion};
use dujiang_client::tasks::TaskHandle;
use dujiang_pki::{AllowedPeers, Connector, Error, Peer, Role};
use dujiang_postgres::{PostgresError, Settings, test_promotion};
use dujiang_types::UnitId;
use dujiang_unit::readiness::may_test_promote;
use dujiang_unit::safety::required_disk_bytes;
use jiff::Timestamp;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::assignment::ResourceCache;
use crate::host::stats;
use crate::replica::handle::ReplicaHandle;
use crate::shared::Shared;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit of a test promotion, which is enough to copy more than 10 GiB.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a test promotion checks whether it must be cancelled. The interval is short, because a real failover needs
/// the disk.
const CANCEL_POLL: Duration = Duration::from_millis(100);
const DISK_POLL: Duration = Duration::from_secs(1);
/// The disk space that a test promotion needs beyond the size of the copied replica, for the copy's WAL and
/// checkpoints.
const PROMOTION_EXTRA_BYTES: u64 = 64 << 20;
/// The bytes of PostgreSQL's `SSLRequest` message, with which a certificate probe asks a database server to start TLS.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Why a copy of the replica may not fit on the disk.
#[derive(Debug, thiserror::Error)]
enum DiskSpaceError {
    #[error("cannot measure the replica's size: {error}")]
    UnknownSize { error: io::Error },
    #[error("cannot read the free disk space")]
    UnknownFreeSpace,
    #[error("{free} MiB of disk are free, but the copy and the failover reserve need {needed} MiB")]
    Insufficient { free: u64, needed: u64 },
}

/// Runs a preflight check for one unit: probes the local certificates and, if requested, test-promotes a copy of the
/// replica. Waits first until any earlier check has ended.
pub(crate) async fn run_check(
    shared: &Shared,
    resources: &watch::Receiver<ResourceCache>,
    request: &PreflightCheck,
    task: &TaskHandle,
) -> Findings {
    let _running = shared.preflight.lock().await;
    tracing::info!(unit = %request.unit, test_promotion = request.test_promotion, id = task.id(), "preflight check started");

    let (spec, unit) = {
        let resources = resources.borrow();
        (
            resources
                .replica_on(&request.unit, &shared.options.host)
                .map(|(host, address)| (host.clone(), address)),
            resources.units.get(&request.unit).cloned(),
        )
    };
    task.set_progress("checking certificates".into());

    let certificates = match (&spec, &unit) {
        (Some((host, database)), Some(unit)) => {
            check_certificates(shared, host, *database, unit).await
        }
        _ => Vec::new(),
    };
    let test_promotion = match (request.test_promotion, shared.handles().get(&request.unit)) {
        (false, _) => None,
        (true, None) => Some(TestPromotion::Rejected {
            reason: format!("{} holds no replica of {}", shared.options.dc, request.unit),
        }),
        (true, Some(handle)) => Some(run_test_promotion(shared, resources, handle, task).await),
    };

    Findings {
        certificates,
        test_promotion,
    }
}

/// Probes the certificate of each local process that a failover of the unit needs.
async fn check_certificates(
    shared: &Shared,
    spec: &HostSpec,
    database: SocketAddr,
    unit: &Unit,
) -> Vec<CertificateStatus> {
    let own = &shared.options.identity;
    let local = |role| AllowedPeers::roles(&[role]).within(&shared.options.dc);
    let connector = |role| Connector::new(own, local(role));
    let mut certificates = vec![
        check_certificate(
            "agent",
            connector(Role::Agent),
            spec.agent_address(),
            Protocol::Tls,
        )
        .await,
        check_certificate(
            "gateway",
            connector(Role::Gateway),
            spec.gateway_admin_address(),
            Protocol::Tls,
        )
        .await,
        check_certificate(
            "database",
            Connector::to_database(own, &shared.options.dc),
            database,
            Protocol::Postgres,
        )
        .await,
    ];

    let prefix = format!("{}-", unit.spec.application);
    let is_instance = |name: &str| {
        name.strip_prefix(&prefix)
            .is_some_and(|rest| rest.parse::<u16>().is_ok())
    };
    for (name, instance) in shared
        .instances()
        .into_iter()
        .filter(|(name, _)| is_instance(name))
    {
        certificates.push(
            check_certificate(
                &name,
                connector(Role::Application),
                instance.address,
                Protocol::Tls,
            )
            .await,
        );
    }

    certificates
}

/// How a certificate probe starts TLS: directly, or after PostgreSQL's `SSLRequest`.
#[derive(Debug, Clone, Copy)]
enum Protocol {
    Tls,
    Postgres,
}

async fn check_certificate(
    subject: &str,
    connector: Result<Connector, Error>,
    address: SocketAddr,
    protocol: Protocol,
) -> CertificateStatus {
    let result = match connector {
        Ok(connector) => timeout(HANDSHAKE_TIMEOUT, handshake(&connector, address, protocol))
            .await
            .unwrap_or_else(|_| {
                Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "handshake timed out",
                ))
            }),
        Err(error) => Err(io::Error::other(error)),
    };

    let subject = subject.to_owned();
    match result {
        Ok(peer) => CertificateStatus {
            process: subject,
            not_after: timestamp(peer.not_after),
            renew_at: timestamp(peer.renew_at),
            error: None,
        },
        Err(error) => CertificateStatus {
            process: subject,
            not_after: None,
            renew_at: None,
            error: Some(format!("{address}: {error}")),
        },
    }
}

async fn handshake(
    connector: &Connector,
    address: SocketAddr,
    protocol: Protocol,
) -> io::Result<Peer> {
    let mut stream = TcpStream::connect(address).await?;
    if let Protocol::Postgres = protocol {
        stream.write_all(&SSL_REQUEST).await?;
        if stream.read_u8().await? != b'S' {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the server does not support TLS",
            ));
        }
    }

    connector.probe(address.ip(), stream).await
}

fn timestamp(at: SystemTime) -> Option<Timestamp> {
    Timestamp::try_from(at).ok()
}

async fn run_test_promotion(
    shared: &Shared,
    resources: &watch::Receiver<ResourceCache>,
    handle: &ReplicaHandle,
    task: &TaskHandle,
) -> TestPromotion {
    let unit = resources.borrow().units.get(&handle.unit).cloned();
    let Some(unit) = unit else {
        return TestPromotion::Rejected {
            reason: format!("unit {} was not found", handle.unit),
        };
    };

    if let Err(reason) = may_test_promote(
        &unit,
        handle.name_in(Some(&unit)),
        handle.process().as_ref(),
    ) {
        return TestPromotion::Rejected {
            reason: reason.to_string(),
        };
    }
    if let Err(reason) = check_disk_space(shared, handle.settings()).await {
        return TestPromotion::Rejected {
            reason: reason.to_string(),
        };
    }

    let cancelled = cancellation(shared, resources, &handle.unit, &unit);
    let progress = |step: &str| task.set_progress(step.into());

    // The open replica has other binaries if it was restored to a time before an upgrade.
    let replica = handle.replica();
    let settings = replica
        .as_ref()
        .map_or(handle.settings(), |replica| replica.settings());

    // The epoch of a real failover also exercises the placeholder histories of skipped timelines.
    match test_promotion::promote_copy(settings, unit.status.epoch.next(), cancelled, progress)
        .await
    {
        Ok(promoted) => TestPromotion::Promoted(promoted),
        Err(PostgresError::Cancelled(reason)) => TestPromotion::Rejected { reason },
        Err(error) => TestPromotion::Failed {
            reason: error.chain(),
        },
    }
}

/// Checks that the disk can hold a copy of the replica for a test promotion, and still has the free space that a real
/// failover needs.
async fn check_disk_space(shared: &Shared, settings: &Settings) -> Result<(), DiskSpaceError> {
    let subject = settings.clone();
    let size = tokio::task::spawn_blocking(move || test_promotion::size(&subject))
        .await
        .map_err(io::Error::other)
        .flatten();
    let size = size.map_err(|error| DiskSpaceError::UnknownSize { error })?;
    let host = stats::read(&shared.options.data).ok_or(DiskSpaceError::UnknownFreeSpace)?;
    let needed = size
        .saturating_add(PROMOTION_EXTRA_BYTES)
        .saturating_add(required_disk_bytes(&host));

    if host.disk_free_bytes < needed {
        let free = host.disk_free_bytes >> 20;
        let needed = needed >> 20;
        return Err(DiskSpaceError::Insufficient { free, needed });
    }

    Ok(())
}

/// Waits until a running test promotion must be cancelled, and returns the reason: a shutdown, a timeout, low disk
/// space, or a unit that was deleted or has another phase, epoch or home than `before`.
async fn cancellation(
    shared: &Shared,
    resources: &watch::Receiver<ResourceCache>,
    name: &UnitId,
    before: &Unit,
) -> String {
    let deadline = Instant::now() + PROMOTION_TIMEOUT;
    let mut next_disk_check = Instant::now() + DISK_POLL;
    loop {
        sleep(CANCEL_POLL).await;
        if shared.closing.load(Ordering::Relaxed) {
            return "the data center is shutting down".to_owned();
        }

        let unit = resources.borrow().units.get(name).cloned();
        match unit {
            None => return "the unit was deleted".to_owned(),
            Some(unit) => {
                let old = &before.status;
                let new = &unit.status;
                if (&old.phase, old.epoch, &old.home) != (&new.phase, new.epoch, &new.home) {
                    return format!("the unit is {} under epoch {}", new.phase, new.epoch);
                }
            }
        }

        if Instant::now() >= deadline {
            return format!("timed out after {} s", PROMOTION_TIMEOUT.as_secs());
        }

        if Instant::now() >= next_disk_check {
            next_disk_check = Instant::now() + DISK_POLL;
            if stats::read(&shared.options.data)
                .is_some_and(|host| host.disk_free_bytes < required_disk_bytes(&host))
            {
                return "disk space is low".to_owned();
            }
        }
    }
}
