//! `dujiang doctor`: examines a machine before its installation, or a whole platform after it.

use std::time::Duration;

use dujiang_api::settings::security::{AssessSecurity, SecurityProfile};
use dujiang_api::status::diagnosis::{Finding, Outcome};
use dujiang_client::Client;
use dujiang_commands::context::Context;
use dujiang_commands::operations::{self, FollowOptions};
use dujiang_commands::output::{self, Format};
use dujiang_commands::table::{Cell, Table, Tone};
use dujiang_local::data_dir::{is_installed_host, is_local_platform};
use dujiang_service::retry::Retry;
use dujiang_types::Failure;
use serde_json::json;

use crate::diagnosis::{GATEWAY_PORT, examine_machine, examine_platform};

const ASSESSMENT_TIMEOUT: Duration = Duration::from_secs(330);
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Check this machine before installation, or the platform after it
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examines the selected platform and all its hosts, or this machine if there is no platform. It changes
nothing. The exit code is 1 if a check has failed or could not run; warnings do not affect it.

Examples:
  dujiang doctor
  dujiang doctor --local --gateway-port 443
  dujiang doctor --profile mlps3")]
pub struct Args {
    /// Examine only this machine, without a control plane
    #[arg(long)]
    local: bool,
    /// Instead examine the security controls of this profile, and have the findings signed as evidence: mlps3
    #[arg(long, value_parser = parse_profile, conflicts_with = "local")]
    profile: Option<SecurityProfile>,
    /// The port that must be free for the gateway of a new host
    #[arg(long, value_name = "PORT", default_value_t = GATEWAY_PORT)]
    gateway_port: u16,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Checks the selected platform, or this machine if there is no platform, and prints the findings. Exits with 1 if a
/// check failed or could not run.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    if let Some(profile) = args.profile {
        return assess(profile, args.output, context);
    }

    let data = context.data();
    let is_platform =
        !args.local && (context.is_remote()? || is_installed_host(data) || is_local_platform(data));

    let mut findings = context.block_on(async {
        if is_platform {
            let client = context.client().map(|client| client.unscoped());
            Ok(Box::pin(examine_platform(client.as_ref())).await)
        } else {
            Ok(examine_machine(data, args.gateway_port).await)
        }
    })?;

    // Print the worst findings last, so that they stay on the screen.
    findings.sort_by_key(|finding| (finding.outcome, finding.host.clone()));
    match args.output {
        Format::Json => output::json(&findings)?,
        Format::Table if is_platform => print("platform", "passed", &findings)?,
        Format::Table => print("this machine", "passed", &findings)?,
    }

    exit_status(&findings)
}

fn exit_status(findings: &[Finding]) -> Result<(), Failure> {
    if findings.iter().any(|finding| finding.outcome.is_failure()) {
        return Err(Failure::silent(1));
    }
    Ok(())
}

fn parse_profile(text: &str) -> serde_json::Result<SecurityProfile> {
    serde_json::from_value(text.into())
}

/// Has the control plane examine the controls of a security profile, and prints the findings and the name of their evidence.
fn assess(profile: SecurityProfile, format: Format, context: &Context) -> Result<(), Failure> {
    let client = context.client()?.unscoped();
    // In this format, following an operation prints no events.
    let quietly = FollowOptions {
        output: Format::Json,
        timeout: ASSESSMENT_TIMEOUT,
    };

    let operation = context.block_on(async {
        let requested = client.submit(&AssessSecurity { profile }).await?;
        let finished = operations::wait(&client, requested, &quietly).await?;
        operations::outcome(&finished)?;
        wait_for_evidence(&client, finished.name()).await?;
        Ok(finished)
    })?;

    let name = operation.name();
    let findings: Vec<Finding> =
        serde_json::from_value(operation.status.result.clone().unwrap_or_default())
            .map_err(|error| Failure::because("cannot decode the operation's result", &error))?;
    if format == Format::Json {
        output::json(&json!({"evidence": name, "findings": findings}))?;
    } else {
        print("platform", "observed", &findings)?;
        output::line(format_args!(
            "signed evidence: dujiang evidence show {name}"
        ))?;
    }

    exit_status(&findings)
}

/// Waits until the leader has signed the report of a finished operation.
async fn wait_for_evidence(client: &Client, name: &str) -> Result<(), Failure> {
    let path = format!("/v1/evidence/{name}");
    let mut retry = Retry::every(Duration::from_millis(200)).within(EVIDENCE_TIMEOUT);

    while client.get_opt::<serde_json::Value>(&path).await?.is_none() {
        if !retry.pause().await {
            return Err(
                Failure::failed(format!("the report of {name} was not signed"))
                    .hint("read the error of the evidence recorder in `dujiang controllers`"),
            );
        }
    }
    Ok(())
}

/// Prints the findings as a table. `passed` is the word for a check that has found no problem.
fn print(subject: &str, passed: &str, findings: &[Finding]) -> Result<(), Failure> {
    let mut table = Table::new(&["RESULT", "SUBJECT", "CHECK", "DETAIL"]);
    for finding in findings {
        let result = match finding.outcome {
            Outcome::Passed => Cell::new(passed, Tone::Good),
            Outcome::Warning => Cell::new("warning", Tone::Warning),
            Outcome::NotExamined => Cell::new("not examined", Tone::Bad),
            Outcome::Failed => Cell::new("failed", Tone::Bad),
        };
        table.row([
            result,
            finding.host.as_deref().unwrap_or(subject).into(),
            finding.check.as_str().into(),
            finding.detail.as_str().into(),
        ]);

        if let Some(remedy) = &finding.remedy {
            table.row([
                "".into(),
                "".into(),
                "".into(),
                format!("remedy: {remedy}").into(),
            ]);
        }
    }
    table.print()?;

    let count = |outcome: Outcome| {
        findings
            .iter()
            .filter(|finding| finding.outcome == outcome)
            .count()
    };
    output::line(format_args!(
        "\n{subject}: {} {passed}, {} with a warning, {} not examined, {} failed",
        count(Outcome::Passed),
        count(Outcome::Warning),
        count(Outcome::NotExamined),
        count(Outcome::Failed)
    ))
}
