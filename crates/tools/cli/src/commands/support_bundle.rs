//! `dujiang support-bundle`: writes diagnostics that may leave the organization to one JSON file.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::resource::discovery::Discovery;
use dujiang_api::status::diagnosis::Finding;
use dujiang_client::{Client, Error, Method};
use dujiang_commands::context::Context;
use dujiang_commands::output;
use dujiang_local::data_dir::is_installed_host;
use dujiang_logs::Page;
use dujiang_service::{build, files};
use dujiang_types::Failure;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::Value;

use crate::diagnosis::redaction::{self, Paths};
use crate::diagnosis::{GATEWAY_PORT, examine_machine, examine_platform};

/// The parts of a support bundle that each come from one API response: the part's name, the request path, and the JSON
/// paths that are kept.
const RESPONSES: [(&str, &str, Paths); 4] = [
    ("status", "/v1/status", redaction::STATUS),
    ("controllers", "/v1/controllers", redaction::CONTROLLERS),
    ("keys", "/v1/keys", redaction::KEYS),
    ("alerts", "/api/v2/alerts", redaction::ALERTS),
];
const LOG_PAGE_LINES: usize = 1_000;
const LOG_PAGES_MAX: usize = 5;
/// The timeout of one request for the bundle. It allows a control server to try two telemetry collectors.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Collect diagnostics without secrets or customer data
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The bundle has the findings of `dujiang doctor`, the names and states of resources, the addresses of
hosts, alerts, and the messages of the platform's own latest log lines. It has no keys, configuration
values, requests or logs of applications and databases. It lists what could not be collected.

Example:
  dujiang support-bundle --out support.json")]
pub struct Args {
    /// The file to write
    #[arg(long, value_name = "FILE", default_value = "dujiang-support.json")]
    out: PathBuf,
}

#[derive(Debug, Default, Serialize)]
struct Bundle {
    created_at: Timestamp,
    cli_version: &'static str,
    /// The parts of the support bundle that could not be collected, by name, each with the API's error code or `no
    /// valid response`.
    not_collected: BTreeMap<String, String>,
    findings: Vec<Finding>,
    parts: BTreeMap<String, Value>,
}

impl Bundle {
    fn add(&mut self, name: String, part: Result<Value, Error>) {
        match part {
            Ok(value) => drop(self.parts.insert(name, value)),
            Err(error) => {
                // Keep only the error code, because the detail can quote the record that caused the error.
                let cause = match error {
                    Error::Problem(problem) => problem.code,
                    _ => "no valid response".to_owned(),
                };
                self.not_collected.insert(name, cause);
            }
        }
    }
}

/// Collects the platform's diagnostics without secrets or customer data, and writes them to one JSON file.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?.unscoped();
    let mut bundle = Bundle {
        created_at: Timestamp::now(),
        cli_version: build::current().version,
        ..Bundle::default()
    };

    context.block_on(async {
        bundle.findings = Box::pin(examine_platform(Ok(&client))).await;
        Box::pin(collect(&client, &mut bundle)).await;

        if bundle.parts.is_empty() && is_installed_host(context.data()) {
            bundle
                .findings
                .extend(examine_machine(context.data(), GATEWAY_PORT).await);
        }
        Ok(())
    })?;

    let json = serde_json::to_vec_pretty(&bundle).map_err(Failure::file("encode", &args.out))?;
    files::write_atomically(&args.out, &json, files::MODE_SECRET)
        .map_err(Failure::file("write", &args.out))?;

    for (name, cause) in &bundle.not_collected {
        output::line(format_args!("not collected: {name} ({cause})"))?;
    }
    output::line(format_args!(
        "wrote {} with {} findings and {} parts",
        args.out.display(),
        bundle.findings.len(),
        bundle.parts.len()
    ))
}

async fn collect(client: &Client, bundle: &mut Bundle) {
    let discovery: Discovery = match client.get("/v1/api-resources").await {
        Ok(discovery) => discovery,
        Err(error) => return bundle.add("all parts".to_owned(), Err(error)),
    };

    for (name, path, kept) in RESPONSES {
        let response = client
            .request(Method::GET, path)
            .timeout(TIMEOUT)
            .json::<Value>()
            .await;
        let part = response.map(|value| redaction::select(&value, kept).unwrap_or_default());
        bundle.add(name.to_owned(), part);
    }

    for kind in discovery.kinds {
        let redact = |document: &Value| redaction::resource(&kind.kind, document);
        let listed = client.dynamic(&kind.plural).list(None).await;
        let part = listed.map(|documents| documents.iter().filter_map(redact).collect());
        bundle.add(format!("resources/{}", kind.plural), part);
    }

    for process in redaction::PROCESSES {
        bundle.add(format!("logs/{process}"), logs(client, process).await);
    }
}

/// Fetches the latest log lines of one kind of process, such as `agent`, from all hosts for a support bundle. Returns a
/// JSON array, oldest first, with only the lines and fields that a bundle may contain.
async fn logs(client: &Client, process: &str) -> Result<Value, Error> {
    let mut lines = Vec::new();
    let mut before = None::<String>;
    for _ in 0..LOG_PAGES_MAX {
        let mut request = client
            .request(Method::GET, "/v1/logs")
            .query(
                "query",
                format!("process={process} level=info target=dujiang"),
            )
            .query("limit", LOG_PAGE_LINES.to_string());
        if let Some(cursor) = &before {
            request = request.query("before", cursor);
        }

        let page: Page = request.timeout(TIMEOUT).json().await?;
        lines.extend(page.lines.iter().filter_map(redaction::log_line));
        before = page.next;
        if before.is_none() {
            break;
        }
    }

    lines.reverse();
    Ok(Value::Array(lines))
}
