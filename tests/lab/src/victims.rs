//! Finds the processes that a fault kills or freezes.

use std::{io, iter};

use dujiang_local::processes::{self, Kind, Process};
use dujiang_platform::cluster::Cluster;
use dujiang_types::{DcId, UnitId};

use crate::catalog::Victim;
use crate::visits;

/// Role and database in the process title of an application's PostgreSQL backend.
const BACKEND_TITLES: [&str; 2] = [": bank bank ", ": lists lists "];

/// Where a fault is injected.
#[derive(Debug, Clone)]
pub struct Target {
    /// The data center.
    pub dc: DcId,
    /// The units, for faults of a unit's database. The list is not empty.
    pub units: Vec<UnitId>,
    /// The data center of the control plane leader.
    pub leader: DcId,
    /// The data center to which the units are moving, if the fault strikes during a move.
    pub destination: Option<DcId>,
}

/// The running processes of a victim. Fails if there are none, because the fault would have no effect.
pub(crate) fn find(cluster: &Cluster, victim: Victim, target: &Target) -> io::Result<Vec<Process>> {
    let dc = match victim {
        Victim::Control | Victim::Etcd => &target.leader,
        _ => &target.dc,
    };

    let mut found = Vec::new();
    match victim {
        Victim::Postgres | Victim::Postmasters | Victim::Checkpointers | Victim::WalSenders => {
            for unit in &target.units {
                found.extend(processes::replica(cluster.data(), dc, unit)?);
            }
        }
        Victim::Backend => {
            for unit in &target.units {
                found.extend(find_backend(cluster, target, unit)?);
            }
        }
        Victim::Postmaster => found = processes::replica(cluster.data(), dc, &target.units[0])?,
        _ => found = processes::find(cluster.data(), Some(dc))?,
    }

    found.retain(|process| is_victim(process, victim, target));
    if found.is_empty() {
        let message = format!("no process of {victim:?} runs in {dc}");
        return Err(io::Error::new(io::ErrorKind::NotFound, message));
    }

    Ok(found)
}

/// A backend of the unit's application in the target's data center. If a move has already stopped that primary, returns
/// a backend in the move's destination instead: the application connects to the destination before its promotion.
fn find_backend(cluster: &Cluster, target: &Target, unit: &UnitId) -> io::Result<Option<Process>> {
    for dc in iter::once(&target.dc).chain(&target.destination) {
        let replica = processes::replica(cluster.data(), dc, unit)?;
        if let Some(backend) = replica.into_iter().find(is_backend) {
            return Ok(Some(backend));
        }
    }

    Ok(None)
}

fn is_backend(process: &Process) -> bool {
    let title = process.title();
    BACKEND_TITLES.iter().any(|name| title.contains(name))
}

fn is_victim(process: &Process, victim: Victim, target: &Target) -> bool {
    let kind = &process.kind;
    let title = process.title();
    let mut words = title.split(' ');
    let program = words.next().unwrap_or_default();
    let first_argument = words.next().unwrap_or_default();

    match victim {
        Victim::Control => *kind == Kind::Control,
        Victim::Etcd => *kind == Kind::Etcd,
        Victim::Agent => *kind == Kind::Agent,
        Victim::Guards => *kind == Kind::Guard,
        Victim::Guard => *kind == Kind::Guard && title.contains(target.units[0].as_str()),
        Victim::Gateway => *kind == Kind::Gateway,
        Victim::Instances => *kind == Kind::Application,
        Victim::Bank => program.ends_with("dujiang-bank"),
        Victim::Program => first_argument == visits::PROGRAM,
        Victim::Sidecar => program.ends_with("dujiang") && first_argument == "sidecar",
        Victim::Cache => program.ends_with("redis-server") || program.ends_with("valkey-server"),
        Victim::Collector => *kind == Kind::Collector,
        Victim::Monitoring => *kind == Kind::Prometheus,
        Victim::Prometheus => *kind == Kind::Prometheus && title.contains("/prometheus.yml"),
        Victim::Postmaster | Victim::Postmasters => *kind == Kind::Postmaster,
        Victim::Checkpointers => title.contains("checkpointer"),
        Victim::WalSenders => title.contains("walsender"),
        Victim::Postgres | Victim::Backend => true,
    }
}
