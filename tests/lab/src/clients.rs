//! The lab's workloads: external clients, and clients inside each data center that reach only the local
//! gateway.

use std::error::Error;
use std::io;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dujiang_bank_tools::load::{Load, RetryPolicy};
use dujiang_bank_tools::request::Request;
use dujiang_hooks::environment::Gateway;
use dujiang_hooks::summary::Summary;
use dujiang_platform::lists;
use dujiang_types::{Failure, UnitId};
use tokio_util::sync::CancellationToken;

use crate::history::History;
use crate::observer::Observer;
use crate::topology::{Lab, LabError};
use crate::visits::Visit;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Additional clients of a load, one thread per data center.
#[derive(Debug)]
pub struct LocalClients {
    stopping: CancellationToken,
    threads: Vec<JoinHandle<Result<Result<(), Failure>, LabError>>>,
}

impl LocalClients {
    /// Starts clients that send `rate` operations per second in each data center. The clients share the journal of
    /// `load`, so that all clients form one history.
    pub fn start(
        lab: &Lab,
        load: &Load<lists::Request>,
        gateways: Vec<Gateway>,
        rate: u32,
        retry: RetryPolicy,
    ) -> Self {
        let stopping = CancellationToken::new();
        let threads = gateways.into_iter().map(|gateway| {
            let network = Lab::network_of(gateway.dc.as_str());
            let clients = load.extra_clients(vec![gateway], rate, retry, stopping.clone());
            lab.inside(network, move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build();
                runtime
                    .unwrap_or_else(|error| panic!("cannot start the client runtime: {error}"))
                    .block_on(clients)
            })
        });

        let threads = threads.collect();
        Self { stopping, threads }
    }

    /// Stops the clients and waits for requests in flight.
    pub async fn stop(self) -> Result<(), Box<dyn Error>> {
        self.stopping.cancel();
        for thread in self.threads {
            let joined = tokio::task::spawn_blocking(move || thread.join()).await;
            match joined {
                Ok(Ok(clients)) => clients??,
                _ => return Err("a client thread panicked".into()),
            }
        }

        Ok(())
    }
}

/// The running workloads of all applications.
#[derive(Debug)]
pub struct Loads {
    pub(crate) bank: Load<Request>,
    pub(crate) lists: Load<lists::Request>,
    pub(crate) local: LocalClients,
    pub(crate) visits: Option<Load<Visit>>,
    pub(crate) observer: Observer,
}

impl Loads {
    /// What the clients have seen so far, and what the platform has shown. Fails if a journal cannot be read.
    pub fn history(&self) -> io::Result<History> {
        self.observer.history()
    }

    /// Waits until every unit has committed a write after `since`, a time on the history's clock. Returns the units that
    /// still have no such commit at the `deadline`.
    pub async fn wait_for_commits(
        &self,
        since: Duration,
        deadline: Instant,
    ) -> io::Result<Vec<UnitId>> {
        loop {
            let history = self.history()?;
            let silent = history.units_without_commit(since);
            if silent.is_empty() || Instant::now() > deadline {
                return Ok(silent.into_iter().cloned().collect());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Payments acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.bank.progress().acknowledged
    }

    /// Stops all clients, and returns the summary of the `lists` workload.
    pub async fn stop(self) -> Result<Summary, Box<dyn Error>> {
        self.local.stop().await?;
        let (bank, lists) = tokio::join!(self.bank.stop(), self.lists.stop());
        bank?;
        if let Some(visits) = self.visits {
            visits.stop().await?;
        }
        Ok(lists?)
    }
}
