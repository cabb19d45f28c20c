//! The bank's implementation of the platform's hook protocol, on stdin and stdout.

use std::io::{self, Write as _};

use dujiang_hooks::protocol::{
    CheckRequest, Findings, SmokeRequest, WorkloadRequest, WorkloadSpec, WriteCounts,
};
use dujiang_types::Failure;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::end_of_day::{self, CutOff};
use crate::load::Options;
use crate::operations::Journal;
use crate::verify::{self, UnitSource};
use crate::workload::{self, Mix};
use crate::{audit, gaps, losses, smoke_test};

/// The commands that the bank provides, so that the platform can put load on the bank, check its data, decode lost
/// postings and run a smoke test.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum Hook {
    /// Send payments during a drill, and run end-of-day processing during the fault
    Workload,
    /// Check the bank's data with the ledger checker and the auditor
    Checker,
    /// Decode lost commits into postings and their corrections
    LossDecoder,
    /// Make one transfer to show that the bank works
    SmokeTest,
}

impl Hook {
    /// Runs this hook for the platform: reads JSON requests from stdin, one per line, and writes the responses to
    /// stdout. Fails if stdin closes early.
    pub async fn serve(self) -> Result<(), Failure> {
        match self {
            Self::Workload => respond(&run_workload().await?),
            Self::Checker => respond(&check(receive().await?).await?),
            Self::LossDecoder => respond(&losses::decode(&receive().await?).await?),
            Self::SmokeTest => {
                respond(&smoke_test::run(&receive::<SmokeRequest>().await?.environment).await?)
            }
        }
    }
}

async fn run_workload() -> Result<Findings, Failure> {
    let out_of_order = || Failure::usage("`start` must be sent first, and only once");
    let WorkloadRequest::Start(spec) = receive().await? else {
        return Err(out_of_order());
    };

    let WorkloadSpec {
        environment,
        journal,
        run,
        rate,
        keys,
        seed,
        lossy,
    } = *spec;

    let options = Options {
        run,
        ..Options::new(environment, journal, rate, seed)
    };

    // The drill has no exports of payouts to reconcile with, so a drill that loses commits must not pay money out of
    // the bank.
    let load = workload::start(
        &options,
        keys,
        if lossy {
            Mix::TRANSFERS
        } else {
            Mix::default()
        },
    )
    .await?;
    let mut cut_off = CutOff::default();

    // Register the officers now. If that is impossible, the drill must fail before the fault opens gaps that it cannot
    // close.
    if lossy {
        Box::pin(gaps::Officers::register(&options.environment)).await?;
    }

    loop {
        respond(&json!({}))?;
        match receive().await? {
            WorkloadRequest::Start(_) => return Err(out_of_order()),
            WorkloadRequest::BeforeFault => {
                cut_off = CutOff::take(&options.environment).await?;
                if lossy {
                    cut_off.wait_replicated().await?;
                }
            }
            WorkloadRequest::AfterFault => cut_off.release(),
            WorkloadRequest::AfterLoss => {
                Box::pin(gaps::rehearse(&options.environment)).await?;
            }
            WorkloadRequest::Stop => break,
        }
    }

    let findings = end_of_day::findings(&cut_off.wait_closed().await);
    Ok(Findings {
        not_started: load.stop().await?.not_started,
        ..findings
    })
}

async fn check(
    CheckRequest {
        environment,
        journal,
        lost,
    }: CheckRequest,
) -> Result<Findings, Failure> {
    let options = verify::Options {
        lost,
        ..verify::Options::default()
    };
    let journal = journal.as_deref().map(Journal::read).transpose()?;
    let report = verify::verify(
        &UnitSource::all(&environment),
        journal.as_ref(),
        options,
        |_| {},
    )
    .await?;

    let mut audit = audit::run(
        &environment,
        &report.units.values().map(|unit| &unit.dc).collect(),
    )
    .await;
    audit.notes.extend(report.notes());
    if report.backlog > 0 {
        // A drill, which has a journal, has stopped its load and must leave no backlog.
        let findings = if journal.is_some() {
            &mut audit.violations
        } else {
            &mut audit.notes
        };
        findings.push(format!(
            "backlog: {} recent payments are still in transit",
            report.backlog
        ));
    }

    let counts = report.journal.unwrap_or_default();
    let unknown = counts.unknown_done + counts.unknown_not_done;
    Ok(Findings {
        violation_count: report.violation_count + audit.violations.len() as u64,
        violations: report
            .violations
            .iter()
            .map(ToString::to_string)
            .chain(audit.violations)
            .collect(),
        writes: WriteCounts {
            acknowledged: counts.acknowledged,
            rejected: counts.rejected,
            unknown,
            lost: counts.lost,
        },
        ..audit
    })
}

async fn receive<T: DeserializeOwned + Send + 'static>() -> Result<T, Failure> {
    let read = || -> io::Result<T> {
        Ok(serde_json::from_str(
            &io::stdin()
                .lines()
                .next()
                .ok_or(io::ErrorKind::UnexpectedEof)??,
        )?)
    };
    let request = tokio::task::spawn_blocking(read)
        .await
        .map_err(io::Error::from)
        .flatten();

    request.map_err(|error| Failure::because("cannot read the request", &error))
}

fn respond(response: &impl Serialize) -> Result<(), Failure> {
    writeln!(io::stdout(), "{}", json!(response))
        .map_err(|error| Failure::because("cannot write the response", &error))
}
