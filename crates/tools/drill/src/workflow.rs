//! The drill workflow, which shows that the platform survives a fault under load.
//!
//! 1. Prepare: wait until the platform is healthy, and start the application's workload.
//! 2. Inject: cause the fault, and wait until the units serve again.
//! 3. Recover: heal the fault, and wait until all replicas have rejoined.
//! 4. Verify: stop the workload, measure the outage from its journal, and run the application's checker.
//! 5. Report: submit the evidence.
//!
//! For example, a workload sends 20 requests per second, and chengdu-1 is powered off for 15 seconds. unit-1 fails over
//! to chengdu-2 and acknowledges no write for 3 seconds. The drill passes if chengdu-1 rejoins and the checker finds no
//! acknowledged write missing or duplicated.
//!
//! An interrupted drill is rolled back instead of resumed, because its workload and measurements end with its process.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use dujiang_api::operation::drill::Drill;
use dujiang_api::operation::{Operation, OperationSpec, Params as _, Target};
use dujiang_client::Client;
use dujiang_hooks::environment::{Environment, not_found};
use dujiang_hooks::protocol::{Findings, WorkloadRequest, WorkloadSpec};
use dujiang_hooks::{Hook, connect, journal, summary};
use dujiang_types::Failure;
use dujiang_workflow::{Driver, Progress, Step, drive};
use jiff::Timestamp;
use tokio::time::{Instant, sleep};

use crate::context::{CANCELLED, DrillContext, RECOVERY_TIMEOUT, WAIT_TIMEOUT, cancelled_early};
use crate::health::{ClientExt as _, Goal};
use crate::outage::Fault;
use crate::recorder::Recorder;
use crate::report::Report;
use crate::scenario::{Options, Scenario};
use crate::{checker, crash, evidence, faults, moves, region};

/// How long the workload runs before the fault, as a baseline. `COOL_DOWN` is the same for the time after the recovery.
const WARM_UP: Duration = Duration::from_secs(5);
const COOL_DOWN: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
enum DrillStep {
    Prepare,
    Inject,
    Recover,
    Verify,
    Report,
}

const STEPS: &[Step<DrillStep>] = &[
    Step::new(DrillStep::Prepare, "prepare"),
    Step::new(DrillStep::Inject, "inject"),
    Step::new(DrillStep::Recover, "recover"),
    Step::new(DrillStep::Verify, "verify"),
    Step::new(DrillStep::Report, "report"),
];

/// Runs a drill without an operation resource or evidence. A drill that has completed the verify step returns `Ok` with
/// its report, even if the drill did not pass.
pub async fn run(
    environment: &Environment,
    scenario: &Scenario,
    options: &Options,
    progress: &dyn Fn(&str),
) -> Result<Report, Failure> {
    execute(environment, scenario, options, progress, None, None).await
}

/// Runs a drill through all its steps, from starting the workload to verifying the data, and returns its report even if
/// the drill did not pass. Fails if the drill ends before its verify step is complete.
///
/// If `client` is given, the evidence is submitted, and the steps are recorded in `operation` if that is given too.
pub(crate) async fn execute(
    environment: &Environment,
    scenario: &Scenario,
    options: &Options,
    progress: &dyn Fn(&str),
    client: Option<&Client>,
    operation: Option<Operation>,
) -> Result<Report, Failure> {
    let started_at = Timestamp::now();
    let recorder = client
        .zip(operation.as_ref())
        .map(|(client, operation)| Recorder::new(client, operation.name()));
    let mut operation = operation.unwrap_or_else(|| {
        let spec = OperationSpec {
            kind: Drill::TYPE.to_owned(),
            params: serde_json::Value::Null,
            requested_by: String::new(),
            target: Target::default(),
        };
        dujiang_workflow::request(
            &evidence::new_id(started_at),
            spec,
            &scenario.to_string(),
            None,
            started_at,
        )
    });

    // The recorder applies pauses between steps, so the engine never has to return early.
    operation.status.paused = false;

    let context = DrillContext {
        environment,
        options,
        duration: scenario.duration(options.duration),
        client: client
            .cloned()
            .map_or_else(|| connect(&environment.data, None), Ok)?,
        progress,
        recorder: recorder.as_ref(),
        run: journal::new_run(),
        workload: None,
        power_failure: None,
        fault: Fault::default(),
        report: Report {
            subject: scenario.to_string(),
            ..Report::default()
        },
    };

    let mut driver = DrillDriver {
        context,
        scenario,
        evidence_client: client,
        started_at,
        verified: false,
        is_lossy: false,
    };
    let steps = Box::pin(drive(STEPS, &mut driver, &mut operation));
    let result = if let Some(recorder) = &recorder {
        let result = tokio::select! {
            result = steps => result,
            never = recorder.sync(&options.cancel) => match never {},
        };
        recorder.flush().await;
        result
    } else {
        steps.await
    };

    if driver.verified {
        Ok(driver.context.report)
    } else {
        Err(result.err().unwrap_or_else(cancelled_early))
    }
}

struct DrillDriver<'a> {
    context: DrillContext<'a>,
    scenario: &'a Scenario,
    evidence_client: Option<&'a Client>,
    started_at: Timestamp,
    verified: bool,
    /// Whether the drill loses a region on which a unit depends, and with that region acknowledged writes.
    is_lossy: bool,
}

impl Driver for DrillDriver<'_> {
    type Step = DrillStep;
    type Error = Failure;

    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    async fn run(
        &mut self,
        step: &Step<DrillStep>,
        operation: &mut Operation,
    ) -> Result<Progress, Failure> {
        let cancel = &self.context.options.cancel;
        if let Some(recorder) = self.context.recorder {
            cancel
                .run_until_cancelled(recorder.wait_while_paused())
                .await;
        }

        match step.id {
            DrillStep::Prepare => {
                cancel
                    .run_until_cancelled(self.prepare(operation))
                    .await
                    .ok_or_else(cancelled_early)??;
            }
            DrillStep::Inject => self.inject(operation).await?,
            DrillStep::Recover => self.recover(operation).await,
            DrillStep::Verify => self.verify(operation).await?,
            DrillStep::Report => self.report(operation).await?,
        }

        Ok(Progress::Done)
    }

    async fn undo(&mut self, step: &Step<DrillStep>, _: &mut Operation) -> Result<(), Failure> {
        match step.id {
            DrillStep::Prepare => self.context.workload = None,
            DrillStep::Inject => self.context.power_failure = None,
            DrillStep::Recover | DrillStep::Verify | DrillStep::Report => {}
        }
        Ok(())
    }

    async fn save(&mut self, operation: &mut Operation) -> Result<(), Failure> {
        match self.context.recorder {
            Some(recorder) => recorder.save(&operation.status).await,
            None => Ok(()),
        }
    }
}

impl DrillDriver<'_> {
    async fn prepare(&mut self, operation: &mut Operation) -> Result<(), Failure> {
        let context = &mut self.context;
        let environment = context.environment;
        let load = context.options.load;
        match self.scenario {
            Scenario::DcLoss(dc)
                if !environment.gateways.iter().any(|gateway| gateway.dc == *dc) =>
            {
                return Err(not_found(format_args!("data center {dc}")));
            }
            Scenario::PrimaryCrash(unit) | Scenario::Moves(unit, _)
                if !environment.units.contains_key(unit) =>
            {
                return Err(not_found(format_args!(
                    "unit {unit} of application {}",
                    environment.application
                )));
            }
            Scenario::RegionLoss { region, .. } => {
                region::partition(&context.client, region).await?;
            }
            _ => {}
        }

        context.event(
            operation,
            "preparing",
            "waiting until the platform is healthy",
        );

        let healthy = context
            .wait_for(WAIT_TIMEOUT, |status| Goal::Healthy.unmet(status))
            .await;
        let healthy = healthy.map_err(|error| {
            Failure::because("the platform is not ready for a drill", &error)
                .hint("see `dujiang status`")
        })?;
        if let Scenario::RegionLoss { region, .. } = self.scenario {
            let mut units = healthy.units.values();
            self.is_lossy = units.any(|view| view.unit.depends_on_region(region.as_str()));
        }
        (context.progress)("starting the workload");
        context.workload = Some(Hook::start(
            environment,
            "workload",
            &environment.hooks.workload,
        )?);

        let spec = WorkloadSpec {
            environment: environment.clone(),
            journal: context.options.journal.clone(),
            run: context.run.clone(),
            rate: load.rate,
            keys: load.keys,
            seed: load.seed,
            lossy: self.is_lossy,
        };
        context
            .notify_workload(WorkloadRequest::Start(Box::new(spec)))
            .await?;
        context.event(
            operation,
            "loading",
            &format!("{} operations per second", load.rate),
        );
        sleep(WARM_UP).await;

        Ok(())
    }

    async fn inject(&mut self, operation: &mut Operation) -> Result<(), Failure> {
        let context = &mut self.context;
        let cancel = &context.options.cancel;
        let before = context.client.status().await?;
        context.report.timing = before
            .units
            .values()
            .map(|view| view.unit.status.timing)
            .max()
            .unwrap_or_default();
        cancel
            .run_until_cancelled(context.notify_workload(WorkloadRequest::BeforeFault))
            .await
            .ok_or_else(cancelled_early)??;

        match self.scenario {
            Scenario::DcLoss(dc) => {
                crash::power_loss(context, operation, &before, dc.as_str(), vec![dc.clone()]).await
            }
            Scenario::RegionLoss { region, .. } if !self.is_lossy => {
                let (lost, _) = region::partition(&context.client, region).await?;
                crash::power_loss(context, operation, &before, region.as_str(), lost).await
            }
            Scenario::PrimaryCrash(unit) => {
                crash::primary_crash(context, operation, &before, unit).await
            }
            Scenario::Moves(unit, count) => {
                moves::run(context, operation, &before, unit, *count).await
            }
            Scenario::RegionLoss {
                region,
                lag,
                approver,
            } => {
                region::run(
                    context,
                    operation,
                    &before,
                    region,
                    *lag,
                    approver.as_deref(),
                )
                .await
            }
        }
    }

    async fn recover(&mut self, operation: &mut Operation) {
        let context = &mut self.context;
        if context.options.cancel.is_cancelled() {
            context.report.failures.push(CANCELLED.to_owned());
        }
        if matches!(self.scenario, Scenario::Moves(..)) {
            return;
        }

        let healed_at = Instant::now();
        context.fault.healed_us = journal::now_us();
        if context.power_failure.take().is_some() {
            context.event(operation, "healing", "power is restored");
        }

        let healthy = context
            .wait_for(RECOVERY_TIMEOUT, |status| Goal::Healthy.unmet(status))
            .await;
        if context.tolerate(healthy).is_some() {
            let seconds = healed_at.elapsed().as_secs_f64();
            context.report.healthy_after_s = Some(seconds);
            context.event(
                operation,
                "healthy",
                &format!("all replicas rejoined after {seconds:.1} s"),
            );
        }
    }

    async fn verify(&mut self, operation: &mut Operation) -> Result<(), Failure> {
        let context = &mut self.context;
        let environment = context.environment;
        let journal = context.options.journal.clone();
        sleep(COOL_DOWN).await;
        context.event(
            operation,
            "verifying",
            "stopping the workload and verifying the data against its journal",
        );

        let workload: Findings = context.call_workload(WorkloadRequest::Stop).await?;
        context.workload = None;
        context.report.load = summary::of_run(&journal, &context.run)?;
        context.report.load.not_started = workload.not_started;
        context.report.failures.extend(workload.violations);
        if context.report.load.total.acknowledged == 0 {
            context
                .report
                .failures
                .push("the workload journaled no acknowledged operation".to_owned());
        }

        match self.scenario {
            Scenario::Moves(unit, _) => moves::measure(context, unit)?,
            _ if self.is_lossy => region::count_writes(context)?,
            _ => crash::measure(context).await?,
        }

        let is_lossy = self.is_lossy;
        let checked = checker::with_retries(checker::RETRY_DELAY, async || {
            // The loss decoder reads the databases too, and can lose its connection like the checker.
            let mut lost = BTreeSet::new();
            if is_lossy {
                lost = region::measure_losses(context).await?;
            }
            checker::check(environment, Some(journal.clone()), lost).await
        })
        .await;

        // The measurements of the fault are worth a report even without a check.
        let mut findings = checked.unwrap_or_else(|failure| {
            context.report.unverified = Some(failure.message().to_owned());
            Findings::default()
        });
        findings.notes.extend(workload.notes);
        findings.measurements.extend(workload.measurements);
        context.report.verification = findings;
        self.verified = true;
        Ok(())
    }

    async fn report(&mut self, operation: &mut Operation) -> Result<(), Failure> {
        let context = &mut self.context;
        if let Some(client) = self.evidence_client {
            (context.progress)("submitting the evidence");
            let unit = if let Scenario::Moves(unit, _) = self.scenario {
                Some(unit)
            } else {
                None
            };
            let page =
                evidence::submit_drill(client, context, operation.name(), self.started_at, unit)
                    .await;
            context.report.evidence = context.tolerate(
                page.map_err(|error| Failure::because("cannot submit the evidence", &error)),
            );
        }

        let report = &context.report;
        if !report.passed() {
            return Err(Failure::failed(
                report
                    .problems()
                    .next()
                    .cloned()
                    .unwrap_or_else(|| report.conclusion()),
            ));
        }

        context.event(operation, "done", &report.summary());
        Ok(())
    }
}

/// Heals the fault of a drill that no process is running, and fails its operation. The caller holds the drill lock.
pub(crate) async fn roll_back(
    client: &Client,
    data: &Path,
    name: &str,
    reason: &str,
) -> Result<(), Failure> {
    let mut operation = client.operation(name).await?;
    operation.status.abort = Some(reason.to_owned());
    drive(
        STEPS,
        &mut Rollback {
            client,
            recorder: Recorder::new(client, name),
            data,
        },
        &mut operation,
    )
    .await
}

struct Rollback<'a> {
    client: &'a Client,
    recorder: Recorder,
    data: &'a Path,
}

impl Driver for Rollback<'_> {
    type Step = DrillStep;
    type Error = Failure;

    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    async fn run(&mut self, _: &Step<DrillStep>, _: &mut Operation) -> Result<Progress, Failure> {
        Err(Failure::failed("an interrupted drill cannot be resumed"))
    }

    /// On a local platform, powers on the data centers that an interrupted drill of a data center's or a region's loss
    /// has powered off. It does so whichever step is undone, because the recorded step can lag behind the actual step.
    /// Does nothing for other drills.
    async fn undo(
        &mut self,
        _: &Step<DrillStep>,
        operation: &mut Operation,
    ) -> Result<(), Failure> {
        if !faults::is_local(self.data) {
            return Ok(());
        }

        let drill = operation.spec.parse::<Drill>();
        let lost = match drill.as_ref().map(Scenario::from_params) {
            Some(Ok((Scenario::DcLoss(dc), ..))) => vec![dc],
            Some(Ok((Scenario::RegionLoss { region, .. }, ..))) => {
                region::members(self.client, &region).await?.0
            }
            _ => Vec::new(),
        };

        for dc in lost {
            faults::set_power(self.data, &dc, true)
                .map_err(|error| Failure::because(format!("cannot power {dc} on"), &error))?;
        }
        Ok(())
    }

    async fn save(&mut self, operation: &mut Operation) -> Result<(), Failure> {
        self.recorder.put(&operation.status).await?;
        Ok(())
    }
}
