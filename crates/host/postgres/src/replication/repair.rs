//! Reports the progress of a rewind, clone or rebuild, and abandons a step that makes no progress.
//!
//! No fixed timeout suits both a database of 50 MB and a database of 5 TB. A step may therefore take any time, as long
//! as it advances at least once in [`Tuning::repair_stall_s`](crate::Tuning::repair_stall_s).

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::postgres::health::{Repair, RepairStep};
use dujiang_service::process::Priority;
use dujiang_service::{lock, proc};
use dujiang_types::Lsn;
use tokio::time::{Instant, sleep};

use crate::error::PostgresError;
use crate::programs::installation::Invocation;
use crate::programs::tool_progress::{ToolProgress, context_switches};
use crate::replica::Replica;
use crate::wal;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// One measurement of the progress of a step of a rewind, clone or rebuild. Any difference from the previous
/// measurement counts as progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) done_bytes: u64,
    pub(crate) total_bytes: Option<u64>,
    /// A number that changes while the step does work that is not measured in bytes.
    pub(crate) activity: u64,
}

impl Replica {
    /// Records why the next rewind, clone or rebuild is needed, and resets the progress.
    pub fn begin_repair(&self, cause: &str) {
        *lock(&self.repair) = Repair {
            cause: cause.to_owned(),
            ..Repair::default()
        };
    }

    /// The progress of the current repair. After a repair has ended, this is its last step.
    pub fn repair(&self) -> Repair {
        lock(&self.repair).clone()
    }

    pub(crate) fn report_progress(&self, step: RepairStep, sample: Sample) {
        let mut repair = lock(&self.repair);
        repair.step = step;
        repair.done_bytes = sample.done_bytes;
        repair.total_bytes = sample.total_bytes;
    }

    /// Runs `work` as one step of a repair, and reports what `measure` returns meanwhile.
    ///
    /// # Errors
    /// [`PostgresError::Stalled`] if the measurement stops changing. `work` is then cancelled.
    pub(crate) async fn run_step<T>(
        &self,
        step: RepairStep,
        measure: impl Fn() -> Sample,
        work: impl Future<Output = Result<T, PostgresError>>,
    ) -> Result<T, PostgresError> {
        let seconds = self.settings.tuning.repair_stall_s;
        let mut work = Box::pin(work);
        let mut last = Sample::default();
        let mut advanced_at = Instant::now();
        self.report_progress(step, last);

        loop {
            tokio::select! {
                biased;
                result = &mut work => return result,
                () = sleep(SAMPLE_INTERVAL) => {}
            }

            let sample = measure();
            if sample != last {
                self.report_progress(step, sample);
                last = sample;
                advanced_at = Instant::now();
            } else if advanced_at.elapsed().as_secs() >= u64::from(seconds) {
                return Err(PostgresError::Stalled { step, seconds });
            }
        }
    }

    /// Runs `pg_basebackup` or `pg_rewind` as one step of a repair.
    pub(crate) async fn run_copy_tool(
        &self,
        step: RepairStep,
        program: &str,
        args: &[&str],
        limit: Duration,
    ) -> Result<(), PostgresError> {
        let args = args.iter().chain(&["--progress"]);
        let marker = self.tool_marker();
        let invocation = Invocation {
            program,
            args: args.map(|&arg| arg.to_owned()).collect(),
            env: BTreeMap::new(),
            input: String::new(),
            timeout: limit,
            marker: &marker,
            priority: Priority::Bulk,
        };

        let progress = ToolProgress::default();
        let measure = || {
            let (done_bytes, total_bytes) = progress.bytes().unzip();
            Sample {
                done_bytes: done_bytes.unwrap_or_default(),
                total_bytes,
                activity: progress.activity(),
            }
        };
        let installation = &self.settings.installation;
        let run = installation.run_observed(invocation, &progress);

        self.run_step(step, measure, run).await.map(drop)
    }

    /// Measures WAL replay that began at `from`, and ends at `until` if that is known.
    ///
    /// A server that is not consistent accepts no connections. But the title of its startup process names the current
    /// segment, as in `startup recovering 000000020000000000000011`.
    pub(crate) fn measure_recovery(&self, from: Lsn, until: Option<Lsn>) -> Sample {
        let total_bytes = until.map(|until| until.0.saturating_sub(from.0));
        let mut sample = Sample {
            total_bytes,
            ..Sample::default()
        };

        for pid in proc::processes_in(&self.pgdata()).unwrap_or_default() {
            let title = proc::cmdline(pid).join(" ");
            let Some((_, state)) = title.split_once(": startup") else {
                continue;
            };

            match state.split_whitespace().find_map(wal::segment_start) {
                Some(segment) => {
                    let replayed = segment.flushed.0.saturating_sub(from.0);
                    sample.done_bytes = replayed.min(total_bytes.unwrap_or(u64::MAX));
                    sample.activity = segment.flushed.0;
                }
                // Before it reads WAL, the process flushes the whole data directory.
                None => sample.activity = context_switches(pid),
            }
        }

        sample
    }
}
