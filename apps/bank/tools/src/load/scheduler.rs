//! Starts generated requests at a constant rate, with a bound on the operations in flight.

use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_hooks::environment::{Environment, Gateway};
use dujiang_hooks::journal::{JournalWriter, Outcome, new_run};
use dujiang_hooks::summary::{self, Summary};
use dujiang_service::lock;
use dujiang_types::Failure;
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::client::{CONCURRENCY, Client, HttpRequest, RetryPolicy};

/// The maximum number of operations in flight. This is enough for gateways to hold the requests of all units for
/// several seconds at 300 operations per second.
const IN_FLIGHT_MAX: usize = 4_096;
/// How long the scheduler sleeps while the maximum number of operations is in flight. Waking up for every tick would
/// then only cost CPU time.
const SATURATED_PAUSE: Duration = Duration::from_millis(20);

/// A request and the gateway that its client tries first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientRequest<R> {
    /// The request to send.
    pub request: R,
    /// Which gateway to try first, as an index into the list of gateways, modulo their number.
    pub gateway_index: usize,
}

/// Creates the requests that a load test sends, one for each operation that the scheduler starts.
pub trait Generator<R: HttpRequest>: Debug + Send {
    /// Creates the next request of the load, and chooses the gateway to try first. The scheduler calls this once for
    /// each operation that it starts.
    fn generate(&mut self) -> ClientRequest<R>;

    /// Observes an acknowledgment, for example to generate a follow-up request.
    fn acknowledged(&mut self, _request: R, _receipt: R::Receipt) {}

    /// Requests that the load sends one by one when it stops, after all other requests have ended, for example to read
    /// the final state.
    fn final_requests(&mut self) -> Vec<ClientRequest<R>> {
        Vec::new()
    }
}

/// The settings of one run of the load generator: its target, its rate, its retries and its journal file.
#[derive(Debug, Clone)]
pub struct Options {
    /// The gateways and units to spread the load over.
    pub environment: Environment,
    /// The file to which every attempt and its outcome are appended, for the checker to compare with the ledger.
    pub journal: PathBuf,
    /// The name of this run, which is the prefix of all its idempotency keys.
    pub run: String,
    /// The number of operations that the load generator starts per second.
    pub rate: u32,
    /// Seed for all random choices.
    pub seed: u64,
    /// The timeout and the number of attempts for one operation.
    pub retry: RetryPolicy,
    /// The maximum number of requests in flight for each combination of unit and gateway.
    pub concurrency: usize,
}

impl Options {
    /// Options for a new run with the default retry policy.
    pub fn new(environment: Environment, journal: PathBuf, rate: u32, seed: u64) -> Self {
        Self {
            environment,
            journal,
            run: new_run(),
            rate,
            seed,
            retry: RetryPolicy::default(),
            concurrency: CONCURRENCY,
        }
    }

    /// Opens the journal file, starts this run's section in it, and returns a client that records every attempt there.
    /// Fails if the rate is zero.
    pub fn client(&self) -> Result<Client, Failure> {
        if self.rate == 0 {
            return Err(Failure::usage("the rate must be at least 1"));
        }

        let journal = JournalWriter::open(&self.journal, &self.run, self.seed)?;
        Ok(
            Client::new(&self.environment, Some(Arc::new(journal)), self.retry)?
                .with_concurrency(self.concurrency),
        )
    }
}

/// How many operations a running load test has started so far, and how many have ended with each outcome.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    /// The number of operations started.
    pub started: u64,
    /// The number of operations that the application acknowledged.
    pub acknowledged: u64,
    /// The number of operations that the application rejected.
    pub rejected: u64,
    /// The number of operations that ended with an unknown outcome.
    pub unknown: u64,
    /// The number of operations that were skipped because too many were in flight.
    pub not_started: u64,
}

/// A load generator that is sending requests in the background, at a constant rate. This handle shows its progress and
/// stops it.
#[derive(Debug)]
pub struct Load<R: HttpRequest> {
    worker: Worker<R>,
    journal: PathBuf,
    stop: CancellationToken,
    task: JoinHandle<Result<(), Failure>>,
}

impl<R: HttpRequest> Load<R> {
    /// Starts sending the generator's requests through `client`, which comes from [`Options::client`].
    pub fn spawn(
        options: &Options,
        client: Client,
        generator: impl Generator<R> + 'static,
    ) -> Self {
        let worker = Worker {
            run: options.run.clone(),
            client,
            generator: Arc::new(Mutex::new(Box::new(generator))),
            progress: Arc::default(),
        };
        let stop = CancellationToken::new();
        let scheduler = worker.clone();
        let stopped = stop.clone();
        let rate = options.rate;

        let task = tokio::spawn(async move {
            scheduler.schedule(rate, &stopped).await?;
            let requests = lock(&scheduler.generator).final_requests();
            for request in requests {
                scheduler.clone().perform(request).await?;
            }
            Ok(())
        });

        Self {
            worker,
            journal: options.journal.clone(),
            stop,
            task,
        }
    }

    /// Returns a future that sends additional load to `gateways` until `stop` is cancelled. Its connections are opened
    /// wherever the future runs, such as in another network namespace.
    ///
    /// Stop the future before the load, so that the load's final requests observe the additional writes.
    pub fn extra_clients(
        &self,
        gateways: Vec<Gateway>,
        rate: u32,
        retry: RetryPolicy,
        stop: CancellationToken,
    ) -> impl Future<Output = Result<(), Failure>> + Send + use<R> {
        let mut worker = self.worker.clone();
        async move {
            worker.client = worker.client.fork(retry)?;
            worker.client.set_gateways(gateways);
            worker.schedule(rate, &stop).await
        }
    }

    /// Replaces the gateways that requests are spread over.
    pub fn set_gateways(&self, gateways: Vec<Gateway>) {
        self.worker.client.set_gateways(gateways);
    }

    /// The numbers of operations that the load has so far started, completed with each outcome, and skipped.
    pub fn progress(&self) -> Progress {
        *lock(&self.worker.progress)
    }

    /// The name of this run, which is the prefix of all its idempotency keys.
    pub fn run(&self) -> &str {
        &self.worker.run
    }

    /// Whether the load has ended with an error, which [`Self::stop`] returns.
    pub fn has_failed(&self) -> bool {
        self.task.is_finished()
    }

    /// Stops starting operations, waits for those in flight and summarizes the journal.
    pub async fn stop(self) -> Result<Summary, Failure> {
        self.stop.cancel();
        joined(self.task.await)?;
        let not_started = lock(&self.worker.progress).not_started;
        Ok(Summary {
            not_started,
            ..summary::of_run(&self.journal, &self.worker.run)?
        })
    }
}

#[derive(Debug, Clone)]
struct Worker<R: HttpRequest> {
    run: String,
    client: Client,
    generator: Arc<Mutex<Box<dyn Generator<R>>>>,
    progress: Arc<Mutex<Progress>>,
}

impl<R: HttpRequest> Worker<R> {
    async fn schedule(&self, rate: u32, stop: &CancellationToken) -> Result<(), Failure> {
        let mut in_flight = JoinSet::new();
        // Missed ticks fire in a burst, so the schedule does not slip.
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
        let mut resumed = tokio::time::Instant::now();
        while let Some(due) = stop.run_until_cancelled(ticks.tick()).await {
            while let Some(result) = in_flight.try_join_next() {
                joined(result)?;
            }
            if in_flight.len() < IN_FLIGHT_MAX {
                in_flight.spawn(self.clone().perform(lock(&self.generator).generate()));
            } else {
                lock(&self.progress).not_started += 1;
                if due > resumed {
                    tokio::time::sleep(SATURATED_PAUSE).await;
                    resumed = tokio::time::Instant::now();
                }
            }
        }

        in_flight.join_all().await.into_iter().collect()
    }

    async fn perform(
        self,
        ClientRequest {
            request,
            gateway_index,
        }: ClientRequest<R>,
    ) -> Result<(), Failure> {
        let key = {
            let mut progress = lock(&self.progress);
            progress.started += 1;
            format!("{}-{}", self.run, progress.started)
        };
        match self.client.perform(&key, gateway_index, &request).await? {
            Outcome::Acknowledged(receipt) => {
                lock(&self.generator).acknowledged(request, receipt);
                lock(&self.progress).acknowledged += 1;
            }
            Outcome::Rejected { .. } => lock(&self.progress).rejected += 1,
            Outcome::Unknown { .. } => lock(&self.progress).unknown += 1,
        }

        Ok(())
    }
}

fn joined(result: Result<Result<(), Failure>, JoinError>) -> Result<(), Failure> {
    result.map_err(|error| Failure::because("a task of the load failed", &error))?
}
